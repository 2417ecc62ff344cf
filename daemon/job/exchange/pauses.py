"""Holds an exchange for a paused partner, which would otherwise lose the joint model.

The exchange waits as long as no round could follow it anyway: while the whole job is paused, or
fewer than `training.min_peers` remain. Otherwise it waits for GRACE_S.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

import trio

from daemon.job.life import Activity, State
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.waiting import REPORT_S

GRACE_S = 5.0  # the order to pause or resume a job reaches its members at different times


class Pauses:
    """Waits for the paused partners of one run."""

    def __init__(self, local: LocalPeer, peers_needed: int) -> None:
        self._local = local
        self._peers_needed = peers_needed
        self.begin_turn()

    def begin_turn(self) -> None:
        """Start anew. Within one turn, a partner that was awaited in vain is not awaited again."""
        self.waited_s = 0.0
        self._given_up: set[str] = set()

    async def wait(self, awaited: Callable[[], Collection[str]]) -> bool:
        """Wait while one of the `awaited` partners is paused. Returns whether there was one."""
        local = self._local
        if not self._paused(awaited()):
            return False
        began = trio.current_time()
        deadline = began + GRACE_S
        report_at = began + REPORT_S
        with local.doing(None) as status:
            while (paused := self._paused(awaited())) and trio.current_time() < deadline:
                if local.pause:
                    status.hold(local.pause)
                else:
                    reason = f"training is paused at {local.names_of(paused)}"
                    status.change(Activity(State.WAITING, reason))
                is_needed = local.trainers.count_ready() < self._peers_needed
                has_no_limit = is_needed or bool(local.paused_for_all)
                with trio.move_on_at(min(deadline, report_at)):
                    await local.changed()
                now = trio.current_time()
                if has_no_limit:
                    deadline = now + GRACE_S
                if now >= report_at:  # the partners do not wait for a silent peer
                    report_at = now + REPORT_S
                    local.send_state()
        self._given_up |= paused
        self.waited_s += trio.current_time() - began
        return True

    def _paused(self, peers: Collection[str]) -> set[str]:
        states = self._local.view.states()
        paused = {peer for peer in peers if peer in states and states[peer].life is State.PAUSED}
        return paused - self._given_up
