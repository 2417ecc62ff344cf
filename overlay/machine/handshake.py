"""Decides in the handshake of a link whether two peers may link, and which network they then share.

The dialling peer sends a `Hello`, and the other peer answers with a `Welcome` or a `Refuse`. The
field `record` has the member entry of the message's sender, its *author*. Peers of different
networks never link. The simulator uses these functions too.
"""

from __future__ import annotations

from overlay.identity.certificates import read_chain
from overlay.identity.ids import is_id, short
from overlay.machine.machine import OverlayMachine
from overlay.machine.versions import speaks, upgrade_advice
from overlay.membership.signatures import Signer
from overlay.membership.table import Membership
from overlay.wire.codec import WireError
from overlay.wire.entries import MemberEntry
from overlay.wire.messages import OLDEST_VERSION, PROTOCOL_VERSION, Hello, Refuse, Welcome
from overlay.wire.revocation import Revocation


def make_hello(
    machine: OverlayMachine, *, instance: bytes, link_id: bytes, adopting: bool, now: float
) -> Hello:
    """Build the dialling peer's first message.

    `adopting` is true if this peer is willing to adopt the other peer's network.
    """
    table = machine.table
    return Hello(
        PROTOCOL_VERSION,
        "" if adopting else machine.network_id,
        table.me,
        instance,
        link_id,
        table.digest,
        # Homeless peers exchange their candidacies to agree on which of them founds a network.
        None if machine.network_id else machine.candidacy(now),
        machine.reach.passes_on,  # whether this peer relays for others
        OLDEST_VERSION,
    )


def make_welcome(machine: OverlayMachine, instance: bytes) -> Welcome:
    """The accepting peer's answer."""
    table = machine.table
    relays = machine.reach.passes_on
    return Welcome(machine.network_id, table.me, instance, table.digest, relays)


def version_refusal(hello: Hello, me: MemberEntry) -> Refuse | None:
    """Return a Refuse if the two peers have no protocol version in common, else None.

    This is checked first, because the other fields may mean something else in another version. The
    reason names both peers, because the users of both read it.
    """
    oldest = hello.oldest or hello.version  # 0 means that the author speaks only one version
    if hello.version >= OLDEST_VERSION and oldest <= PROTOCOL_VERSION:
        return None
    own_name, other_name = (entry.name or short(entry.peer_id) for entry in (me, hello.record))
    reason = (
        f"{speaks(own_name, OLDEST_VERSION, PROTOCOL_VERSION)},"
        f" {speaks(other_name, oldest, hello.version)}:"
        f" {upgrade_advice(own_name, other_name, hello.version)}"
    )
    return Refuse("version", reason)


def refusal(
    hello: Hello, machine: OverlayMachine, *, is_adopting: bool, now: float
) -> Refuse | None:
    """Return the reason why the accepting peer refuses the author of `hello`, or None.

    `is_adopting` is true while this peer is itself dialling a peer whose network it would adopt. If
    the result is None and this peer is homeless, the caller must make it adopt the author's
    network.
    """
    table = machine.table
    author = hello.record.peer_id
    if author == table.my_id:
        return Refuse("self", "this is your own address")
    if (revocation := revocation_of(hello.record, table)) is not None:
        reason = f"this peer was revoked: {revocation.reason or 'no reason was given'}"
        return Refuse("revoked", reason, revocation=revocation)
    # A homeless peer that `follows` is willing to adopt the author's network. An empty
    # `hello.network` means the reverse: the author wants to adopt this peer's.
    network = machine.network_id or (hello.network if machine.follows else "")
    if not network:
        reason = "this peer has no network yet: it is still joining one"
        return Refuse("homeless", reason, machine.candidacy(now))
    if hello.network not in ("", network):
        return Refuse("network", _other_network(network, hello.network))
    if not hello.network and is_adopting and table.my_id < author:
        # Each peer would adopt the other's network: the lower id keeps its own.
        return Refuse("busy", "this peer is joining another itself; try again")
    if not machine.admits(author):  # the link would be one guest too many
        return Refuse("busy", "this peer has as many newcomers as it takes at a time; try again")
    if machine.prefers_own_dial(author, hello.instance, now):  # dials cross, and this peer's wins
        return Refuse("duplicate", "there is a link already")
    return None


def objection(
    welcome: Welcome, machine: OverlayMachine, *, adopting: bool, now: float
) -> Refuse | None:
    """Return the reason why the dialling peer rejects the link after a `welcome`, or None to accept
    it. `adopting` is as in `make_hello`.
    """
    if revocation_of(welcome.record, machine.table) is not None:
        return Refuse("revoked", "the peer that answers there was revoked")
    if not adopting and welcome.network != machine.network_id:
        return Refuse("network", _other_network(welcome.network, machine.network_id))
    # Two crossing dials were both accepted, and the author's wins.
    if machine.yields_own_dial(welcome.record.peer_id, welcome.instance, now):
        return Refuse("duplicate", "there is a link already")
    return None


def is_wrong_member(target: str, answering: str, table: Membership) -> bool:
    """Whether to end a dial of `target`, because a different live member answers at its address.

    A link to a member that is not live in the table is accepted, because this may be its only known
    address.
    """
    # A `target` that is no id is an address, such as a seed, at which any member may answer.
    return is_id(target) and answering != target and table.is_live(answering)


def check_author(entry: MemberEntry, proven: str, signer: Signer) -> Refuse | None:
    """Verify the member entry in a Hello or Welcome. Returns a Refuse if its certificate is not
    valid now.

    `proven` is the id that TLS has authenticated; '' in a network without encryption. Raises
    WireError if the entry belongs to another peer, and Forged if its signature is wrong.
    """
    if proven and entry.peer_id != proven:
        raise WireError(f"{short(proven)} speaks in the name of {short(entry.peer_id)}")
    if signer.knows(entry):  # verifies the signature and the certificate
        return None
    return Refuse(
        "expired", "the certificate is not valid now: compare clocks, or join with a new ticket"
    )


def revocation_of(entry: MemberEntry, table: Membership) -> Revocation | None:
    """Return the revocation that keeps the member with this entry out of the network, or None."""
    revocations = table.revocations
    if not revocations or not entry.chain:
        return revocations.get(entry.peer_id)
    # The revocation of its issuer excludes a member too, unless the table has it already.
    known = table.get(entry.peer_id) is not None
    return revocations.against(read_chain(entry.chain), known=known)


def _other_network(other_network: str, own_network: str) -> str:
    """Explain a refused link between two networks, for the peer in `own_network`."""
    return (
        f"that peer belongs to network {short(other_network)}, this one to {short(own_network)};"
        " to change networks start with another --data-dir"
    )
