"""Forwards the connection of a joining peer, the caller, to an issuer that it cannot dial.

This works on the websocket at ENROL_PATH of a member that is no issuer:

1. The member sends `Authority`, as always. The caller sends `Forward`, and then waits.
2. The member opens a connection to a live issuer, trying founders first, and starts no TLS on it.
   It dials the issuer directly or through another member, or rings it over their existing link.
3. The member answers `Refused` of the kind "away" if it reaches no issuer, or "busy" if a limit is
   reached. Otherwise it answers `Forwarded`. That is the last websocket frame and the last TLS
   record: no close frame and no close_notify follow. From then on, the member only copies bytes.
4. On the same TCP connection, the caller starts TLS again, without a certificate. It checks that
   the server's certificate belongs to the ticket's network, and has the role founder or issuer. It
   then opens ENROL_PATH, and continues as if it had dialled the issuer
   (`overlay.enrolment.protocol`).

Rules kept here:
- the caller does not choose the target, so it can reach only issuers;
- callers are limited in number and rate, both in total and for each IP address. Each connection is
  limited in bytes and time. Callers do not use up the connections that a relay offers to members.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from overlay.enrolment.dialling import PASS_ON_S
from overlay.enrolment.messages import (
    AWAY,
    ENROL,
    MAX_ENROL_BYTES,
    MAX_PREVIEW_BYTES,
    Denied,
    Forwarded,
)
from overlay.enrolment.preview import TRANSFER_S
from overlay.links.admission import address_group, remote_host
from overlay.links.rate_limits import CALL, Allowance, Limits, RateTable, TokenBucket
from overlay.transport.tls import leave_tls
from overlay.transport.websocket import DialRefused, WebSocket

# The issuer sees all callers at this peer's address, and limits the handshakes from one address
# (`admission`). Callers get only half of that limit, because connections that this peer relays for
# members come from the same address.
MAX_CALLERS = 16
MAX_CALLERS_PER_ADDRESS = 4
# Less than half of the rate of rings that an issuer accepts (`rate_limits`), for the same reason.
ALL_CALLS = Allowance(rate=2, burst=40)
CALLS_PER_ADDRESS = Allowance(rate=0.5, burst=20)
# A caller sends one message, and the issuer's largest answer is the preview of a job. Both limits
# leave room for handshakes and frames.
MAX_REQUEST_BYTES = 2 * MAX_ENROL_BYTES
MAX_ANSWER_BYTES = MAX_PREVIEW_BYTES + MAX_PREVIEW_BYTES // 8
# The time to find an issuer: enough for three silent addresses, each of which gets PASS_ON_S. The
# caller itself gives up after `dialling.LIMIT_S`.
SEARCH_S = 3 * PASS_ON_S


class Forwarder:
    """Serves the `Forward` requests at one member."""

    def __init__(
        self,
        issuer_addresses: Callable[[], list[str]],
        open_stream: Callable[[str], Awaitable[trio.abc.Stream]],
    ) -> None:
        """`open_stream` connects to one of `issuer_addresses()`, without TLS."""
        self._issuer_addresses = issuer_addresses
        self._open_stream = open_stream
        self._callers: Counter[str] = Counter()  # by address
        self._all_calls = TokenBucket(ALL_CALLS)
        self._calls = RateTable(Limits({CALL: CALLS_PER_ADDRESS}))

    async def serve(self, socket: WebSocket, handshake_done: Callable[[], None]) -> None:
        """Connect a caller to an issuer, and copy bytes until either hangs up. `handshake_done`
        lifts the handshake's time limit. Raises Denied or ConnectionLost.
        """
        addresses = self._issuer_addresses()
        if not addresses:
            raise Denied("away", AWAY)
        caller = address_group(remote_host(socket.stream))  # its IPv4 address or IPv6 /64
        if not self._admits(caller):
            raise Denied("busy", "too many peers are joining through this member")
        self._callers[caller] += 1
        try:
            with trio.move_on_after(TRANSFER_S):  # long enough for the preview of a job
                handshake_done()
                async with await self._reach(addresses) as issuer_stream:
                    # Take the TCP connection below TLS. `socket` can still send one last message.
                    caller_stream = await leave_tls(socket)
                    await socket.send(ENROL.encode(Forwarded()))
                    async with trio.open_nursery() as nursery:
                        both = nursery.cancel_scope
                        nursery.start_soon(
                            _copy, caller_stream, issuer_stream, MAX_REQUEST_BYTES, both
                        )
                        nursery.start_soon(
                            _copy, issuer_stream, caller_stream, MAX_ANSWER_BYTES, both
                        )
        finally:
            # Subtraction also removes an address without callers.
            self._callers -= Counter([caller])

    def _admits(self, caller: str) -> bool:
        if self._callers.total() >= MAX_CALLERS:
            return False
        if self._callers[caller] >= MAX_CALLERS_PER_ADDRESS:
            return False
        now = trio.current_time()
        if self._calls.of(caller).count(CALL, 1, now):  # returns the exceeded limit, or ''
            return False
        return self._all_calls.take(1, now)

    async def _reach(self, addresses: list[str]) -> trio.abc.Stream:
        with trio.move_on_after(SEARCH_S):
            for address in addresses:
                with trio.move_on_after(PASS_ON_S), suppress(OSError, ValueError, DialRefused):
                    return await self._open_stream(address)
        raise Denied("away", AWAY)


async def _copy(
    source: trio.abc.Stream, target: trio.abc.Stream, max_bytes: int, both: trio.CancelScope
) -> None:
    """Copy until the source ends or exceeds its limit, and then end `both` directions."""
    copied_bytes = 0
    with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
        async for data in source:
            copied_bytes += len(data)
            if copied_bytes > max_bytes:
                break
            await target.send_all(data)
    both.cancel()
