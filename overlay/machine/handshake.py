"""The handshake of a control link: who gets a link, and which network both peers belong to then.

The overlay and the simulator both decide by these functions. Two peers greet each other with a
Hello and a Welcome, or a Refuse. A peer without a network takes over that of the peer it links to;
peers of different networks never link.
"""

from __future__ import annotations

from overlay.identity.certificates import read_chain
from overlay.identity.ids import short
from overlay.machine.machine import OverlayMachine
from overlay.machine.versions import speaks
from overlay.membership.signatures import Signer
from overlay.membership.table import Membership
from overlay.wire.codec import WireError
from overlay.wire.messages import OLDEST_VERSION, PROTOCOL_VERSION, Hello, Refuse, Welcome
from overlay.wire.records import Record
from overlay.wire.revocation import Revocation


def make_hello(
    machine: OverlayMachine, *, instance: bytes, link_id: bytes, adopting: bool, now: float
) -> Hello:
    """The dialling peer's first message; `adopting`: it would take over the other's network."""
    table = machine.table
    return Hello(
        PROTOCOL_VERSION,
        "" if adopting else machine.network_id,
        table.me,
        instance,
        link_id,
        table.digest,
        None if machine.network_id else machine.candidacy(now),
        machine.reach.passes_on,
        OLDEST_VERSION,
    )


def make_welcome(machine: OverlayMachine, instance: bytes) -> Welcome:
    """The accepting peer's answer."""
    table, relays = machine.table, machine.reach.passes_on
    return Welcome(machine.network_id, table.me, instance, table.digest, relays)


def version_refusal(hello: Hello, me: Record) -> Refuse | None:
    """A Refuse if both peers have no protocol version in common, which is checked first: what else
    another version says may have another meaning. It names both, because each owner reads it."""
    oldest = hello.oldest or hello.version
    if hello.version >= OLDEST_VERSION and oldest <= PROTOCOL_VERSION:
        return None
    mine, theirs = (record.name or short(record.peer_id) for record in (me, hello.record))
    reason = (
        f"{speaks(mine, OLDEST_VERSION, PROTOCOL_VERSION)},"
        f" {speaks(theirs, oldest, hello.version)}: upgrade gossipd at"
        f" {theirs if hello.version < OLDEST_VERSION else mine}"
    )
    return Refuse("version", reason)


def refusal(
    hello: Hello, machine: OverlayMachine, *, is_adopting: bool, now: float
) -> Refuse | None:
    """Why the author of `hello` gets no link to this peer now, or None.

    `is_adopting`: this peer has dialled a peer whose network it would join. After None, a
    peer without a network takes over that of the author (`OverlayMachine.follows` allowed it).
    """
    table, author = machine.table, hello.record.peer_id
    if author == table.my_id:
        return Refuse("self", "this is your own address")
    if (out := revocation_of(hello.record, table)) is not None:
        reason = f"this peer was revoked: {out.reason or 'no reason was given'}"
        return Refuse("revoked", reason, revocation=out)
    network = machine.network_id or (hello.network if machine.follows else "")
    if not network:
        reason = "this peer has no network yet: it is still joining one"
        return Refuse("homeless", reason, machine.candidacy(now))
    if hello.network not in ("", network):
        return Refuse("network", _other_network(network, hello.network))
    if not hello.network and is_adopting and table.my_id < author:
        # Each would take over the other's network: the lower id keeps its own.
        return Refuse("busy", "this peer is joining another itself; try again")
    if not machine.admits(author):
        return Refuse("busy", "this peer has as many newcomers as it takes at a time; try again")
    if machine.prefers_own_dial(author, hello.instance, now):
        return Refuse("duplicate", "there is a link already")
    return None


def objection(
    welcome: Welcome, machine: OverlayMachine, *, adopting: bool, now: float
) -> Refuse | None:
    """Why the dialling peer wants no link to the author of `welcome`, or None. `adopting`: it takes
    over the author's network then."""
    if revocation_of(welcome.record, machine.table) is not None:
        return Refuse("revoked", "the peer that answers there was revoked")
    if not adopting and welcome.network != machine.network_id:
        return Refuse("network", _other_network(welcome.network, machine.network_id))
    if machine.yields_own_dial(welcome.record.peer_id, welcome.instance, now):
        return Refuse("duplicate", "there is a link already")
    return None


def check_author(record: Record, proven: str, signer: Signer) -> Refuse | None:
    """Check who wrote a greeting. A Refuse if its certificate is not valid now.

    `proven` is the id that the connection proved, '' in a network of plain links. Raises WireError
    for another peer's record, Forged for one that its subject did not sign.
    """
    if proven and record.peer_id != proven:
        raise WireError(f"{short(proven)} speaks in the name of {short(record.peer_id)}")
    if signer.knows(record):
        return None
    return Refuse(
        "expired", "the certificate is not valid now: compare clocks, or join with a new ticket"
    )


def revocation_of(record: Record, table: Membership) -> Revocation | None:
    """The revocation that keeps the subject of a record out of the network, or None."""
    revocations = table.revocations
    if not revocations or not record.chain:
        return revocations.get(record.peer_id)
    known = table.get(record.peer_id) is not None
    return revocations.against(read_chain(record.chain), known=known)


def _other_network(theirs: str, mine: str) -> str:
    """Two peers of different networks, as `mine` hears it."""
    return (
        f"that peer belongs to network {short(theirs)}, this one to {short(mine)}; to change"
        " networks start with another --data-dir"
    )
