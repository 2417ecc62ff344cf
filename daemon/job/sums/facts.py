"""What an owner is told about the masked sums of a run: the last group, for whom this peer waits,
and the rounds that it has lost (`Progress.sums`, the state's reason, the event `sum.failed`)."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from contextlib import contextmanager

import trio

from daemon.job.life import Activity, State
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.progress import Sums
from daemon.job.state.status_keeper import Scope
from daemon.job.sums.events import GiveUp, Mask, Waiting

STORED = "discarded"  # in the store: the run, how many of its rounds, and why the last one


class Facts:
    """Keeps `Progress.sums` of one run."""

    def __init__(self, local: LocalPeer, run: str) -> None:
        self._local, self._run = local, run
        self.sums = local.progress.sums = Sums()
        stored_run, *lost = json.loads(local.store.get(STORED, "[null]"))
        if stored_run == run:
            self.sums.discarded, self.sums.last_failure = lost
        self._scope: Scope | None = None  # within `waiting`
        self._shown_at = 0.0
        self.idle_s = 0.0  # how long the last wait was without a group

    def on_summed(self, mask: Mask, slow: tuple[str, ...]) -> None:
        """A sum is complete."""
        counting = [peer for peer, ready in mask.members.items() if ready.counts]
        self.sums.group, self.sums.slow = tuple(mask.members), slow
        self.sums.counting = len(self._local.approvals.current.counted(counting))

    def on_discarded(self, number: int, given_up: GiveUp, problem: str) -> None:
        """The work of round `number` is lost. `problem`: what this peer has found wrong, or ''.
        No sum has failed if this peer gave up before it masked: it has paused, or was behind."""
        local, sums = self._local, self.sums
        reason = problem or self._with_names(given_up.cause.value, given_up.peers)
        sums.discarded, sums.last_failure = sums.discarded + 1, reason
        local.remember({STORED: json.dumps([self._run, sums.discarded, reason])})
        if given_up.was_masked:
            data = {"round": number, "reason": reason, "peers": list(given_up.peers)}
            local.report("sum.failed", data)

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Open the block in which `show` may be called."""
        self.idle_s = 0.0
        self._shown_at = trio.current_time()
        try:
            with self._local.doing(None) as self._scope:
                yield
        finally:
            self.sums.awaited = {}
            self._scope = None

    def show(self, waiting: Waiting) -> None:
        """Say for whom this peer waits, and why. Without a group, its state is `waiting`."""
        assert self._scope is not None
        awaited = {peer: why.value for peer, why in waiting.awaited.items()}
        self.sums.awaited = awaited
        now = trio.current_time()
        activity = None
        if waiting.reason:
            self.idle_s += now - self._shown_at
            activity = Activity(State.WAITING, self.reason_of(waiting))
        elif awaited:
            each = sorted(f"{self._local.name_of(peer)} {why}" for peer, why in awaited.items())
            activity = Activity(State.TRAINING, f"the sum waits: {'; '.join(each)}")
        self._shown_at = now
        self._scope.change(activity)

    def show_nothing(self) -> None:
        """The wait is over."""
        if self._scope is not None and self._scope.activity is not None:
            self.show(Waiting({}))

    def reason_of(self, waiting: Waiting) -> str:
        """Why there is no group, with the members' names."""
        return self._with_names(waiting.reason, waiting.missing)

    def _with_names(self, text: str, peers: Collection[str]) -> str:
        return text.replace("{}", ", ".join(sorted(map(self._local.name_of, peers))))
