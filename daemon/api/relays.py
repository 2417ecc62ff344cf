"""The control API's methods for relays: adding, listing and removing them.

At its start, a relay-only member prints a one-time code, with which an issuer adds it.
"""

from __future__ import annotations

from typing import Annotated

from daemon.api.network import revoke
from daemon.api.peer_names import peer_named
from daemon.api.tickets import PLAIN
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, refused
from daemon.identity.relays import NotAdded, add_relay
from daemon.listening import profile_name
from daemon.node import Node
from gossipd.api.relays import AddedRelay, ListedRelay, RemovedRelay
from gossipd.messages import Message
from overlay.identity.certificates import read_chain
from overlay.links.adoption import read_code
from overlay.transport.websocket import Tcp

LAST = (
    "no other relay is online, and this peer cannot be dialled. Unless a member can, the sites lose"
    " each other. Add another relay, and send each site a new ticket for gossipctl join"
)


# The parameter is a secret, and stays out of the audit log. It is not called `code`, because the
# log records a parameter of that name for `job.approve`.
@method("relay.add", errors=[Code.NETWORK_REFUSED])
async def add(
    node: Node, /, relay_code: Annotated[str, "what `gossipd relay` has printed"]
) -> AddedRelay:
    """Make the machine that has printed this code a member that only relays.

    Only the founder and issuers can. The relay cannot invite, and gets nothing about jobs."""
    if node.signer is None:
        raise refused(PLAIN)
    if not node.credentials.may_enrol or node.is_revoked(node.overlay.my_id):
        raise refused("only the founder and issuers add relays: give the code to one of them")
    try:
        code = read_code(relay_code)
    except ValueError as error:
        raise refused(str(error)) from None
    try:
        await add_relay(
            code,
            node.overlay,
            credentials=node.credentials,
            # A peer that simulates an attack may connect only within this machine.
            tcp=Tcp(loopback_only=bool(node.config.lie.attack)),
            profile=profile_name(node.config, code.addresses),
        )
    except NotAdded as error:
        raise refused(Message.of(error)) from None
    # Store the table of members now, so that the relay is still known after a restart.
    await node.keeper.save(node.overlay.table, node.overlay.network_id)
    return {**_described(node, code.relay), "older": [], "warning": ""}


@method("relay.list", read_only=True)
async def listed(node: Node, /) -> list[ListedRelay]:
    """The network's relays, without those that were removed."""
    relays = sorted(node.overlay.table.relays)
    return [_described(node, peer) for peer in relays if not node.is_revoked(peer)]


@method(
    "relay.remove", errors=[Code.NETWORK_REFUSED, Code.UNKNOWN_PEER], audit=Audit(shows=("peer",))
)
async def remove(
    node: Node, /, peer: Annotated[str, "its id, the beginning of its id, or its name"]
) -> RemovedRelay:
    """Revoke a relay. It then prints a new code."""
    table = node.overlay.table
    names = node.catalogue.member_names(with_relays=True)
    relay = peer_named(names, peer, applies_to=lambda member: member in table.relays)
    if relay not in table.relays:
        raise refused(f"{peer[:64]!r} is no relay; to list them: gossipctl relay")
    revoked = await revoke(node, relay, "the relay was removed")
    is_last = node.overlay.is_hidden and not any(map(table.is_live, table.relays))
    return {"removed": relay, "name": revoked["name"], "warning": LAST if is_last else ""}


def _described(node: Node, peer: str) -> ListedRelay:
    table = node.overlay.table
    entry = table.get(peer)
    assert entry is not None
    return {
        "peer": peer,
        "name": entry.name,
        "state": str(table.state(peer)),
        "addresses": list(entry.own_addresses),
        "linked": peer in node.overlay.all_links,
        "expires_at": read_chain(entry.chain).expires_at,
    }
