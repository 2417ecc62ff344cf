"""Limits the number of incoming connections in the handshake, in total and per IP address.

Rules kept here:
- idle connections cannot block new connections, because a new connection is always accepted. If
  that exceeds a limit, the oldest connection of the address with the most connections is closed. An
  honest handshake takes milliseconds, so the oldest is probably stalled;
- one *address* is one IPv4 address or one IPv6 /64, because a single customer gets a /64 (RFC
  6177);
- after an initial burst, one address may start `per_second` handshakes a second. Each handshake
  costs 3 ms of CPU time, and 290 a second would occupy a core;
- loopback, and streams without an address, have no limit per address.

This module does no I/O: the caller closes the connections.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable
from dataclasses import dataclass

import trio

from overlay.addresses import is_loopback
from overlay.transport.endpoints import remote_end

# If the rates of more addresses than this are tracked, those with an empty bucket are forgotten.
MAX_ADDRESSES = 4096


@dataclass(frozen=True, slots=True)
class AdmissionSettings:
    """The limits for connections in the handshake.

    - `total`: the most at a time. If 10,000 peers reconnect within a minute, a well-known peer gets
      170 dials per second. A handshake takes 0.1 s on a slow connection, so 17 are open at once.
      The limit is several times that;
    - `per_address`: the most at a time from one address. It is a quarter of `total`, so an attacker
      needs four addresses to use all slots. To push out an honest peer behind the same address, the
      attacker must open 32 connections during that peer's handshake;
    - `per_second`: the average rate of new handshakes from one address;
    - `burst`: the handshakes that one address may start at once.
    """

    total: int = 128
    per_address: int = 32
    per_second: float = 10.0
    burst: int = 40


@dataclass(frozen=True, slots=True, eq=False)
class Pending:
    """A connection in the handshake; `close` is called if a newer connection takes its slot."""

    address: str
    close: Callable[[], None]


class Admission:
    """The connections in the handshake, oldest first."""

    def __init__(self, settings: AdmissionSettings) -> None:
        self._settings = settings
        self._pending: dict[Pending, None] = {}  # an ordered set
        self._counts: dict[str, int] = {}  # by address
        # A leaky bucket by address. Each handshake moves this time 1 / `per_second` seconds into
        # the future. The address is too fast while the time is more than `burst` such steps ahead.
        self._used_until: dict[str, float] = {}

    def is_too_fast(self, host: str, now: float) -> bool:
        """Whether a connection from `host` must be closed before its handshake. If not, it is
        counted towards the rate.
        """
        address = address_group(host)
        settings = self._settings
        if not address:
            return False
        until = max(now, self._used_until.get(address, now))
        if until - now > settings.burst / settings.per_second:
            return True
        self._used_until[address] = until + 1 / settings.per_second
        if len(self._used_until) > MAX_ADDRESSES:
            self._used_until = {key: end for key, end in self._used_until.items() if end > now}
        return False

    def add(self, host: str, close: Callable[[], None]) -> Pending:
        """Add a connection from `host` ('' if it has no address). This may close an older one."""
        pending = Pending(address_group(host), close)
        self._pending[pending] = None
        self._counts[pending.address] = self._counts.get(pending.address, 0) + 1
        if (address := self._address_to_reduce(pending.address)) is not None:
            oldest = next(p for p in self._pending if p.address == address)
            self.remove(oldest)
            oldest.close()
        return pending

    def remove(self, pending: Pending) -> None:
        """The handshake is complete or the connection has ended. Idempotent."""
        if pending not in self._pending:
            return
        del self._pending[pending]
        self._counts[pending.address] -= 1
        if not self._counts[pending.address]:
            del self._counts[pending.address]

    def __len__(self) -> int:
        return len(self._pending)

    def _address_to_reduce(self, newest: str) -> str | None:
        """Return the address that must lose a connection, or None if no limit is exceeded. `newest`
        is the address of the newest connection; in a tie, another address is chosen.
        """
        if newest and self._counts[newest] > self._settings.per_address:
            return newest
        if len(self._pending) <= self._settings.total:
            return None
        return max(self._counts, key=lambda address: (self._counts[address], address != newest))


def address_group(host: str) -> str:
    """Return the key under which a host is counted: its IPv4 address or its IPv6 /64. It is '' for
    loopback, and for text that is not an IP address.
    """
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return ""
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    if is_loopback(str(address)):
        return ""
    if isinstance(address, ipaddress.IPv6Address):
        return str(ipaddress.ip_network((address, 64), strict=False))
    return str(address)


def remote_host(stream: trio.abc.Stream) -> str:
    """The remote IP address of a stream; '' if it has no socket, or has ended."""
    end = remote_end(stream)
    return "" if end is None else end[0]
