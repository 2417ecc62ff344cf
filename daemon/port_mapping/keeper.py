"""Keeps a mapping open on the home router, if other peers cannot connect to this peer without one.

This peer counts as hidden if at least half of its observers cannot dial it. `Overlay.is_hidden` is
None until an observer has tried.

Rules kept here:
- the router is asked only if the owner allows it (`overlay.map_port`), and only when this peer is
  hidden, or when it invites others and has no public address;
- the router's public address is announced to the other members, and they try it. If they still
  cannot connect, the port is closed again;
- a router that restarts has forgotten the mapping (RFC 6886, section 3.7; RFC 6887, section 14.1)
  and may have another address. So the mapping is renewed every minute. If a mapping has worked and
  is then lost, it is soon opened again;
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

CHECK_S = 1.0  # the polling interval of all loops here
AGAIN_S = 1800.0  # the pause before the next request after a router has refused
# The first pause after a mapping is lost; it doubles with each failure. Meanwhile the other members
# notice that the mapping's address is gone.
SOON_S = 5.0
TRIED_S = 30.0  # if this peer stays hidden so long with a mapping, the mapping does not work
CLOSE_S = 3.0  # the time limit for closing a mapping
# A mapping is renewed every RENEW_S, with up to RENEWALS tries that are PAUSE_S apart.
RENEW_S = 60.0
RENEWALS = 3
PAUSE_S = 5.0
ASK_S = 8.0  # how long `PortMapping.ask` waits for the router


class PortLost(NotMapped):
    """The router has forwarded a port, but has stopped doing so."""


class PortMapping:
    """Keeps this peer's mapping. `mapping` is None while there is none, and `problem` says why the
    last try has failed.
    """

    def __init__(self, overlay: Overlay, is_allowed: Callable[[], bool]) -> None:
        """`is_allowed` returns the owner's current setting `overlay.map_port`."""
        self.mapping: Mapping | None = None
        self.problem = ""
        self._overlay = overlay
        self._is_allowed = is_allowed
        self._wanted = trio.Event()  # set while `ask` has requested a mapping
        self._tried = trio.Event()  # set when the last try has succeeded or failed

    @property
    def addresses(self) -> tuple[str, ...]:
        """The address at which others reach this peer through its router; empty without a
        mapping.
        """
        mapping = self.mapping
        return (f"wss://{mapping.external_host}:{mapping.external_port}",) if mapping else ()

    async def ask(self) -> None:
        """Request a mapping, because this peer is inviting others. Returns when the router has
        answered, or after ASK_S.
        """
        if self._is_allowed():
            self._wanted.set()
            with trio.move_on_after(ASK_S):
                await self._tried.wait()

    async def keep_open(self, port: int, announce: Callable[[], None]) -> None:
        """Keep `port` mapped while others cannot dial this peer otherwise. Runs forever.

        `announce` is called whenever `addresses` may have changed, and tells the other members.
        """
        # The pause after a try. It is AGAIN_S, except while a lost mapping is being restored: then
        # it begins at SOON_S, and doubles back up to AGAIN_S.
        wait_s = AGAIN_S
        external_port = 0  # that of the last mapping; 0 before the first
        while True:
            # A Trio event is cleared by replacing it.
            with trio.move_on_after(CHECK_S):
                await self._wanted.wait()
            is_needed = self._overlay.is_hidden or self._wanted.is_set()
            if not is_needed or not self._is_allowed():
                self._wanted = trio.Event()
                continue
            router = default_router()
            # Let `ask` wait for this new try, which may be at another router.
            if self._tried.is_set():
                self._tried = trio.Event()
            try:
                # After a restart of the router, ask for the same external port, because other
                # members and invitations that were sent already have that port.
                mapping = await map_port(port, external_port=external_port)
                external_port = mapping.external_port
                await self._hold(mapping, announce)
            except (NotMapped, OSError) as error:
                self.problem = str(error)
                log.debug("no port is open on the router: %s", error)
                wait_s = SOON_S if isinstance(error, PortLost) else min(2 * wait_s, AGAIN_S)
            # A request of `ask` stays in force while a lost mapping is being restored, and is
            # forgotten otherwise.
            if wait_s == AGAIN_S:
                self._wanted = trio.Event()
            self._tried.set()
            # The pause ends early if this machine moves to another router's network.
            await _wait_while(partial(_is_current_router, router), wait_s)

    async def _hold(self, mapping: Mapping, announce: Callable[[], None]) -> None:
        """Announce a mapping, renew it as long as others can connect through it, and then close it.
        Returns if the owner no longer allows it. Raises PortLost if a renewal fails or the mapping
        stops working, and NotMapped if it has never worked.
        """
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
        """Make a mapping the current one, and announce it. Raises NotMapped."""
        if not _is_public(mapping.external_host):
            raise NotMapped(f"the router has no public address ({mapping.external_host or 'none'})")
        self.mapping = mapping
        self.problem = ""
        announce()
        self._tried.set()


def _renewal_at(mapping: Mapping) -> float:
    return trio.current_time() + min(RENEW_S, mapping.lifetime_s / 2)


async def _renew(mapping: Mapping) -> Mapping:
    """Renew a mapping, with several tries because datagrams may be lost. Raises
    NotMapped, OSError.
    """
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
    return default_router() == address


async def _wait_while(holds: Callable[[], bool], limit_s: float) -> None:
    for _ in range(int(limit_s / CHECK_S)):
        if not holds():
            return
        await trio.sleep(CHECK_S)
