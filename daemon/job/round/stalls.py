"""Notices that this peer's training has stalled, and tells the others when to go on without it.

A daemon stays responsive while its learner or its script hangs, so each peer
detects its own stall, and announces it to all members. Progress is a training step, or the end of a
command, and a *gap* is the time between two signs of progress. A stall has two stages:
1. *noticed*: there was no progress for several times the usual gap. All owners see a warning, but
   the other peers still wait;
2. *skipped*: later, the peer announces the state `stalled`, and rounds go on without it.

The second stage begins after one of two waits. The *short wait* is about one round. The *long wait*
(`end_patience_s`) is many rounds, or the setting `training.stall_s` if the job has it.

With its next step the peer takes part again, and catches up (`daemon.job.training.catch_up`).

Rules kept here:
- each kind of command has its own usual gap, so a slow step or a slow evaluation is no stall;
- any command may have to wait while the whole model is copied, as for a checkpoint or a joining
  peer. So the time for that is added to each limit;
- the long wait applies where skipping gains little: if fewer than `training.min_peers` peers would
  remain, and from the last round on. It also applies whenever the job sets `training.stall_s`;
- while all peers are stalled, no peer is skipped, because all scripts may pause for validation at
  the same time.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median_high
from typing import TypeVar

import trio

from daemon.job.life import State
from daemon.job.processes.learner_process import Between, Learner, LearnerDied
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.progress import Stall
from daemon.job.state.waiting import REPORT_S, copying_s, end_patience_s
from learner.job.settings import Job
from learner.protocol.channel import Buffer
from learner.protocol.messages import Command, Reply, RunLocal, Working
from learner.protocol.shared_memory import Payload

R = TypeVar("R", bound=Reply)

# A command counts as stalled after GAP_FACTOR times its usual gap. That is the median of the
# longest gaps in its last RECENT calls. The limit is at least MIN_STALL_S, because a busy machine
# or a slow disk stops a process for a second or two.
GAP_FACTOR = 4.0
RECENT = 5
MIN_STALL_S = 5.0
# The first call of a kind may compile the model or fill caches. This value is not measured.
FIRST_STALL_S = 60.0
# How often progress is checked. A training script reports its steps once a second.
CHECK_S = 1.0


@dataclass(slots=True, eq=False)
class _Call:
    """A command that the learner has not answered yet. Times are Trio's."""

    limit_s: float  # the gap from which this command counts as stalled
    progressed_at: float
    done: int = 0  # the number of steps that it has completed
    longest_gap_s: float = 0.0
    # Set while the daemon holds the learner between two batches, as in a pause. That is no gap.
    interrupted_at: float | None = None

    def gap_s(self) -> float:
        """Return how long the learner has worked on this command without progress."""
        now = trio.current_time() if self.interrupted_at is None else self.interrupted_at
        return now - self.progressed_at


