"""Shows the owner the last sum group, the members that this peer waits for, and lost rounds.

These appear in `Progress.sums`, in the state's reason, and in the event `sum.failed`.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from contextlib import contextmanager

import trio

from daemon.job.exchange.sums.events import GiveUp, MaskForGroup, Waiting
from daemon.job.life import Activity, State
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.progress import Sums
from daemon.job.state.status_keeper import Scope

# The store's key for a list: the run, how many of its rounds were discarded, and why the last was.
STORED = "discarded"


class SumReporter:
    """Keeps `Progress.sums` of one run."""

    def __init__(self, local: LocalPeer, run: str) -> None:
        self._local = local
        self._run = run
        self.sums = Sums()
        local.progress.sums = self.sums
        # Go on counting if this run has discarded rounds before a restart.
        stored_run, *count_and_reason = json.loads(local.store.get(STORED, "[null]"))
        if stored_run == run:
            self.sums.discarded, self.sums.last_failure = count_and_reason
        # Sets the activity in the job's status; None outside of `waiting`.
        self._scope: Scope | None = None
        self._shown_at = 0.0
        self.idle_s = 0.0  # how much of the last wait this peer spent without a group

    def on_summed(self, mask: MaskForGroup, slow: tuple[str, ...]) -> None:
        """Record a complete sum. `slow` lists the members whose connections were slow."""
        counting = [peer for peer, ready in mask.members.items() if ready.counts]
        self.sums.group = tuple(mask.members)
        self.sums.slow = slow
        self.sums.counting = len(self._local.approvals.current.counted(counting))

    def on_discarded(self, number: int, given_up: GiveUp, problem: str) -> None:
        """Record that the work of round `number` is lost. `problem` is what this peer has found
        wrong, or ''.

        The event `sum.failed` is reported only if this peer had masked its update. Otherwise no sum
        has failed: this peer has only paused, or was behind.
        """
        local = self._local
        sums = self.sums
        reason = problem or self._with_names(given_up.cause.value, given_up.peers)
        sums.discarded = sums.discarded + 1
        sums.last_failure = reason
        local.remember({STORED: json.dumps([self._run, sums.discarded, reason])})
        if given_up.was_masked:
            data = {"round": number, "reason": reason, "peers": list(given_up.peers)}
            local.report("sum.failed", data)

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Wrap a wait for other members. `show` may be called only inside this block."""
        self.idle_s = 0.0
        self._shown_at = trio.current_time()
        try:
            with self._local.doing(None) as self._scope:
                yield
        finally:
            self.sums.awaited = {}
            self._scope = None

    def show(self, waiting: Waiting) -> None:
        """Show in the status for whom this peer waits, and why."""
        assert self._scope is not None
        awaited = {peer: why.value for peer, why in waiting.awaited.items()}
        self.sums.awaited = awaited
        now = trio.current_time()
        activity = None
        if waiting.reason:  # this peer has no group
            self.idle_s += now - self._shown_at
            activity = Activity(State.WAITING, self.reason_of(waiting))
        elif awaited:
            clauses = sorted(f"{self._local.name_of(peer)} {why}" for peer, why in awaited.items())
            activity = Activity(State.TRAINING, f"the sum waits: {'; '.join(clauses)}")
        self._shown_at = now
        self._scope.change(activity)

    def show_nothing(self) -> None:
        """Remove the wait from the status, because it is over."""
        if self._scope is not None and self._scope.activity is not None:
            self.show(Waiting({}))

    def reason_of(self, waiting: Waiting) -> str:
        """Return the reason why there is no group, with the members' names filled in."""
        return self._with_names(waiting.reason, waiting.missing)

    def _with_names(self, text: str, peers: Collection[str]) -> str:
        return text.replace("{}", ", ".join(sorted(map(self._local.name_of, peers))))
