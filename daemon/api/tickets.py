"""The control API's methods for tickets: making, listing and cancelling them."""

from __future__ import annotations

from typing import Annotated

from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, refused
from daemon.identity.invitations import InvitationRefused, Registrar
from daemon.identity.relays import relay_addresses
from daemon.node import Node
from gossipd.api.network import CancelledTicket, IssuedTicket, ListedTicket, NewTicket
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from learner.job.sections.study import site_name
from overlay.addresses import MAX_ADDRESSES, NOWHERE, is_loopback, is_private, split_address
from overlay.identity.certificates import Role

PLAIN = "this network has plain links (--insecure), which anybody on this machine can join"
LOCAL_TICKET = Message(
    "only peers on this machine can use this ticket, because this daemon listens for them only",
    Remedy(
        "for another machine: gossipctl invite --remote",
        page="For a site elsewhere, press “How sites reach you”, and choose another way.",
    ),
    page="This invitation works only on this computer.",
)
NO_RELAY_ONLINE = Message(
    "no relay is online, so others may be unable to use this ticket yet",
    Remedy("start one of them: gossipctl relay lists them", page="Ask its operator to start it."),
    page="The study's relay is not online, so this invitation may not work yet.",
)
HERE_ONLY = (
    "this daemon was told to listen on {listen} (--listen, or overlay.listen in {file}),"
    " which other machines cannot reach: start it with --listen '*:{port}'"
)
# A ticket also has the addresses of up to this many other members, because this peer's address may
# change.
OTHERS = 3
# The default of `ttl_s`. Earlier releases have published it, so it cannot be changed to None.
TTL_S = 3600.0
# The default for a site's ticket. Institutions may take days to read their mail.
SITE_TTL_S = 14 * 86400.0


@method(
    "network.invite",
    on_page=True,
    errors=[Code.NETWORK_REFUSED],
    audit=Audit(shows=("ttl_s", "uses", "role", "remote", "site")),
)
async def invite(
    node: Node,
    /,
    ttl_s: Annotated[float, "seconds until it expires; two weeks by default with `site`"] = TTL_S,
    uses: Annotated[int, "how many peers can use it"] = 1,
    role: Annotated[str, "what they become: member or issuer"] = "member",
    remote: Annotated[
        bool, "for other machines: a daemon on 127.0.0.1 first starts over and listens for them"
    ] = False,
    site: Annotated[
        str | None, "certify its one user for this institution, in place of the former member"
    ] = None,
) -> IssuedTicket:
    """Make a ticket with which peers can join. Only the founder and issuers can.

    In a network with relays, the ticket names these, and `remote` opens no port."""
    answer, warnings = await make_ticket(
        node, ttl_s=ttl_s, uses=uses, role=role, remote=remote, site=site
    )
    return {**answer, "warning": "\n".join(map(str, warnings))}


async def make_ticket(
    node: Node,
    *,
    site: str | None,
    ttl_s: float = TTL_S,
    uses: int = 1,
    role: str = "member",
    remote: bool = False,
) -> tuple[NewTicket, list[Message]]:
    """Make a ticket as `invite` describes. Returns it and its warnings. Raises RpcError."""
    # Check the arguments before the node may be restarted.
    if site is not None and node.registrar is None:
        raise refused(f"{PLAIN}; here a peer stands for a site by its name: gossipd start --name")
    registrar = _registrar(node)
    site_warnings = []
    # A client may give 3600 on purpose. That float equals TTL_S but is another object, so `is`
    # holds only if the client has given no `ttl_s`.
    if site is not None and ttl_s is TTL_S:
        ttl_s = SITE_TTL_S
    checked_role: Role = "issuer" if role == "issuer" else "member"
    if role not in ("member", "issuer"):
        raise refused(f"{role[:40]!r} is no role: member or issuer")
    if site is not None:
        site = site_name(site)
        if uses != 1:
            raise refused("a site has one member, so its ticket has one use: leave --uses out")
        try:
            registrar.check(ttl_s, uses, role)
            site_warnings.append(node.site_tickets.check(site))
        except InvitationRefused as error:
            raise refused(Message.of(error)) from None
    # Without relays, the newcomer must dial a member, so this peer needs a port. Opening one
    # restarts the node, and the new node has its own registrar.
    if not relay_addresses(node.overlay.table):
        node = await _with_open_port(node, remote=remote)
        registrar = _registrar(node)
    addresses, warning = await _addresses_and_warning(node)
    try:
        text, ticket = await registrar.invite(
            addresses, ttl_s=ttl_s, uses=uses, role=checked_role, site=site or ""
        )
    except InvitationRefused as error:
        raise refused(Message.of(error)) from None
    answer: NewTicket = {
        "ticket": text,
        "network": ticket.network,
        "addresses": list(ticket.addresses),
        "expires_at": ticket.expires_at,
        "uses": uses,
        "role": checked_role,
        "site": site,
    }
    return answer, [message for message in (*site_warnings, warning) if message]


@method("network.tickets", read_only=True, errors=[Code.NETWORK_REFUSED])
async def tickets(node: Node, /) -> list[ListedTicket]:
    """The tickets made here that can still be used."""
    registrar = _registrar(node)
    invitations = await registrar.tickets()
    return [
        {
            "id": invitation.hash,
            "role": invitation.role,
            "site": registrar.site_of(invitation) or None,
            "uses": invitation.uses,
            "used": [{"peer": p, "name": node.catalogue.name_of(p)} for p in used],
            "expires_at": invitation.expires_at,
        }
        for invitation, used in invitations
    ]


