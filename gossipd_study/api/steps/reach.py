"""The control API's methods with which a founder says how the other sites reach it.

No check from this machine can show that another site's firewall lets it through. So each answer
also says what was not checked.
"""

from __future__ import annotations

import socket
from dataclasses import dataclass, field
from typing import Annotated

import msgspec
import trio

from daemon.address_watch import NAMED, own_addresses
from daemon.api import relays
from daemon.api.tickets import ticket_addresses
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError
from daemon.identity.relays import relay_addresses
from daemon.node import Node
from gossipd.api.reach import Reachability
from gossipd.messages import Message
from gossipd_study.api.steps.sites import intended_port, listening_at, write_invitations
from gossipd_study.api.steps.status import unused_invitations
from gossipd_study.api.steps.working import working, wrong
from gossipd_study.application import first_steps
from overlay.addresses import NOWHERE, is_loopback, is_private, split_address
from overlay.enrolment.dialling import FAILURES, LIMIT_S, connect
from overlay.enrolment.tickets import read_ticket
from overlay.transport.tls import anonymous_context
from overlay.transport.websocket import Tcp

STORED = "reach"  # in the store: the last Check
FOR_IT = """\
I lead a study with other institutions. It uses the program gossipd on the computer {host}, which \
their computers must be able to reach. Which of these is possible?

1. All sites share a network or VPN. Please allow incoming TCP connections to port {port} of that \
computer.

2. You forward a public address to TCP port {port} of that computer. Please send me its name or IP \
address, and its port.

3. You run a relay on any machine that all sites can reach, such as a small rented server. Then no \
site opens a port, and the relay cannot read what it passes on. Install gossipd there, run
    gossipd relay --advertise wss://HOST:7400
and send me, and nobody else, the code that it prints.

Connections use TLS 1.3 with the study's own certificates, so TLS inspection needs an exception.
The details: "gossipd manual it" and "gossipd manual relays".
"""
FIREWALLS = "Whether firewalls let the other sites through. You know once the first one has joined."
NO_ECHO = (
    "This computer got no answer at that address. Some networks allow it only from outside, so it"
    " may still work. Check the spelling, and ask your IT department to try it."
)


@dataclass(slots=True)
class Check:
    """A choice and its findings, as in Reachability."""

    way: str = ""
    checked: list[str] = field(default_factory=list)
    unchecked: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


@method("steps.reachability", read_only=True)
async def reachability(node: Node, /) -> Reachability:
    """How the other sites reach this one, as steps.reach has last found it."""
    stored = await node.store.in_thread(node.store.get, STORED, "{}")
    check = msgspec.json.decode(stored, type=Check)
    return {
        "way": check.way,
        "address": first_steps(node).state.address,
        "checked": check.checked,
        "unchecked": check.unchecked,
        "warnings": check.warnings,
        "has_relay": bool(relay_addresses(node.overlay.table)),
        "for_it": FOR_IT.format(host=socket.gethostname(), port=intended_port(node)),
    }


@method(
    "steps.reach",
    on_page=True,
    errors=[Code.NETWORK_REFUSED],
    audit=Audit(shows=("way", "address")),
)
async def reach(
    node: Node,
    /,
    way: Annotated[str, "network (all sites share one), address or relay"],
    address: Annotated[str, "the host or host:port, for the way `address`"] = "",
    relay_code: Annotated[str, "as for relay.add; '' to check the present relays"] = "",
) -> Reachability:
    """Choose how the other sites reach this one, and check that as far as possible.

    Unused invitations are replaced if they lack an address that new ones would have."""
    async with working(node, "Checking the connection", "way"):
        if node.registrar is None or not node.credentials.may_enrol:
            raise wrong("way", "Only the founder of a study has to be reached.")
        address = address.strip() if way == "address" else ""
        if way == "relay":
            check = await _use_relay(node, relay_code.strip())
        elif way == "network":
            node = await listening_at(node, "")
            check = _check_network(node)
        elif way == "address":
            if not address:
                raise wrong("address", "Enter the address that your IT department has named.")
            node = await listening_at(node, address)
            check = await _check_address(node)
        else:
            raise wrong("way", "Choose how the other sites reach this computer.")
        first_steps(node).change(address=address)
        await node.store.in_thread(node.store.put, {STORED: msgspec.json.encode(check).decode()})
        replaced = await _replace_invitations(node)
    answer = await reachability(node)
    if replaced:
        answer["warnings"].append(
            f"Send new invitations to {', '.join(replaced)}: the earlier ones no longer work."
        )
    return answer


