"""All calls of `average` at this peer: admit them, and pass notes and requests to them.

Rules kept here:
- the means of a key are numbered. A member that calls for a mean that is over is told the next
  number, so a key can be used again. These numbers are lost with a restart;
- a note or a request that belongs to no open call changes nothing here;
- calls are paced, so that a tight loop stays below the neighbours' rate limits.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import trio

from daemon.averaging.arithmetic import Arithmetic
from daemon.averaging.call import Call
from daemon.averaging.callers import digest
from daemon.averaging.layout import Layout
from daemon.averaging.partners import LINKED_S, MAX_USERS, Partners
from daemon.averaging.request import AverageFailed, Mean, Request
from daemon.job.processes.kept_learner import StartLearner
from daemon.job.state.average_notes import AverageNote, AverageOver, AverageStep
from daemon.job.state.sum_notes import GroupTerms
from learner.protocol.means import PADDING_BYTES
from overlay.links.rate_limits import ROUND_ALLOWANCE
from overlay.transfer.data_link import MAX_AHEAD, Blob, FetchFailed
from overlay.wire.messages import Want

MAX_CALLS = MAX_AHEAD // 4  # each has two requests on a link, and jobs keep the other half
MAX_KEYS = 10_000  # Overflow rule: the key with the oldest call is forgotten.
NOTES_PER_S = ROUND_ALLOWANCE.rate / 3  # the rest is for the jobs' rounds
BURST_S = 2.0


@dataclass(frozen=True, slots=True)
class _UsedKey:
    next_number: int = 0
    peers: frozenset[str] | None = None  # whom its last call has admitted


class Averages:
    """The open calls, and the keys of earlier ones. Both are kept by the digests of the keys."""

    def __init__(self, partners: Partners, start_learner: StartLearner) -> None:
        self._partners = partners
        self._arithmetic = Arithmetic(start_learner)
        self._open: dict[str, trio.CancelScope] = {}  # also those whose values are still arriving
        self._calls: dict[str, Call] = {}
        self._used: dict[str, _UsedKey] = {}
        self._linked_until = -math.inf
        self._paced_until = -math.inf

    async def run(self) -> None:
        """Follow the members and the links, until cancelled. That ends all open calls."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._arithmetic.run)
                while True:
                    is_recent = trio.current_time() < self._linked_until
                    self._partners.follow(is_in_use=is_recent or bool(self._calls))
                    self.follow_links()
                    with trio.move_on_at(self._linked_until if is_recent else math.inf):
                        await self._partners.local.news()
        finally:
            for scope in self._open.values():
                scope.cancel()

    async def average(
        self, request: Request, layout: Layout, fill: Callable[[memoryview], Awaitable[None]]
    ) -> Mean:
        """Average the values that `fill` writes. Raises AverageFailed."""
        key = digest(request.key)
        self._check_limits(key)
        try:
            with trio.CancelScope() as self._open[key]:
                values = self._allocate(layout.size_bytes)
                await fill(values)
                return await self._call(key, request, layout, values)
        finally:
            del self._open[key]
        raise AverageFailed("failed", "the daemon stops, or restarts", "call again when it runs")

    def _check_limits(self, key: str) -> None:
        if key in self._open:
            text = "another call with this key is open at this daemon"
            raise AverageFailed("busy", text, "each member of a mean needs its own daemon")
        if len(self._open) >= MAX_CALLS:
            text = f"{MAX_CALLS} calls are open at this daemon, which is the limit"
            raise AverageFailed("busy", text, "put several tensors into one call")
        if len(self._partners.users()) > MAX_USERS:
            text = f"{MAX_USERS} other members have used average lately, which is the limit"
            raise AverageFailed("busy", text, "use several networks")

    def _allocate(self, size_bytes: int) -> memoryview:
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
        number = self._used.get(key, _UsedKey()).next_number
        call = Call(
            self._partners,
            self._arithmetic,
            request=request,
            layout=layout,
            values=values,
            number=number,
        )
        self._calls[key] = call
        self._remember(key, call)
        try:
            return await call.run(began + request.timeout_s)
        finally:
            del self._calls[key]
            self._remember(key, call)
            duration_s = max(call.callers.sent_notes.values(), default=0) / NOTES_PER_S
            self._paced_until = max(self._paced_until, began) + duration_s

    def _remember(self, key: str, call: Call) -> None:
        """Keep what late callers need: the key's next number, and the links to them."""
        self._used.pop(key, None)
        self._used[key] = _UsedKey(call.next_number, call.request.peers)
        if len(self._used) > MAX_KEYS:
            del self._used[next(iter(self._used))]
        now = trio.current_time()
        if now >= self._linked_until:
            self._partners.local.touch()  # wakes `run`
        self._linked_until = now + LINKED_S

    # Other members.

    def on_note(self, peer: str, note: AverageNote) -> None:
        """Pass a note to its call, or tell its sender that it is late."""
        if note.key in self._calls:
            self._calls[note.key].callers.on_note(peer, note)
        used = self._used.get(note.key, _UsedKey())
        is_calling = isinstance(note, AverageStep) and isinstance(note.note, GroupTerms)
        is_late = is_calling and note.number < used.next_number
        if is_late and self._partners.admitted([peer], used.peers):
            self._partners.send(peer, AverageOver(note.key, used.next_number))

    def follow_links(self, relinked: str = "") -> None:
        """Update the open calls, and repeat their notes to a member with a new link."""
        for call in self._calls.values():
            call.callers.follow(relinked)

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return the blob that a member requests. Raises FetchFailed."""
        for call in self._calls.values():
            if call.scope == want.scope and self._partners.admitted([peer], call.request.peers):
                return await call.provide(peer, want)
        raise FetchFailed("you are in no open average of this peer with that key")
