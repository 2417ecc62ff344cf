"""Waits for the partners' messages in a round of a sync job, and detects slow connections.

A partner first announces its message, and the `Inbox` then downloads it.

Rules kept here:
- a round waits for its partners as long as the limits in `daemon.job.state.waiting` allow;
- if this peer continues without a partner's message, it tells the partner (`Passed`), which then
  does not mix this peer's message either;
- a round does not wait for a partner on a slow connection.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence

import trio

from daemon.job.exchange.gossip.slow_connections import SlowConnections
from daemon.job.exchange.inbox import Inbox, Received
from daemon.job.life import State
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import Passed
from daemon.job.state.waiting import (
    SILENT_S,
    Transfer,
    WaitsForAll,
    max_duration_s,
    straggler_deadline,
)

# If partners may be Byzantine, one that was late in this many successive rounds is not waited for
# until it is in time again. `_continue_without` uses the same limit in every job.
LATE_ROUNDS = 3
# A round waits for a partner whose link is down for at most this fraction of the round's time so
# far. Otherwise a member could delay all rounds by breaking its links.
LOST_FRACTION = 0.25
# How often the missing messages are checked if nothing else happens.
CHECK_S = 1.0
MIN_CHECK_S = 0.05


class Gathering:
    """Waits for the partners' messages in each round of one run."""

    def __init__(
        self,
        local: LocalPeer,
        inbox: Inbox,
        slow: SlowConnections,
        *,
        run: str,
        max_byzantine: int,
        must_ignore: Callable[[str, int], bool],
        send_note: Callable[[str, Passed], None],
    ) -> None:
        """`max_byzantine` is how many partners may be Byzantine. `must_ignore(peer, round)`
        returns whether that partner's message must be ignored, because it does not fit this peer's
        round.
        """
        self._local = local
        self._inbox = inbox
        self._slow = slow
        self._run = run
        self._max_byzantine = max_byzantine
        self._must_ignore = must_ignore
        self._send_note = send_note
        # By partner: in how many successive rounds its message was missing.
        self._late_rounds = Counter[str]()
        # The longest duration of a transfer that is not too slow for a round.
        self.max_duration_s = math.inf
        # Set in jobs with a plan, whose rounds wait for every transfer above a minimum rate.
        self.waits_for_all: WaitsForAll | None = None

    def is_slow(self, peer: str) -> bool:
        """Whether this peer or the neighbour finds their connection too slow for a round."""
        return peer in self._slow or self._local.view.is_slow(peer)

    def mark_slow(self, peers: Collection[str], number: int) -> None:
        """Mark the connections to these peers as slow, from round `number` on."""
        for peer in peers:
            self._slow.add(peer, number)

    def forget(self, peer: str) -> None:
        """Forget that a neighbour was late or slow. It has left, and may return over a faster
        connection.
        """
        self._late_rounds.pop(peer, None)
        self._slow.forget(peer)

    def may_announce(self, peer: str, number: int, began: float) -> bool:
        """Whether a partner is still training round `number`, and has been heard from recently.
        `began` is when this peer began to wait.
        """
        view = self._local.view
        # A partner sends nothing while it waits for the training to begin, and it may learn of the
        # beginning later than this peer. So its silence counts only from `began`.
        state = view.state(peer)
        awaits_start = number == 1 and state is not None and state.life is State.WAITING
        heard_at = max(began, view.heard_at(peer)) if awaits_start else view.heard_at(peer)
        is_heard = trio.current_time() < heard_at + SILENT_S
        return is_heard and view.may_announce(peer, self._run, number)

    async def gather(
        self, number: int, partners: tuple[str, ...], local_s: float
    ) -> dict[str, Received]:
        """Return the messages of round `number` that arrive in time, by partner. `local_s` is the
        duration of this round's local training.
        """
        try:
            await self._wait(number, partners, local_s)
        finally:
            self._local.progress.waits.wait_for((), trio.current_time())  # clears the status
        received = {}
        for peer in partners:
            message = self._inbox.got(peer, number)
            if message is not None and not self._must_ignore(peer, number):
                received[peer] = message
                self._slow.forget(peer)  # a connection that delivers in time is fast
        return received

    async def _wait(self, number: int, partners: tuple[str, ...], local_s: float) -> None:
        """Wait until all messages of the round are here, or no missing one is worth waiting for."""
        began = trio.current_time()
        others_arrived_at = math.inf
        while True:
            now = trio.current_time()
            durations_s = self._durations_s(partners)
            self.max_duration_s = max_duration_s(durations_s.values(), local_s)
            missing = [peer for peer in partners if not self._inbox.got(peer, number)]
            if not missing:
                break
            # The deadline is infinite until so few partners are missing that all of them could be
            # Byzantine, and delay on purpose.
            if self._max_byzantine and len(missing) <= self._max_byzantine:
                others_arrived_at = min(others_arrived_at, now)
            deadline = straggler_deadline(began, others_arrived_at, local_s)
            lost_s = {peer: self._local.view.lost_for_s(peer) for peer in missing}
            max_lost_s = LOST_FRACTION * (now - began + local_s)
            if now >= deadline:
                break
            may_any_arrive = any(
                self._may_arrive(peer, number, durations_s, began, now)
                and lost_s[peer] <= max_lost_s
                for peer in missing
            )
            if not may_any_arrive:
                break
            still_training = [
                peer for peer in missing if self._local.view.may_announce(peer, self._run, number)
            ]
            self._local.progress.waits.wait_for(still_training, now)  # only for the status
            # While a link is down, check sooner, because `max_lost_s` may be below CHECK_S.
            soon_s = max(MIN_CHECK_S, max_lost_s) if any(lost_s.values()) else CHECK_S
            with trio.move_on_at(min(deadline, now + min(CHECK_S, soon_s))):
                await self._local.changed()
        # A partner whose message has arrived drops out of the counter, and starts again at 0.
        self._late_rounds = Counter({peer: self._late_rounds[peer] + 1 for peer in missing})
        for peer in missing:
            self._local.view.on_missing(peer, number)
            self._continue_without(peer, number, durations_s)

    def _may_arrive(
        self, peer: str, number: int, durations_s: Mapping[str, float], began: float, now: float
    ) -> bool:
        """Whether a partner's announcement or message is still worth waiting for. `began` is when
        the wait began.
        """
        view = self._local.view
        if self._max_byzantine and self._late_rounds[peer] >= LATE_ROUNDS:
            return False
        if self._must_ignore(peer, number):
            return False
        # The partner is still training. Wait for it unless it has fallen silent.
        if view.may_announce(peer, self._run, number):
            return self.may_announce(peer, number, began)
        # Otherwise wait only for a download that goes on, and is fast enough.
        transfer = self._inbox.transfer(peer)
        return (
            view.offers(peer, number)
            and peer not in self._slow
            and not self._inbox.failed(peer, number)
            and transfer is not None
            and (now < transfer.stalls_at() or self._is_early(transfer))
            and not self._is_too_slow(transfer, durations_s.get(peer, 0.0))
        )

    def _is_early(self, transfer: Transfer) -> bool:
        """In a job with a plan: whether it is too early to call a transfer stalled."""
        rule = self.waits_for_all
        return rule is not None and rule.is_early(transfer, trio.current_time())

    def _is_too_slow(self, transfer: Transfer, duration_s: float) -> bool:
        """Whether a transfer that takes `duration_s` is too slow for a round. In a job with a plan,
        a transfer above the minimum rate never is.
        """
        rule = self.waits_for_all
        if rule is not None and rule.allows(transfer, duration_s, trio.current_time()):
            return False
        return duration_s > self.max_duration_s

    def _continue_without(self, peer: str, number: int, durations_s: Mapping[str, float]) -> None:
        """Do not mix a partner's message in this round, and tell the partner."""
        # The partner knows already: the connection counts as slow, or it has itself gone on without
        # this peer.
        if self.is_slow(peer) or self._local.view.has_passed(peer, number):
            return
        transfer = self._inbox.transfer(peer)
        is_too_slow = False
        is_wanted = not self._must_ignore(peer, number)
        # The connection can be to blame only if the message was offered. It is slow if the download
        # runs but takes too long. A stalled download counts too if the partner is often late: on a
        # saturated connection, requests wait behind other data, and no transfer begins.
        if transfer is not None and is_wanted and self._local.view.offers(peer, number):
            is_often_late = self._late_rounds[peer] >= LATE_ROUNDS
            if trio.current_time() < transfer.stalls_at():
                is_too_slow = self._is_too_slow(transfer, durations_s.get(peer, 0.0))
            elif is_often_late and not self._inbox.failed(peer, number):
                is_too_slow = True
                self._inbox.forget(peer)  # the next try gets as much time as a first transfer
        if is_too_slow:
            self._slow.add(peer, number)
            self._inbox.cancel(peer, number + 1)  # that message may have been requested ahead
        self._inbox.give_up(peer, number)
        self._send_note(peer, Passed(self._run, number, is_too_slow))

    def _durations_s(self, partners: Sequence[str]) -> dict[str, float]:
        """Return the duration of each partner's last transfer; an estimate if it is still running.
        Transfers that ended without any data are left out.
        """
        now = trio.current_time()
        transfers = {peer: self._inbox.transfer(peer) for peer in partners}
        return {
            peer: transfer.duration_s(now)
            for peer, transfer in transfers.items()
            if transfer is not None and (transfer.fraction or transfer.ended_s is None)
        }
