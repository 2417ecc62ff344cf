"""Parses the addresses of peers, and finds the addresses at which this machine can be reached.

A direct address is `wss://host:port`, or `ws://host:port` in a network without TLS. An address
through another member has the ids of both members: `relay://RELAY/TARGET` or
`punch://RELAY/TARGET`.
"""

from __future__ import annotations

import errno
import ipaddress
import socket
from collections.abc import Iterable
from contextlib import suppress
from typing import Literal
from urllib.parse import urlsplit

import ifaddr

from overlay.identity.ids import is_id

MAX_ADDRESSES = 8  # per member
MAX_OWN_ADDRESSES = 6  # the rest of MAX_ADDRESSES is for the member's relays
# A listener on one of these hosts is reached at all addresses of this machine. "*" means both IPv4
# and IPv6.
ALL_INTERFACES = ("*", "0.0.0.0", "::")
# These stand for any host on the internet. They are reserved for documentation (RFC 5737, RFC
# 3849), so the system chooses the default route for them.
ANYWHERE = ("192.0.2.1", "2001:db8::1")
# A peer that does not listen announces this address, because earlier releases require an address
# from every member. Dialling it fails at once, and sends no packet.
NOWHERE = "wss://127.0.0.1:0"
# The schemes of addresses that lead through another member. With RELAYED, that member forwards the
# connection. With PUNCHED, it arranges a direct connection by hole punching.
RELAYED = "relay://"
PUNCHED = "punch://"
Way = Literal["direct", "punched", "relayed"]
# Networks that the internet does not route: private ones (RFC 1918, RFC 4193), providers' own
# (RFC 6598), and link-local ones (RFC 3927, RFC 4291).
PRIVATE = tuple(
    ipaddress.ip_network(network)
    for network in (
        "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "169.254.0.0/16",
        "fc00::/7", "fe80::/10",
    )
)  # fmt: skip
# Prefixes of the names of interfaces that lead only to containers and virtual machines.
CONTAINERS = ("docker", "br-", "veth", "virbr", "cni", "flannel", "cali", "lxc", "lxd", "podman")


def is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def split_address(address: str) -> tuple[str, int]:
    """Return the host and port of `ws://host:port` or `host:port`. Raises ValueError, whose message
    shows the right format.
    """
    text = address if "://" in address else f"ws://{address}"
    parts = urlsplit(text)
    try:
        port = parts.port
    except ValueError:  # the port is no number, or is out of range
        port = None
    is_known_scheme = parts.scheme in ("ws", "wss")
    if not is_known_scheme or not parts.hostname or port is None or parts.path not in ("", "/"):
        raise ValueError(
            f"{_quoted(address)} is neither a ticket (gossipctl invite) nor an address; write wss://host:port"
        )
    return parts.hostname, port


def joined_address(host: str, port: int) -> str:
    """`host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_address(text: str) -> bool:
    """Return whether `text` is valid as an address that a member announces."""
    if is_relayed(text):
        # A member announces only `relay://RELAY`. Those who dial it append the member's id.
        return is_id(text.removeprefix(RELAYED))
    try:
        host, _ = split_address(text)
        host.encode("idna")  # raises a ValueError if the host cannot be a DNS name
    except ValueError:
        return False
    return True


def _quoted(text: str) -> str:
    """The invalid text for the error message; hidden if it may be a ticket, which is secret."""
    return "this" if "ticket" in text or len(text) > 80 else repr(text)


def relayed_address(relay: str, target: str) -> str:
    """Return the address of the member `target` through the member `relay`; both are ids."""
    return f"{RELAYED}{relay}/{target}"


def punched_address(relay: str, target: str) -> str:
    """The address for a direct connection that another member arranges."""
    return f"{PUNCHED}{relay}/{target}"


def is_relayed(address: str) -> bool:
    """Return whether another member forwards the connection. A punched address gives False."""
    return address.startswith(RELAYED)


def way_of(address: str) -> Way:
    if is_relayed(address):
        return "relayed"
    return "punched" if address.startswith(PUNCHED) else "direct"


def split_relayed(address: str) -> tuple[str, str]:
    """Return the ids of the relay and of the target; two empty strings for a direct address."""
    if way_of(address) == "direct":
        return "", ""
    relay, _, target = address.partition("://")[2].partition("/")
    return relay, target


def host_of(address: str) -> str:
    """The `host:port` of an address, or the id of a member that is reached through another one."""
    return split_relayed(address)[1] or address.partition("://")[2] or address


def announced_addresses(listens: str, towards: Iterable[str] = ()) -> tuple[str, ...]:
    """Return the addresses at which other peers reach a listener at `listens` (`wss://host:port`).

    A listener on all interfaces has several. First come those from which this machine would send to
    the IP addresses in `towards`, and to the internet. Those of its other interfaces, such as a
    VPN's, follow. No packet is sent to find them.
    """
    host, port = split_address(listens)
    if host not in ALL_INTERFACES:
        return (listens,)
    scheme = listens.partition("://")[0]
    ip_version = {"0.0.0.0": 4, "::": 6}.get(host)  # None for "*", which allows both
    sources = [*filter(None, map(_source, (*towards, *ANYWHERE))), *_interface_addresses()]
    parsed = map(ipaddress.ip_address, sources)
    fitting = [a for a in parsed if not a.is_loopback and ip_version in (None, a.version)]
    # A machine without any network can still be reached by its own processes.
    hosts = [f"[{a}]" if a.version == 6 else str(a) for a in fitting] or ["127.0.0.1"]
    return tuple(f"{scheme}://{host}:{port}" for host in dict.fromkeys(hosts))[:MAX_ADDRESSES]


def is_private(host: str) -> bool:
    """Return whether `host` is an IP address in PRIVATE. A host name gives False."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    return any(address.version == net.version and address in net for net in PRIVATE)


def is_local(host: str) -> bool:
    """Whether an IP address is one of this machine's."""
    # The system lets a socket bind only to this machine's own addresses, and refuses any other
    # address with EADDRNOTAVAIL.
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((host, 0))
        except OSError as error:
            return error.errno != errno.EADDRNOTAVAIL
    return True


def _source(host: str) -> str:
    """Return the source address that this machine would use for packets to an IP address; '' if
    there is no route.
    """
    with suppress(OSError, ValueError):
        family = socket.AF_INET6 if ipaddress.ip_address(host).version == 6 else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 9))  # any port will do: for UDP, this only chooses the route
            # An IPv6 address may end in "%" and an interface, which is of no use to other peers.
            return str(probe.getsockname()[0]).partition("%")[0]
    return ""


def _interface_addresses() -> list[str]:
    """Return one IPv4 and one IPv6 address of each interface, except link-local addresses and the
    interfaces of containers."""
    by_interface: dict[tuple[str, int], str] = {}
    for adapter in ifaddr.get_adapters():
        if adapter.nice_name.startswith(CONTAINERS):
            continue
        for own in adapter.ips:
            # ifaddr gives an IPv4 address as a string, and an IPv6 address as a tuple.
            address = ipaddress.ip_address(own.ip if isinstance(own.ip, str) else own.ip[0])
            if not address.is_link_local:
                by_interface.setdefault((adapter.nice_name, address.version), str(address))
    return list(by_interface.values())
