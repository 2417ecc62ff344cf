"""Chooses the address at which a daemon listens for other peers, and explains listening errors."""

from __future__ import annotations

import errno
import socket
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

from daemon.config.settings import DEFAULT_PORT, LAUNCHER_LOCK, Config
from daemon.identity.credentials import Credentials
from daemon.identity.joining import given_addresses
from daemon.storage.store import Store
from gossipd.system import sockets
from overlay.addresses import NOWHERE, is_loopback, joined_address, split_address

T = TypeVar("T")


def is_undecided(config: Config, store: Store, credentials: Credentials) -> bool:
    """Whether it is still open if this daemon will found its own network or join another network.

    That is the case if `gossipd open` has created it, and it has neither invited nor joined other
    peers yet. Such a daemon needs no port so far. If it joins others, it will never need a port.
    """
    overlay = config.overlay
    if overlay.listen or overlay.advertise or overlay.join or overlay.insecure or store.get("host"):
        return False
    # A background log shows that `gossipd open` has started this daemon. But `gossipd run` writes
    # one too, so first rule that out by its lock file.
    if (config.data_dir / LAUNCHER_LOCK).exists():
        return False
    return credentials.is_founder and config.background_log.exists()


def listen_address(config: Config, store: Store) -> str:
    """Return the address to listen on, or NOWHERE if this peer only dials.

    If the configuration names a host and a port, that address is used. Otherwise:
    - the host is the configured host, if there is one. Else it is all interfaces if this peer joins
      other machines, or has listened for them before, and loopback if not;
    - the port is the port of the last start, or else the default port, or else any free port.
    """
    if config.overlay.outbound_only:
        return NOWHERE
    last_port = int(store.get("port", "0"))
    known_hosts = [split_address(address)[0] for address in given_addresses(config.overlay.join)]
    # The host of the last start. It only decides between loopback and all interfaces, because that
    # address may no longer exist.
    known_hosts.append(store.get("host", "127.0.0.1"))
    host = "127.0.0.1" if all(map(is_loopback, known_hosts)) else "*"
    # Unencrypted links and simulated attacks are allowed only on this machine.
    if config.overlay.insecure or config.lie.attack:
        host = "127.0.0.1"
    host, port = split_address(config.overlay.listen or joined_address(host, DEFAULT_PORT))
    if config.overlay.listen and port != 0:
        return config.overlay.listen
    candidates = [last_port] if config.overlay.listen else [last_port, DEFAULT_PORT]
    free_ports = (port for port in candidates if port and is_free(host, port))
    return joined_address(host, next(free_ports, 0))


def profile_name(config: Config, addresses: Iterable[str]) -> str:
    """Return the profile of failure detection for a peer that listens on or knows `addresses`."""
    if config.overlay.profile != "auto":
        return config.overlay.profile
    hosts = [split_address(address)[0] for address in addresses]
    return "lan" if all(map(is_loopback, hosts)) else "wan"


async def open_at_free_port(choose: Callable[[], str], open_at: Callable[[str], Awaitable[T]]) -> T:
    """Call `open_at` with the address from `choose`. If another daemon has just taken that port,
    choose again.

    Raises OSError for any other error, and if `choose` has no further address.
    """
    tried = [choose()]
    while True:
        try:
            return await open_at(tried[-1])
        except OSError as error:
            if not sockets.is_port_taken(error) or (address := choose()) in tried:
                raise
            tried.append(address)


def explain_listen_error(error: OSError, address: str, flag: str) -> str:
    """Say what is wrong with the address to listen on, and what to do. `flag` is the command-line
    option that sets the address. Other errors keep their own text.
    """
    port = address.rpartition(":")[2]
    if sockets.is_port_taken(error):
        return f"{address} is in use by another program; choose another port: {flag} HOST:PORT"
    if error.errno == errno.EADDRNOTAVAIL or isinstance(error, socket.gaierror):
        return f"{address} is no address of this machine; choose another one: {flag} HOST:PORT"
    if error.errno == errno.EACCES and port.isdecimal() and int(port) < 1024:
        return f"{address} needs the rights of root; choose a port from 1024 on: {flag} HOST:PORT"
    return str(error)


def is_free(host: str, port: int) -> bool:
    """Whether this process could listen on this port."""
    try:
        sockets.bound_socket(host.replace("*", ""), port).close()
    except OSError:
        return False
    return True