@method("network.cancel", errors=[Code.NETWORK_REFUSED])
async def cancel(
    node: Node, /, ticket: Annotated[str, "its text, or the beginning of its id"]
) -> CancelledTicket:
    """Cancel a ticket, so that it can no longer be used."""
    try:
        cancelled = await _registrar(node).cancel(ticket)
    except InvitationRefused as error:
        raise refused(Message.of(error)) from None
    return {"cancelled": cancelled}


def _registrar(node: Node) -> Registrar:
    """Return the part of the node that makes and keeps tickets. Raises RpcError in a network
    without certificates."""
    if node.registrar is None:
        raise refused(PLAIN)
    return node.registrar


async def _with_open_port(node: Node, *, remote: bool) -> Node:
    """Open a port for a newcomer if necessary, and return the node that runs afterwards. `remote`
    says that the newcomer is on another machine. Raises RpcError.
    """
    address = node.overlay.address
    # A peer that does not listen is either outbound only and stays so, or was started by
    # `gossipd open` and begins to listen now.
    if address == NOWHERE:
        if node.config.overlay.outbound_only:
            return node
        await node.listen_for_others("*" if remote else "127.0.0.1")
        return await node.successor()
    if remote and is_loopback(split_address(address)[0]):
        return await _listen_for_others(node)
    return node


async def _listen_for_others(node: Node) -> Node:
    """Restart the node with a port on all interfaces, and return the new node. Raises RpcError if
    the owner has set another address."""
    if listen := node.config.overlay.listen:
        port = split_address(node.overlay.address)[1]
        raise refused(HERE_ONLY.format(listen=listen, port=port, file=node.config.file))
    await node.listen_for_others()
    return await node.successor()


async def _addresses_and_warning(node: Node) -> tuple[tuple[str, ...], Message]:
    """Return the addresses for a ticket, and a warning if not everybody can reach them. If they are
    all private, first ask the router to forward a port. Raises RpcError if there is no address.
    """
    if not (addresses := ticket_addresses(node)):
        raise refused(
            Message(
                "this peer is outbound only, and has no link to a member that others can reach",
                Remedy(
                    "one member has to listen: start it with --no-outbound-only, or add a relay"
                    " (gossipd manual relays)",
                    page=f"{ASK_OPERATOR} to open a port or to add a relay",
                ),
            )
        )
    table = node.overlay.table
    if relay_addresses(table):
        is_relay_online = any(map(table.is_live, table.relays))
        return addresses, NO_MESSAGE if is_relay_online else NO_RELAY_ONLINE
    # This peer does not listen, so the ticket has only other members' addresses.
    if node.overlay.address == NOWHERE:
        return addresses, NO_MESSAGE
    # If even the most public address is loopback or private, all are.
    is_loopback_only, is_private_only = min(map(_public_first, addresses))
    if is_loopback_only:
        return addresses, LOCAL_TICKET
    if is_private_only and not node.config.overlay.advertise:
        await node.router.ask()
        addresses = ticket_addresses(node)
        _, is_private_only = min(map(_public_first, addresses))
        if is_private_only:
            port = split_address(node.overlay.address)[1]
            return addresses, _local_network_warning(port)
    return addresses, NO_MESSAGE


def _local_network_warning(port: int) -> Message:
    return Message(
        "only peers in your local network can use this ticket, because no router forwards a port to"
        f" this daemon: forward TCP port {port} to this machine, and start it with --advertise"
        f" wss://YOUR-ADDRESS:{port}",
        Remedy(
            "or add a relay that others can reach (gossipd manual relays)",
            page="For other sites, press “How sites reach you”, and choose another way.",
        ),
        page="This invitation works only inside your own network or VPN.",
    )


def ticket_addresses(node: Node) -> tuple[str, ...]:
    """Return the addresses for a ticket: those of relays, of this peer, and of some neighbours."""
    own = sorted(node.overlay.members.me.own_addresses, key=_public_first)
    relays = sorted(relay_addresses(node.overlay.table), key=_public_first)
    # Cut the relays' addresses, so that at least one of this peer's fits in.
    addresses = (*relays[: MAX_ADDRESSES - 1], *own, *_others(node))
    return tuple(address for address in addresses if address != NOWHERE)[:MAX_ADDRESSES]


def _others(node: Node) -> list[str]:
    """Return the best address of each of a few neighbours that can be dialled. A newcomer can show
    its ticket to such a neighbour, which forwards the request to an issuer.
    """
    overlay = node.overlay
    entries = [overlay.members.get(peer) for peer in sorted(overlay.links)]
    # A neighbour that names `relays` can be reached only through them.
    best = [min(entry.own_addresses, key=_public_first)
            for entry in entries
            if entry is not None and entry.own_addresses and not entry.relays]  # fmt: skip
    return sorted(best, key=_public_first)[:OTHERS]


def _public_first(address: str) -> tuple[bool, bool]:
    """Return a sort key: public addresses first, then private ones, then loopback."""
    host = split_address(address)[0]
    return is_loopback(host), is_private(host)
