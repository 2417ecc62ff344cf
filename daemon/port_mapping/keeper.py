"""Open a port on the home router if others cannot dial this peer otherwise.

Rules kept here:
- the router is asked only if the owner allows it (`overlay.map_port`), and only when this peer's
  observers could not dial it, or when it invites others and has no public address;
- the router's address is announced, and others try it. If they still cannot come through, the port
  is closed again;
- a router that starts again has forgotten the port (RFC 6886, section 3.7; RFC 6887, section 14.1)
  and may have another address. So it is asked again every minute, which costs no more than asking
  for its uptime. A port that has worked and is lost is opened again soon;
- the port is closed when the daemon ends; a router forgets it after an hour at the latest.
"""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import trio

from daemon.port_mapping.protocols import Mapping, NotMapped, map_port, unmap_port
from gossipd.system.routes import default_router
from overlay.runtime import Overlay

log = logging.getLogger("gossipd")

CHECK_S = 1.0
AGAIN_S = 1800.0  # after a router has refused
SOON_S = 5.0  # after a port is lost; others notice meanwhile that its address is gone. Then doubled
TRIED_S = 30.0  # after this time, others have tried the address
CLOSE_S = 3.0
RENEW_S = 60.0
RENEWALS = 3
PAUSE_S = 5.0
ASK_S = 8.0


class PortLost(NotMapped):
    """The router has forwarded a port, and does so no longer."""


class PortMapping:
    """The port of this peer's router, and why there is none."""

    def __init__(self, overlay: Overlay, is_allowed: Callable[[], bool]) -> None:
        """`is_allowed`: the owner's setting."""
        self.mapping: Mapping | None = None
        self.problem = ""
        self._overlay = overlay
        self._is_allowed = is_allowed
        self._wanted = trio.Event()
        self._tried = trio.Event()

    @property
    def addresses(self) -> tuple[str, ...]:
        """Where others reach this peer through its router, if anywhere."""
        mapping = self.mapping
        return (f"wss://{mapping.external_host}:{mapping.external_port}",) if mapping else ()

    async def ask(self) -> None:
        """Open a port, because this peer is inviting others. Returns when the router has
        answered."""
        if self._is_allowed():
            self._wanted.set()
            with trio.move_on_after(ASK_S):
                await self._tried.wait()

    async def keep_open(self, port: int, announce: Callable[[], None]) -> None:
        """Open `port` while others cannot dial this peer otherwise; `announce` tells them that
        `addresses` may have changed. Runs forever."""
        wait_s = AGAIN_S
        external_port = 0
        while True:
            with trio.move_on_after(CHECK_S):
                await self._wanted.wait()
            if not (self._overlay.is_hidden or self._wanted.is_set()) or not self._is_allowed():
                self._wanted = trio.Event()
                continue
            router = default_router()
            if self._tried.is_set():  # perhaps another router
                self._tried = trio.Event()
            try:
                # Ask for the same port after a restart of the router: tickets and other members
                # know it.
                mapping = await map_port(port, external_port=external_port)
                external_port = mapping.external_port
                await self._hold(mapping, announce)
            except (NotMapped, OSError) as error:
                self.problem = str(error)
                log.debug("no port is open on the router: %s", error)
                wait_s = SOON_S if isinstance(error, PortLost) else min(2 * wait_s, AGAIN_S)
            if wait_s == AGAIN_S:
                self._wanted = trio.Event()
            self._tried.set()
            await _wait_while(partial(_is_current_router, router), wait_s)

    async def _hold(self, mapping: Mapping, announce: Callable[[], None]) -> None:
        """Announce a port, and renew it as long as others come through. Raises NotMapped."""
        try:
            log.info("the router forwards a port to this peer (%s)", mapping.protocol)
            self._use(mapping, announce)
            hidden_s = 0.0
            has_worked = False
            renew_at = _renewal_at(mapping)
            while self._is_allowed():
                await trio.sleep(CHECK_S)
                has_worked |= self._overlay.is_hidden is False
                hidden_s = hidden_s + CHECK_S if self._overlay.is_hidden else 0.0
                if hidden_s >= TRIED_S:
                    problem = f"nobody comes through {self.addresses[0]}"
                    raise PortLost(problem) if has_worked else NotMapped(problem)
                if trio.current_time() >= renew_at:
                    try:
                        mapping = await _renew(mapping)
                        self._use(mapping, announce)
                    except (NotMapped, OSError) as error:
                        raise PortLost(str(error)) from None
                    renew_at = _renewal_at(mapping)
        finally:
            self.mapping = None
            with trio.CancelScope(shield=True, deadline=trio.current_time() + CLOSE_S):
                await unmap_port(mapping)
            announce()

    def _use(self, mapping: Mapping, announce: Callable[[], None]) -> None:
        if not _is_public(mapping.external_host):
            raise NotMapped(f"the router has no public address ({mapping.external_host or 'none'})")
        self.mapping = mapping
        self.problem = ""
        announce()
        self._tried.set()


def _renewal_at(mapping: Mapping) -> float:
    return trio.current_time() + min(RENEW_S, mapping.lifetime_s / 2)


async def _renew(mapping: Mapping) -> Mapping:
    """Renew a mapping, also if a few datagrams are lost. Raises NotMapped, or OSError."""
    for _ in range(RENEWALS - 1):
        with suppress(NotMapped, OSError):
            return await map_port(mapping.port, mapping)
        await trio.sleep(PAUSE_S)
    return await map_port(mapping.port, mapping)


def _is_public(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_global
    except ValueError:
        return False


def _is_current_router(address: str) -> bool:
    """Whether this machine is still in the network of that router."""
    return default_router() == address


async def _wait_while(holds: Callable[[], bool], limit_s: float) -> None:
    """Wait while a condition holds, until the limit at the latest."""
    for _ in range(int(limit_s / CHECK_S)):
        if not holds():
            return
        await trio.sleep(CHECK_S)
