"""Decides how long a round waits for its partners' messages, from the progress of their transfers.

Without I/O; times are arguments, in seconds. Rules kept here:
- a round waits for a transfer that makes progress, unless most partners' transfers are much faster.
  Then the connection to this partner is too slow for a round, and both sides are told;
- so with a single partner, or with equally slow connections, a round takes as long as the transfer;
- a round does not wait for a transfer that has stalled;
- Byzantine peers may delay on purpose, so as many partners as may be Byzantine do not extend a
  round.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass

from daemon.job.state.progress import Progress
from learner.job.settings import Job

# In long rounds, peers report every REPORT_S that they are working. Others wait for a peer until
# they have heard nothing from it for SILENT_S, so that two reports may be late.
REPORT_S = 5.0
SILENT_S = 15.0
# Of a line, in bytes a second: 0.1 Mbit/s. The first round, and rounds with a plan, wait for every
# line that is not slower.
MIN_RATE = 12_500
# With a plan, a transfer is judged only after this time. At first, it may wait behind other data,
# and a message that only some members get costs all of them a whole one.
JUDGED_AFTER_S = 20.0
# A step of the merge waits for a partner as long as PATIENCE_ROUNDS rounds, and at least
# MIN_PATIENCE_S. A member that may return is awaited for RUN_SHARE of the run, if that is longer.
PATIENCE_ROUNDS = 10
MIN_PATIENCE_S = 60.0
RUN_SHARE = 0.1
# A transfer has stalled after STALL_S without data, but not before STALL_GAPS times its longest
# gap: if several transfers share a slow connection, data arrives rarely. FIRST_GAP_S is assumed
# until the first data arrive.
STALL_S = 5.0
STALL_GAPS = 4.0
FIRST_GAP_S = 7.5
# A connection is too slow for a round if a message takes more than SLACK times as long as those of
# the faster half of the partners, plus this peer's own local work. Transfers that share equal
# connections differ by less than a factor of 2.
SLACK = 2.0
# A partner is not skipped to save less time than this.
MIN_WAIT_S = 2.0


@dataclass(slots=True)
class Transfer:
    """The progress of one message's transfer."""

    began_s: float
    longest_gap_s: float = FIRST_GAP_S  # between two chunks
    progress_s: float = 0.0  # when the last chunk arrived
    fraction: float = 0.0  # of the message that has arrived
    ended_s: float | None = None
    size_bytes: int = 0  # once it is offered

    def __post_init__(self) -> None:
        self.progress_s = self.began_s

    def on_progress(self, received: int, size: int, now: float) -> None:
        """`received` of `size` bytes have arrived at `now`."""
        gap_s = now - self.progress_s
        self.longest_gap_s = max(self.longest_gap_s, gap_s) if self.fraction else gap_s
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
        return (now - self.began_s) / (self.fraction or 1.0)

    def give_up(self, now: float) -> None:
        """End the transfer early; its estimated duration is kept."""
        if self.ended_s is None:
            self.ended_s = self.began_s + self._estimated_s(now)

    def next(self, now: float) -> Transfer:
        """A new transfer over the same connection. If the last one received nothing, this one
        stalls after STALL_S."""
        return Transfer(now, self.longest_gap_s if self.fraction else 0.0)

    def stalls_at(self) -> float:
        """The time at which the transfer counts as stalled if no more data arrives. Never after the
        last chunk, because only the digest of the message is still computed."""
        if self.fraction >= 1:
            return math.inf
        return self.progress_s + max(STALL_S, STALL_GAPS * self.longest_gap_s)


@dataclass(frozen=True, slots=True)
class WaitsForAll:
    """The rule that a round waits for every transfer of at least `min_rate` bytes a second, however
    quick the others are."""

    min_rate: float

    def is_early(self, transfer: Transfer, now: float) -> bool:
        """Whether a transfer is too young to be judged."""
        return now < transfer.began_s + JUDGED_AFTER_S

    def allows(self, transfer: Transfer, duration_s: float, now: float) -> bool:
        """Whether a transfer may take so long. Before its offer, its rate is not known."""
        if not transfer.size_bytes or self.is_early(transfer, now):
            return True
        return duration_s <= transfer.size_bytes / self.min_rate


def max_duration_s(durations_s: Collection[float], work_s: float) -> float:
    """The longest duration of a transfer that is not too slow for a round: SLACK times that of the
    faster half of the partners, plus this peer's own local work."""
    median_s = sorted(durations_s)[(len(durations_s) - 1) // 2] if durations_s else 0.0
    return max(MIN_WAIT_S, SLACK * median_s + work_s)


def straggler_deadline(began_s: float, others_s: float, work_s: float) -> float:
    """How long to wait for the last partners, which may be Byzantine, after all others arrived at
    `others_s`: as long again, plus twice this peer's own local work, because the duration of local
    work also varies."""
    return others_s + max(MIN_WAIT_S, others_s - began_s + 2 * work_s)


def merge_patience_s(progress: Progress) -> float:
    """Return how long a step of the merge waits for a partner that takes part."""
    return max(MIN_PATIENCE_S, PATIENCE_ROUNDS * progress.results.pace_s)


def end_patience_s(job: Job, progress: Progress) -> float:
    """Return how long a member without progress is awaited, if no rounds can go on meanwhile."""
    rounds = max(PATIENCE_ROUNDS, RUN_SHARE * progress.position.round)
    return job.training.stall_s or max(MIN_PATIENCE_S, rounds * progress.waits.usual_round_s)
