"""Asks a home router to forward a TCP port to this machine.

There are three protocols for this. PCP (RFC 6887) and its predecessor NAT-PMP (RFC 6886) need one
UDP datagram each way. UPnP is spoken by the library `miniupnpc`, if that is installed. A router
offers one or more of them, unless its owner has switched them off.
"""

from __future__ import annotations

import ipaddress
import logging
import random
import secrets
import socket
import struct
from dataclasses import dataclass, field, replace
from typing import Any, Literal

import trio

from gossipd.system.routes import default_router

log = logging.getLogger("gossipd")

PORT = 5351  # the router's UDP port for PCP and NAT-PMP
LIFETIME_S = 3600
TRIES_S = (0.25, 0.5, 1.0)  # how long each try waits for an answer
TCP = 6  # IANA protocol number
NAME = "gossipd"

# miniupnpc's texts for the error codes of UPnP's WANIPConnection service. PERMANENT is code 725.
# CONFLICTS mean that the port is taken: 718, 729, and 501 from routers that do not know these two.
PERMANENT = "OnlyPermanentLeasesSupported"
CONFLICTS = ("ConflictInMappingEntry", "ConflictWithOtherMechanisms", "Action Failed")
FREE_PORTS = range(49152, 65536)  # the dynamic ports of RFC 6335, section 6
OTHER_PORTS = 4  # how many of those are tried if the wanted port is taken

Protocol = Literal["PCP", "NAT-PMP", "UPnP"]


class NotMapped(Exception):
    """The router does not forward a port; the message says why."""


class NotOffered(NotMapped):
    """The router does not speak this protocol."""


class NoAnswer(NotOffered):
    """The router has not answered."""


@dataclass(frozen=True, slots=True)
class Mapping:
    """A router forwards `external_host`:`external_port` to `port` of this machine, for
    `lifetime_s`.

    `nonce` identifies the mapping in PCP. As a request, a lifetime of 0 deletes the mapping.
    """

    protocol: Protocol
    port: int
    external_host: str
    external_port: int
    lifetime_s: int
    nonce: bytes = b""
    client: Any = field(default=None, compare=False)  # miniupnpc's client, only for UPnP


async def map_port(port: int, earlier: Mapping | None = None, *, external_port: int = 0) -> Mapping:
    """Ask the router to forward a port to `port`, or renew an `earlier` mapping. Raises NotMapped.

    `external_port` is the preferred port at the router; 0 means the same number as `port`.
    """
    # A request has the form of a mapping. In a new one, the protocol is only a placeholder, and
    # 0.0.0.0 means any external address.
    wanted = earlier or Mapping("PCP", port, "0.0.0.0", external_port or port, LIFETIME_S)
    protocols = {"PCP": _map_by_pcp, "NAT-PMP": _map_by_natpmp, "UPnP": _map_by_upnp}
    is_silent = False
    reason = "the router offers none of PCP, NAT-PMP and UPnP, or its owner has switched them off"
    for name, map_by_protocol in protocols.items():
        # NAT-PMP uses the same UDP port as PCP. If PCP got no answer, it would get none either.
        if is_silent and name == "NAT-PMP":
            continue
        if earlier is None or earlier.protocol == name:  # a renewal keeps its protocol
            try:
                return await map_by_protocol(wanted)
            # After either error, the next protocol is tried. Only a refusal is shown to the owner.
            except (NotOffered, OSError) as error:
                is_silent = isinstance(error, NoAnswer)
                log.debug("%s: %s", name, error)
            except NotMapped as error:
                reason = f"{error} ({name})"
    raise NotMapped(reason)


async def unmap_port(mapping: Mapping) -> None:
    """Delete a mapping. A router that does not answer forgets the mapping after an hour."""
    try:
        await map_port(mapping.port, replace(mapping, lifetime_s=0))
    except NotMapped:
        return


async def _map_by_pcp(wanted: Mapping) -> Mapping:
    """Map a port by PCP (RFC 6887, sections 7 and 11)."""
    nonce = wanted.nonce or secrets.token_bytes(12)
    with trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as router:
        await router.connect((_router(), PORT))
        # The header: version 2, opcode 1 (MAP), a reserved field, the lifetime and this machine's
        # address. Then the mapping: nonce, protocol, both ports and the wanted external address.
        request = (
            struct.pack(">BBHI16s", 2, 1, 0, wanted.lifetime_s, _as_ipv6(router.getsockname()[0]))
            + struct.pack(">12sB3xHH", nonce, TCP, wanted.port, wanted.external_port)
            + _as_ipv6(wanted.external_host)
        )
        # Accept an answer with this nonce, or one of another version, as a NAT-PMP router sends.
        answer = await _ask(router, request, lambda data: data[:1] != b"\x02" or nonce in data)
    # The answer has the same 60 bytes as the request: the version in byte 0, the result code in
    # byte 3, the lifetime from byte 4, and the external port and address from byte 42.
    if len(answer) != 60 or answer[0] != 2:
        raise NotOffered("the answer is not of this protocol")
    if answer[3] != 0:
        raise NotMapped(f"the router refuses (code {answer[3]})")
    (lifetime_s,) = struct.unpack(">I", answer[4:8])
    (external_port,) = struct.unpack(">H", answer[42:44])
    host = ipaddress.IPv6Address(answer[44:60]).ipv4_mapped
    return Mapping("PCP", wanted.port, str(host or ""), external_port, lifetime_s, nonce)