class WatchedLearner:
    """A `Learner` whose lack of progress shows in `Progress.health.stall`."""

    def __init__(self, local: LocalPeer, learner: Learner, job: Job) -> None:
        self._local = local
        self._learner = learner
        self._job = job
        self._calls: list[_Call] = []  # the commands that are not answered yet
        # By the kind of command: the longest gap in each of its last calls.
        self._gaps_s: defaultdict[type, deque[float]] = defaultdict(lambda: deque(maxlen=RECENT))
        # The last time in the current stall at which all other peers were stalled too.
        self._all_stalled_at: float | None = None

    @property
    def pid(self) -> int:
        return self._learner.pid

    async def died(self) -> LearnerDied:
        return await self._learner.died()

    async def call(
        self,
        command: Command,
        answer: type[R],
        payload: Sequence[Payload] = (),
        between: Between | None = None,
    ) -> tuple[R, Buffer]:
        """Send the learner a command as `Learner.call` does, and track its progress."""
        gaps_s = self._gaps_s[type(command)]
        call = _Call(limit_s=self._limit_s(gaps_s), progressed_at=trio.current_time())
        is_idle = isinstance(command, RunLocal) and self._local.progress.ending.has_script_ended

        async def between_batches(working: Working) -> None:
            # Two waits count as progress: the wait for a script to connect, and an idle peer's
            # round in an async job, where it lets the duration of a round pass on purpose.
            waits_on_purpose = working.no_script or (is_idle and self._job.training.mode == "async")
            if working.done != call.done or waits_on_purpose:
                call.done = working.done
                self._on_progress(call)
            if between is not None:
                call.interrupted_at = trio.current_time()
                await between(working)
                # Take the time in `between` out of the current gap.
                call.progressed_at += trio.current_time() - call.interrupted_at
                call.interrupted_at = None

        self._calls.append(call)
        try:
            return await self._learner.call(command, answer, payload, between=between_batches)
        finally:
            self._calls.remove(call)
            self._on_progress(call)
            gaps_s.append(call.longest_gap_s)

    async def watch(self) -> None:
        """Check for a stall, until cancelled. Also send the neighbours this peer's state every
        REPORT_S, so that it does not seem silent during a long round or download.
        """
        local = self._local
        report_at = trio.current_time() + REPORT_S
        while True:
            while local.progress.state.is_finished:
                await local.news()
            await trio.sleep(CHECK_S)
            self._update_stall()
            if trio.current_time() >= report_at:
                report_at = trio.current_time() + REPORT_S
                if local.progress.state in (State.TRAINING, State.BOOTSTRAPPING):
                    local.send_state()

    def _limit_s(self, gaps_s: Sequence[float]) -> float:
        limit_s = max(MIN_STALL_S, GAP_FACTOR * median_high(gaps_s)) if gaps_s else FIRST_STALL_S
        limit_s += copying_s(self._local.progress.model.size_bytes)
        # A stall must be noticed before `training.stall_s` skips it. But allow at least two check
        # intervals, because scripts report their steps only once a second.
        if stall_s := self._job.training.stall_s:
            return min(limit_s, max(stall_s, 2 * CHECK_S))
        return limit_s

    def _on_progress(self, call: _Call) -> None:
        call.longest_gap_s = max(call.longest_gap_s, call.gap_s())
        call.progressed_at = trio.current_time()
        if self._local.progress.health.stall is not None:
            self._update_stall()

    def _update_stall(self) -> None:
        local = self._local
        health = local.progress.health
        position = local.progress.position
        overdue = next((call for call in self._calls if call.gap_s() >= call.limit_s), None)
        if overdue is None:
            if health.stall is not None:
                seconds = round(trio.current_time() - health.stall.since, 1)
                health.stall = None
                local.report("train.stall_ended", {"round": position.round, "seconds": seconds})
                local.send_state()
            return
        if health.stall is None:
            health.stall = Stall(since=overdue.progressed_at)
            self._all_stalled_at = None
            local.report("train.stalled", {"round": position.round})
        if not health.stall.is_skipped and self._is_time_to_skip(overdue):
            health.stall.is_skipped = True
            position.drop_out()
            local.send_state()
            local.touch()

    def _is_time_to_skip(self, call: _Call) -> bool:
        """Whether the others have waited long enough for a stalled command."""
        local = self._local
        job = self._job
        progress = local.progress
        now = trio.current_time()
        # While no other peer trains, `_all_stalled_at` keeps moving, so this peer is not skipped.
        # When one trains again, the long wait begins at that moment.
        others = local.trainers.live_others() - local.members.left_out - local.members.stalled
        if not others:
            self._all_stalled_at = now
        if self._all_stalled_at is not None:
            return now - self._all_stalled_at >= end_patience_s(job, progress)
        # Without this peer, too few would be ready (`count_ready` includes it). That does not
        # matter if the other scripts have ended: their peers have waited for this one already
        # (`daemon.job.training.ending`).
        is_needed_for_min_peers = (
            local.trainers.count_ready() <= job.peers_needed and not local.members.others_ended
        )
        # The last round has begun, or the merge after it (`merged` is set from then on).
        is_at_end = (
            progress.position.round + 1 >= job.training.rounds
            or progress.results.merged is not None
        )
        # The long wait, or else the short one.
        if job.training.stall_s or is_needed_for_min_peers or is_at_end:
            return call.gap_s() >= end_patience_s(job, progress)
        return call.gap_s() >= call.limit_s + progress.waits.usual_round_s + CHECK_S
