"""Manages this peer's calls: checks their limits, and passes others' notes and requests to them.

The argument `key` of the methods is always the digest of a key. A *fetch* is a call of `last_mean`.
`Partners` has the other members, and the links to them.

Rules kept here:
- a member that calls for a mean that is over is told the number of the key's last mean, so that it
  can call for the next one. These numbers are lost with a restart;
- a note changes nothing here unless its key is in use, and its sender was admitted to that key;
- calls are paced, so that a tight loop stays below the neighbours' rate limits.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable

import trio

from daemon.averaging.arithmetic import SCOPE, Arithmetic
from daemon.averaging.call import Call, check_values, outdated
from daemon.averaging.callers import digest
from daemon.averaging.kept_means import KEPT, KeptMeans
from daemon.averaging.last_mean import LastMean
from daemon.averaging.layout import Layout
from daemon.averaging.partners import LINKED_S, MAX_USERS, Partners
from daemon.averaging.policy import Policy
from daemon.averaging.request import AverageFailed, Lookup, Mean, Request
from daemon.averaging.used_key import UsedKey
from daemon.job.processes.kept_learner import StartLearner
from daemon.job.state.average_notes import (
    AverageAgain,
    AverageAnswer,
    AverageNote,
    AverageOver,
    AverageQuestion,
    AverageStep,
)
from learner.protocol.means import PADDING_BYTES
from overlay.links.rate_limits import ROUND_ALLOWANCE
from overlay.transfer.data_link import MAX_AHEAD, Blob, FetchFailed
from overlay.wire.messages import Want

# The maximum number of open calls. A link holds MAX_AHEAD requests for data that do not exist yet.
# Half of them are left for jobs, and each call needs two: for a share and for a slice.
MAX_CALLS = MAX_AHEAD // 4
MAX_KEYS = 10_000  # Overflow rule: the key with the oldest call is forgotten.
# Calls may use a third of a neighbour's rate limit; the rest is left for the rounds of jobs.
NOTES_PER_S = ROUND_ALLOWANCE.rate / 3
# Calls may run ahead of that rate by the notes of this many seconds.
BURST_S = 2.0


class Averages:
    """The open calls, and what is remembered about the keys of earlier calls."""

    def __init__(
        self, partners: Partners, start_learner: StartLearner, policy: Callable[[], Policy]
    ) -> None:
        self._partners = partners
        self.policy = policy
        self._arithmetic = Arithmetic(start_learner)
        # All open calls, including the calls whose values are still arriving.
        self._open: dict[str, trio.CancelScope] = {}
        self._calls: dict[str, Call] = {}  # the open calls whose values are here and checked
        self._call_added = trio.lowlevel.ParkingLot()  # the requests that wait for their call
        self._fetches: dict[LastMean, trio.CancelScope] = {}
        self._used: dict[str, UsedKey] = {}  # the least recently used key comes first
        self._kept = KeptMeans(partners, policy)
        # The Trio time until which this peer keeps links to the other users.
        self._linked_until = -math.inf
        # The Trio time at which the notes of all calls so far would have been sent at NOTES_PER_S.
        self._paced_until = -math.inf

    async def run(self) -> None:
        """Follow the members and the links, until cancelled. That ends all open calls."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._arithmetic.run)
                while True:
                    is_recent = trio.current_time() < self._linked_until
                    is_needed = bool(self._calls or self._fetches or self._kept)
                    # Tell the others whether this peer is a user, and link to the users if it is.
                    self._partners.follow(is_in_use=is_recent or is_needed)
                    self.follow_links()
                    with trio.move_on_at(self._linked_until if is_recent else math.inf):
                        await self._partners.local.news()
        finally:
            for scope in (*self._open.values(), *self._fetches.values()):
                scope.cancel()

    async def average(
        self, request: Request, layout: Layout, fill: Callable[[memoryview], Awaitable[None]]
    ) -> Mean:
        """Average some values with the other members. `fill` writes this peer's values into the
        given memory. Raises AverageFailed.
        """
        key = digest(request.key)
        self._check_limits(key)
        try:
            with trio.CancelScope() as self._open[key]:
                values = self._allocate(layout.size_bytes)
                await fill(values)
                return await self._call(key, request, layout, values)
        finally:
            del self._open[key]
        # This line is reached only if `run` has cancelled the scope above.
        raise _stopped()

    async def last_mean(self, lookup: Lookup) -> tuple[Layout, Mean] | None:
        """Return the last mean of a key, or None if the key has had no mean. Raises
        AverageFailed.
        """
        if len(self._fetches) >= MAX_CALLS:
            text = f"this daemon fetches {MAX_CALLS} means already, which is the limit"
            raise AverageFailed("busy", text, "fetch one after the other")
        self._check_users()
        key = digest(lookup.key)
        # A kept mean has its number in `version`.
        own_kept_mean = self._kept.own(key)
        number = max(
            self._used.get(key, UsedKey()).number, own_kept_mean.version if own_kept_mean else 0
        )
        fetch = LastMean(
            self._partners, self._arithmetic, self.policy(), lookup=lookup, number=number
        )
        self._keep_links()
        self._partners.follow(is_in_use=True)
        try:
            with trio.CancelScope() as self._fetches[fetch]:
                return await fetch.run(own_kept_mean)
        finally:
            del self._fetches[fetch]
            # Remember the number, so that the next call does not ask for a mean that is over.
            if fetch.number:
                self._use(key, lookup.peers, is_call=False).advance(fetch.number)
        # As in `average`, `run` has cancelled the scope.
        raise _stopped()

    def _check_limits(self, key: str) -> None:
        if key in self._open:
            text = "another call with this key is open at this daemon"
            raise AverageFailed("busy", text, "each member of a mean needs its own daemon")
        if len(self._open) >= MAX_CALLS:
            text = f"{MAX_CALLS} calls are open at this daemon, which is the limit"
            raise AverageFailed("busy", text, "put several tensors into one call")
        self._check_users()

    def _check_users(self) -> None:
        if len(self._partners.users()) > MAX_USERS:
            text = f"{MAX_USERS} other members have used average lately, which is the limit"
            raise AverageFailed("busy", text, "use several networks")

    def _allocate(self, size_bytes: int) -> memoryview:
        """Return memory for a call's values. Zeros follow them, so that the last share is as long
        as the others. Raises AverageFailed."""
        try:
            values = self._arithmetic.pool.allocate(size_bytes + PADDING_BYTES)
        except OSError as error:
            text = f"the daemon has no memory for {size_bytes:,} bytes: {error}"
            raise AverageFailed("too_large", text, "average fewer tensors in a call") from None
        values[size_bytes:] = bytes(PADDING_BYTES)
        return values

    async def _call(self, key: str, request: Request, layout: Layout, values: memoryview) -> Mean:
        await trio.sleep_until(self._paced_until - BURST_S)
        began = trio.current_time()
        used_key = self._use(key, request.peers, is_call=True)
        self._keep_links()
        deadline = began + request.timeout_s
        with trio.move_on_at(deadline) as checking:
            # The exponents bound the values' magnitudes; a masked sum needs that to round them.
            exponents = await check_values(
                self._arithmetic,
                self._partners.local,
                layout=layout,
                values=values,
                is_masked=request.is_masked,
            )
        if checking.cancelled_caught:
            text = f"this daemon has not checked the tensors within {request.timeout_s:g} s"
            raise AverageFailed("timeout", text, "raise the timeout")
        # The call is late if the caller has computed its values from an earlier mean than the last.
        if request.after is not None and request.after < used_key.number:
            raise outdated(request, used_key.number)

        async def on_mean(mean: Mean) -> None:
            if request.keeps_mean:
                await self._kept.keep(key, request, layout, mean)
            else:
                self._kept.drop(key)

        call = Call(
            self._partners,
            self._arithmetic,
            request=request,
            layout=layout,
            values=values,
            exponents=exponents,
            used=used_key,
        )
        self._calls[key] = call
        self._call_added.unpark_all()
        try:
            return await call.run(deadline, on_mean)
        finally:
            del self._calls[key]
            # The members in `weights` become the kept group.
            used_key.advance(call.last_number, call.mean.weights if call.mean else None)
            self._keep_links()
            # The rate limit holds for each link, so count the member that has got the most notes.
            duration_s = max(call.callers.sent_notes.values(), default=0) / NOTES_PER_S
            self._paced_until = max(self._paced_until, began) + duration_s

    def _use(self, key: str, peers: frozenset[str] | None, *, is_call: bool) -> UsedKey:
        """Return what is remembered about a key, and mark the key as the most recently used.

        `peers` are the admitted members. A call replaces the remembered ones, and a fetch does not.
        """
        used_key = self._used.pop(key, None) or UsedKey(peers=peers)
        if is_call:
            used_key.peers = peers
        self._used[key] = used_key
        if len(self._used) > MAX_KEYS:
            oldest = next(key for key in self._used if key not in self._open)
            del self._used[oldest]
            self._kept.drop(oldest)
        return used_key

    def _keep_links(self) -> None:
        """Stay linked to the other users for a while, so that a late caller can learn that it is
        late.
        """
        now = trio.current_time()
        if now >= self._linked_until:
            self._partners.local.touch()  # wakes `run`
        self._linked_until = now + LINKED_S

    # Other members.

    def on_note(self, peer: str, note: AverageNote) -> None:
        """Pass a note to its call or fetch, or answer it."""
        if isinstance(note, AverageAnswer):
            for fetch in self._fetches:
                fetch.on_answer(peer, note)
            return
        used_key = self._used.get(note.key)
        # To a member that is not admitted, the key looks as if it had never been used.
        if used_key is not None and not self._partners.admitted([peer], used_key.peers):
            used_key = None
        # A member asks for the key's last mean. Answer with its number, and with the number of the
        # mean that this peer keeps for that member; 0 stands for none.
        if isinstance(note, AverageQuestion):
            kept = self._kept.number_for(peer, note.key) if used_key else 0
            number = max(used_key.number, kept) if used_key else 0
            if kept:
                self._partners.open_data_link(peer)
            self._partners.send(peer, AverageAnswer(note.key, note.question, number, kept))
            return
        if used_key is None:
            return
        # With these notes, the callers agree on a group (`daemon.averaging.callers`). Their
        # `number` is that of the last mean that the sender knows of.
        if isinstance(note, AverageStep | AverageAgain):
            used_key.on_note(peer, note, has_call=note.key in self._calls)
            if note.is_calling and note.number < used_key.number:
                self._partners.send(peer, AverageOver(note.key, used_key.number))
        if note.key in self._calls:
            self._calls[note.key].callers.on_note(peer, note)

    def follow_links(self, relinked: str = "") -> None:
        """Update the open calls after a change of the links. `relinked` is a member with a new
        link, which gets their notes again.
        """
        # Forget that member's offers. It may have restarted, or have withdrawn them meanwhile.
        if relinked:
            for used_key in self._used.values():
                used_key.offers.pop(relinked, None)
        for call in self._calls.values():
            call.callers.follow(relinked)
        for fetch in self._fetches:
            fetch.follow(relinked)

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return the data that a member requests. Raises FetchFailed.

        A request with `want.ahead` may arrive before this peer's call. It then waits for the call,
        or until the member cancels it.
        """
        # `want.scope` says which mean the data belong to. For a kept mean it is "SCOPE#key".
        if want.stream == KEPT:
            return await self._kept.give(peer, want.scope.removeprefix(f"{SCOPE}#"))
        while True:
            for call in self._calls.values():
                if call.scope == want.scope and self._partners.admitted([peer], call.request.peers):
                    return await call.provide(peer, want)
            if not want.ahead:
                raise FetchFailed("you are in no open average of this peer with that key")
            await self._call_added.park()


def _stopped() -> AverageFailed:
    return AverageFailed("failed", "the daemon stops, or restarts", "call again when it runs")
