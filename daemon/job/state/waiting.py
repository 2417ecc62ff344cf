"""Decides how long a round waits for its partners' messages, from their transfers' progress.

This module does no I/O. Times are arguments, in seconds.

Rules kept here:
- a round waits for a transfer that makes progress, unless most partners' transfers are much faster.
  Then the connection to this partner is too slow for a round, and both sides are told;
- so with a single partner, or with equally slow connections, a round takes as long as the transfer;
- a round does not wait for a transfer that has stalled;
- a time limit within which a peer may handle a whole model grows with that model (`copying_s`,
  `saving_s`), so that no large model fails for its size;
- Byzantine peers may delay on purpose, so if b partners may be Byzantine, the b slowest partners
  cannot extend a round at will.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass

from daemon.job.state.progress import Progress
from gossipd.system.scratch import CHECKPOINT_COPIES
from learner.job.settings import Job

# In long rounds, peers report every REPORT_S that they are working. Others wait for a peer until
# they have heard nothing from it for SILENT_S, so that two reports may be late.
REPORT_S = 5.0
SILENT_S = 15.0
# The lowest speed of a line, in bytes per second (0.1 Mbit/s). The first round, and rounds with a
# plan, wait for every transfer that is at least this fast (`WaitsForAll`).
MIN_RATE = 12_500
# With a plan, a transfer's speed is judged only after this time, because at first it may wait
# behind other data.
JUDGED_AFTER_S = 20.0
# The waits of `merge_patience_s` and `end_patience_s` last as long as PATIENCE_ROUNDS rounds, and
# at least MIN_PATIENCE_S. In a long run, the second grows to RUN_FRACTION of the rounds so far.
PATIENCE_ROUNDS = 10
MIN_PATIENCE_S = 60.0
RUN_FRACTION = 0.1
# A transfer has stalled after STALL_S without data. But if several transfers share a slow
# connection, chunks arrive rarely. So it also gets STALL_GAPS times its longest gap between two
# chunks. Until the first chunk, that gap is assumed to be FIRST_GAP_S.
STALL_S = 5.0
STALL_GAPS = 4.0
FIRST_GAP_S = 7.5
# How many times as long as the median a transfer may take. Transfers that share equal connections
# differ by less than a factor of 2.
SLACK = 2.0
# A partner is not skipped to save less time than this.
MIN_WAIT_S = 2.0
# The lowest speed at which a peer copies, hashes or saves a model, in bytes per second. A guess for
# a busy hard disk.
MIN_COPY_RATE = 25e6
EXPORT_S = 20.0  # a guess at an export of a small model, which may have to import PyTorch first


@dataclass(slots=True)
class Transfer:
    """One message's transfer. `began_s`, `progress_s` and `ended_s` are points in time."""

    began_s: float
    longest_gap_s: float = FIRST_GAP_S
    progress_s: float = 0.0  # when the last chunk arrived
    fraction: float = 0.0  # the fraction of the message that has arrived
    ended_s: float | None = None
    size_bytes: int = 0  # 0 until the sender has offered the message

    def __post_init__(self) -> None:
        self.progress_s = self.began_s

    def on_progress(self, received: int, size: int, now: float) -> None:
        """Record that `received` of `size` bytes have arrived by `now`."""
        gap_s = now - self.progress_s
        is_first_chunk = not self.fraction  # its gap replaces the assumed one
        self.longest_gap_s = gap_s if is_first_chunk else max(self.longest_gap_s, gap_s)
        self.progress_s = now
        self.fraction = received / size if size else 1.0

    def duration_s(self, now: float) -> float:
        """The transfer's total duration. Until it ends, it is estimated from the progress, but not
        in the first MIN_WAIT_S: on a busy machine, the first chunk may be late."""
        if self.ended_s is not None:
            return self.ended_s - self.began_s
        passed_s = now - self.began_s
        return passed_s if passed_s < MIN_WAIT_S else self._estimated_s(now)

    def _estimated_s(self, now: float) -> float:
        """Extrapolate the total duration. If nothing has arrived, return the time so far."""
        return (now - self.began_s) / (self.fraction or 1.0)

    def give_up(self, now: float) -> None:
        """End the transfer early; its estimated duration is kept."""
        if self.ended_s is None:
            self.ended_s = self.began_s + self._estimated_s(now)

    def next(self, now: float) -> Transfer:
        """Return a new transfer over the same connection. If this one received nothing, the new one
        stalls after STALL_S, so that a silent partner does not cause the long first wait again.
        """
        return Transfer(now, self.longest_gap_s if self.fraction else 0.0)

    def stalls_at(self) -> float:
        """The time at which the transfer counts as stalled if no more data arrives."""
        if self.fraction >= 1:  # all has arrived, and the message's digest is being computed
            return math.inf
        return self.progress_s + max(STALL_S, STALL_GAPS * self.longest_gap_s)


@dataclass(frozen=True, slots=True)
class WaitsForAll:
    """The rule that a round waits for every transfer of at least `min_rate` bytes a second, however
    quick the others are."""

    min_rate: float

    def is_early(self, transfer: Transfer, now: float) -> bool:
        return now < transfer.began_s + JUDGED_AFTER_S

    def allows(self, transfer: Transfer, duration_s: float, now: float) -> bool:
        """Whether a transfer may take `duration_s` in total, as far as that can be judged yet."""
        if not transfer.size_bytes or self.is_early(transfer, now):
            return True
        return duration_s <= transfer.size_bytes / self.min_rate


def max_duration_s(durations_s: Collection[float], work_s: float) -> float:
    """Return the longest duration of a transfer that is not too slow for a round. `durations_s` are
    those of the partners' transfers, and `work_s` is that of this peer's own steps.
    """
    median_s = sorted(durations_s)[(len(durations_s) - 1) // 2] if durations_s else 0.0
    return max(MIN_WAIT_S, SLACK * median_s + work_s)


def straggler_deadline(began_s: float, others_s: float, work_s: float) -> float:
    """Return the time until which a round waits for its last partners, which may be Byzantine.

    The wait began at `began_s`, and all other partners had arrived at `others_s`. The last partners
    get the same time again, plus twice this peer's local training time `work_s`, because that time
    also varies between peers.
    """
    return others_s + max(MIN_WAIT_S, others_s - began_s + 2 * work_s)


def copying_s(size_bytes: int) -> float:
    """Return what a time limit has to add where a peer handles a whole model before it answers."""
    return size_bytes // MIN_COPY_RATE


def saving_s(progress: Progress) -> float:
    """Return what a time limit has to add where a learner or a script saves its training state."""
    return copying_s(CHECKPOINT_COPIES * progress.model.size_bytes)


def exporting_s(progress: Progress) -> float:
    """Return how long a stop waits for an export that is under way."""
    return EXPORT_S + saving_s(progress)


def merge_patience_s(progress: Progress) -> float:
    """Return how long a step of the merge waits for a partner that takes part."""
    round_s = progress.results.pace_s  # the smoothed duration of a round
    return max(MIN_PATIENCE_S, PATIENCE_ROUNDS * round_s) + copying_s(progress.model.size_bytes)


def end_patience_s(job: Job, progress: Progress) -> float:
    """Return how long a stalled or interrupted member is awaited if no rounds can go on without it,
    as at the run's end. The job's setting `training.stall_s` decides, unless it is 0.
    """
    rounds = max(PATIENCE_ROUNDS, RUN_FRACTION * progress.position.round)
    usual_s = max(MIN_PATIENCE_S, rounds * progress.waits.usual_round_s)
    return job.training.stall_s or usual_s + saving_s(progress)