async def _use_relay(node: Node, relay_code: str) -> Check:
    """Add the relay with this code, if there is one, and check all relays. Raises RpcError."""
    check = Check("relay", unchecked=[FIREWALLS])
    if relay_code:
        try:
            await relays.add(node, relay_code)
        except RpcError as error:
            message = Message.of(error)
            details = {"details": str(message)} if "page" in error.data else {}
            raise RpcError(error.code, message, field="relay_code", **details) from None
    known = await relays.listed(node)
    if not known:
        raise wrong("relay_code", "Paste the code that the relay's operator has sent you.")
    for relay in known:
        if relay["linked"]:
            check.checked.append(f"The relay at {_shown(relay['addresses'])} answers.")
        else:
            check.warnings.append(
                f"The relay at {_shown(relay['addresses'])} does not answer. Tell its operator."
            )
    check.warnings += _limits_of(relay_addresses(node.overlay.table))
    if not node.config.overlay.advertise:
        await node.store.in_thread(node.store.put, {NAMED: ""})
        node.overlay.describe_me(addresses=own_addresses(node))
    return check


def _check_network(node: Node) -> Check:
    check = Check("network", unchecked=["Whether all sites are in this network or VPN.", FIREWALLS])
    if node.overlay.address == NOWHERE:
        check.checked.append("This computer opens no port, and is connected to another one.")
        return check
    addresses = list(node.overlay.members.me.own_addresses)
    check.checked.append(f"gossipd waits for the other sites at {_shown(addresses)}.")
    if all(is_loopback(split_address(address)[0]) for address in addresses):
        check.warnings += _limits_of(addresses)
    return check


async def _check_address(node: Node) -> Check:
    """Dial the address that this node announces first, and see whose key answers."""
    address = node.overlay.members.me.own_addresses[0]
    check = Check("address", unchecked=[FIREWALLS], warnings=_limits_of([address]))
    check.checked.append(f"gossipd waits for the other sites on port {intended_port(node)}.")
    tcp = Tcp(loopback_only=bool(node.config.lie.attack))
    try:
        with trio.fail_after(LIMIT_S):
            server = await connect(tcp, address, anonymous_context(None))
            await trio.aclose_forcefully(server.stream)
            is_own = server.peer_id == node.overlay.my_id
    except FAILURES:
        check.warnings.append(NO_ECHO)
        return check
    if is_own:
        check.checked.append(f"From here, {_shown([address])} leads to this study.")
    else:
        check.warnings.append(
            "Another program or study answers at that address. Ask your IT department for one that"
            f" leads to port {intended_port(node)} of this computer."
        )
    return check


def _limits_of(addresses: list[str]) -> list[str]:
    """Warn of addresses that not every site can use."""
    hosts = [split_address(address)[0] for address in addresses]
    if all(map(is_loopback, hosts)):
        return ["This address works only on this computer. Sites elsewhere need another one."]
    if all(map(is_private, hosts)):
        return ["This address works only inside its own network or VPN."]
    return []


def _shown(addresses: list[str]) -> str:
    return " or ".join(address.removeprefix("wss://") for address in addresses)


async def _replace_invitations(node: Node) -> list[str]:
    """Replace the unused invitations that lack an address, and return their sites."""
    current = {*node.overlay.members.me.own_addresses, *relay_addresses(node.overlay.table)}
    needed = current.intersection(ticket_addresses(node))
    outdated = [
        site
        for site, invitation in (await unused_invitations(node)).items()
        if not needed.issubset(read_ticket(invitation["ticket"]).addresses)
    ]
    posted = node.catalogue.first.posted
    if posted is None:
        return []
    await write_invitations(node, posted.job, outdated)
    return outdated