async def _map_by_natpmp(wanted: Mapping) -> Mapping:
    """Map a port by NAT-PMP (RFC 6886, sections 3.2 and 3.3)."""
    with trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as router:
        await router.connect((_router(), PORT))
        # A request begins with the version 0 and an opcode. Its answer has that opcode plus 0x80.
        # Opcode 0 asks for the external address, and opcode 2 maps a TCP port.
        answer = await _ask(router, b"\0\0", lambda data: data[1:2] == b"\x80")
        _check_natpmp(answer, 12)
        host = str(ipaddress.IPv4Address(answer[8:12]))
        # A deletion must name the external port 0.
        external_port = wanted.external_port if wanted.lifetime_s else 0
        # The fields: version, opcode, a reserved one, both ports and the lifetime.
        request = struct.pack(">BBHHHI", 0, 2, 0, wanted.port, external_port, wanted.lifetime_s)
        answer = await _ask(router, request, lambda data: data[1:2] == b"\x82")
        _check_natpmp(answer, 16)
    external_port, lifetime_s = struct.unpack(">HI", answer[10:16])
    return Mapping("NAT-PMP", wanted.port, host, external_port, lifetime_s)


def _check_natpmp(answer: bytes, size: int) -> None:
    """Raise NotMapped unless an answer has the version 0, the result code 0 and `size` bytes."""
    if len(answer) < 4 or answer[0] != 0:
        raise NotOffered("the answer is not of this protocol")
    (code,) = struct.unpack(">H", answer[2:4])
    if code or len(answer) != size:
        raise NotMapped(f"the router refuses (code {code})")


async def _map_by_upnp(wanted: Mapping) -> Mapping:
    """Map a port by UPnP (Internet Gateway Device), in a thread that may take some seconds."""
    try:
        import miniupnpc
    except ImportError:
        raise NotOffered("the package miniupnpc is not installed") from None

    def map_in_thread() -> Mapping:
        if wanted.client is not None:  # a renewal or a deletion, at the router that is known
            try:
                return _forward(wanted.client, wanted)
            except NotMapped:
                if not wanted.lifetime_s:  # a failed deletion is not tried again
                    raise
        # Search for the router. A known one may listen elsewhere after a restart.
        return _forward(_find_upnp_router(miniupnpc.UPnP()), wanted)

    return await trio.to_thread.run_sync(map_in_thread, abandon_on_cancel=True)


def _forward(client: Any, wanted: Mapping) -> Mapping:
    """Forward a port by UPnP, or delete the mapping if the wanted lifetime is 0. Raises
    NotMapped.
    """
    port = wanted.external_port
    try:
        # What the router forwards this port to: host, port, description, whether that is enabled,
        # and the remaining lease in seconds, where 0 means for ever.
        existing = client.getspecificportmapping(port, "TCP") or ("", 0, "", False, 0)
        existing_host, existing_port, *_ = existing
        is_ours = existing_host == client.lanaddr and existing_port == wanted.port
        if not wanted.lifetime_s:
            if is_ours:
                client.deleteportmapping(port, "TCP")
            return wanted
        host = client.externalipaddress()
        # Keep this peer's existing mapping until half of its lease is over.
        if not is_ours or 0 < existing[4] < wanted.lifetime_s / 2:
            port = _add_port(client, wanted)
    except Exception as error:  # miniupnpc raises plain exceptions
        raise NotMapped(f"the router refuses: {error}") from None
    return Mapping("UPnP", wanted.port, host or "", port, LIFETIME_S, client=client)


def _add_port(client: Any, wanted: Mapping) -> int:
    """Add a UPnP mapping, and return its external port. Tries other ports if the wanted one is
    taken, and a permanent lease if the router offers no other. Raises what miniupnpc raises.
    """
    ports = [wanted.external_port, *random.sample(FREE_PORTS, OTHER_PORTS)]
    lifetime_s = wanted.lifetime_s
    # The host and port here, a description, and the remote host that may connect ('' for any).
    destination = (client.lanaddr, wanted.port, NAME, "")
    while True:
        try:
            client.addportmapping(ports[0], "TCP", *destination, lifetime_s)
            return ports[0]
        except Exception as error:
            if str(error) == PERMANENT and lifetime_s:
                lifetime_s = 0
            elif str(error) in CONFLICTS and len(ports) > 1:
                del ports[0]
            else:
                raise


def _find_upnp_router(client: Any) -> Any:
    client.discoverdelay = 1000  # ms
    try:
        client.discover()
        client.selectigd()
    except Exception as error:
        raise NotOffered(str(error)) from None
    return client


async def _ask(router: Any, request: bytes, is_answer: Any) -> bytes:
    """Send a request, and repeat it until a datagram arrives for which `is_answer` is true. Raises
    NoAnswer, OSError.
    """
    for timeout_s in TRIES_S:
        await router.send(request)
        with trio.move_on_after(timeout_s):
            while True:
                data: bytes = await router.recv(1100)  # the largest message of PCP
                if is_answer(data):
                    return data
    raise NoAnswer("no answer")


def _router() -> str:
    if not (router := default_router()):
        raise NotOffered("this machine has no router")
    return router


def _as_ipv6(host: str) -> bytes:
    """Encode an IPv4 address as an IPv4-mapped IPv6 address, as PCP requires."""
    return ipaddress.IPv6Address(f"::ffff:{host}").packed
