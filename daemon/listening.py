"""Choose the address at which a daemon listens for its peers, and explain why it cannot."""

from __future__ import annotations

import errno
import socket
from collections.abc import Awaitable, Callable
from typing import TypeVar

from daemon.config.settings import DEFAULT_PORT, LAUNCHER_LOCK, Config
from daemon.identity.credentials import Credentials
from daemon.identity.joining import given_addresses
from daemon.storage.store import Store
from gossipd.system import sockets
from overlay.addresses import NOWHERE, is_loopback, joined_address, split_address

T = TypeVar("T")


def is_undecided(config: Config, store: Store, credentials: Credentials) -> bool:
    """Whether `gossipd open` has created this site, and it has neither invited nor joined others
    yet. Such a site needs no port so far, and if it joins others it never will."""
    overlay = config.overlay
    if overlay.listen or overlay.advertise or overlay.join or overlay.insecure or store.get("host"):
        return False
    if (config.data_dir / LAUNCHER_LOCK).exists():  # `gossipd run` writes that log too
        return False
    return credentials.is_founder and config.background_log.exists()


def listen_address(config: Config, store: Store) -> str:
    """The configured address; otherwise the last port, the default port, or a free one. A peer that
    joins others on other machines listens on all interfaces, so that they can reach it."""
    if config.overlay.outbound_only:
        return NOWHERE
    remembered = int(store.get("port", "0"))
    others = [split_address(address)[0] for address in given_addresses(config.overlay.join)]
    others.append(store.get("host", "127.0.0.1"))  # the last time, perhaps an address that is gone
    host = "127.0.0.1" if all(map(is_loopback, others)) else "*"
    if config.overlay.insecure or config.lie.attack:
        host = "127.0.0.1"
    host, port = split_address(config.overlay.listen or joined_address(host, DEFAULT_PORT))
    if config.overlay.listen and port != 0:
        return config.overlay.listen
    candidates = [remembered] if config.overlay.listen else [remembered, DEFAULT_PORT]
    free = (port for port in candidates if port and is_free(host, port))
    return joined_address(host, next(free, 0))


async def open_at_free_port(choose: Callable[[], str], open_at: Callable[[str], Awaitable[T]]) -> T:
    """Listen at the chosen address. If another daemon has just taken its port, choose again.

    Raises OSError, also if there is no other choice."""
    tried = [choose()]
    while True:
        try:
            return await open_at(tried[-1])
        except OSError as error:
            if not sockets.is_port_taken(error) or (address := choose()) in tried:
                raise
            tried.append(address)


def explain_listen_error(error: OSError, address: str, flag: str) -> str:
    """What is wrong with the address to listen on, and what to do. Other errors keep their text."""
    port = address.rpartition(":")[2]
    if sockets.is_port_taken(error):
        return f"{address} is in use by another program; choose another port: {flag} HOST:PORT"
    if error.errno == errno.EADDRNOTAVAIL or isinstance(error, socket.gaierror):
        return f"{address} is no address of this machine; choose another one: {flag} HOST:PORT"
    if error.errno == errno.EACCES and port.isdecimal() and int(port) < 1024:
        return f"{address} needs the rights of root; choose a port from 1024 on: {flag} HOST:PORT"
    return str(error)


def is_free(host: str, port: int) -> bool:
    """Whether this process could listen at a port."""
    try:
        sockets.bound_socket(host.replace("*", ""), port).close()
    except OSError:
        return False
    return True
