"""The doctor's checks of this peer's identity, its membership and its connections.

The overlay's `links` go to this peer's neighbours. `all_links` also has its links to relays, so it
is empty only if this peer has no connection at all. An *outbound only* peer dials others, and
listens on no port.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

from daemon.advice.failed_dials import examine_dials
from daemon.advice.finding import SEE_OPERATIONS, Finding
from daemon.advice.identity_watch import other_daemon
from daemon.identity.joining import NEW_TICKET
from daemon.node import Node
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from overlay.addresses import NOWHERE, is_loopback, split_address
from overlay.transport import proxy
from overlay.transport.congestion import RESTART_SETTING, cold_round_trip_s

CERTIFICATE_S = 2 * 86400.0  # a certificate with less time left than this is a problem
FAR_S = 0.01  # from this round-trip time on, TCP's slow start is worth a note


def examine_connections(node: Node) -> Iterator[Finding]:
    """Check what can keep this peer and the others from reaching each other."""
    for conflict in node.overlay.version_conflicts():
        yield Finding("versions", "problem", Message(conflict.found, conflict.remedy))
    yield from examine_dials(node)
    if node.signer is not None:  # None with plain links, which stay on this machine
        yield reach(node)
        yield from _check_relays(node)
        yield _check_router(node)
        yield certificate(node)
    yield _check_port(node)
    if (failure := proxy.last_failure()) and not node.overlay.all_links:
        remedy = failure.remedy or "check HTTPS_PROXY and NO_PROXY"
        yield Finding("proxy", "problem", Message(failure.cause, remedy))
    yield from _slow_starts(node)


def exclusion(node: Node) -> Finding | None:
    """Report that this peer was revoked."""
    revocation = node.overlay.members.revocations.get(node.overlay.my_id)
    if revocation is None:
        return None
    reason = f": {revocation.reason}" if revocation.reason else ""
    message = Message(
        f"this peer was excluded from the network{reason}",
        Remedy(
            "ask the founder for a new ticket, then: gossipctl join TICKET",
            page="ask the founder for a new invitation",
        ),
        page=f"this site was excluded from the network{reason}",
    )
    return Finding("network", "problem", message)


def duplicate(node: Node) -> Finding | None:
    """Report another daemon that runs with a copy of this peer's data directory."""
    message = other_daemon(node)
    return Finding("identity", "problem", message) if message else None


def reach(node: Node) -> Finding:
    """Report whether and how the other members can reach this peer."""
    overlay = node.overlay
    me = overlay.members.me
    if node.config.overlay.outbound_only and not overlay.all_links:
        return Finding(
            "reach", "note", Message("this peer is outbound only, and has reached no member")
        )
    if overlay.table.live_count == 1:
        return Finding(
            "reach", "note", Message(f"nobody else is there to dial {', '.join(me.own_addresses)}")
        )
    if overlay.is_hidden is None:  # not known yet
        return Finding(
            "reach", "note", Message("the other members have not tried to dial this peer yet")
        )
    if not overlay.is_hidden:
        return Finding("reach", "ok", Message("other members can dial this peer"))
    # This peer is hidden. That is fine if other members (`me.relays`) pass on connections to it.
    names = [entry.name for relay in me.relays if (entry := overlay.table.get(relay)) is not None]
    if names:
        text = f"other members cannot dial this peer; they reach it through {' and '.join(names)}"
        return Finding("reach", "ok", Message(text))
    return Finding(
        "reach",
        "problem",
        Message(
            "other members cannot dial this peer, and no member passes on connections to it",
            "let others reach one member: forward its port, or start it elsewhere",
            SEE_OPERATIONS,
        ),
    )


def lost_relays(node: Node) -> Message | None:
    """Explain why all others seem to be absent, if this peer depends on relays and has no link."""
    overlay = node.overlay
    # NOWHERE is the address of a peer that listens on no port.
    needs_relay = overlay.address == NOWHERE or overlay.is_hidden
    if overlay.all_links or not overlay.table.relays or not needs_relay:
        return None
    if all(map(node.is_revoked, overlay.table.relays)):
        remedy = Remedy(
            "The founder adds another, and sends each site a ticket: gossipd manual relays.",
            page=f"To use another, {ASK_OPERATOR}.",
        )
        return Message("The last relay was removed.", remedy)
    return Message(
        "The relay cannot be reached.",
        "gossipd keeps trying. Check this computer's connection, and ask whether the relay runs."
        " The other sites may be running; this site cannot see them.",
        Remedy("If the relay was replaced: gossipctl join NEW_TICKET.", page=""),
    )


def membership(node: Node) -> Finding:
    """Report how many other members there are, and whether this peer has the links that it
    needs."""
    overlay = node.overlay
    if not overlay.network_id:
        return Finding(
            "members",
            "problem",
            Message(
                "this peer has not joined its network yet", Remedy("see: gossipctl status", page="")
            ),
        )
    if overlay.table.has_expired(overlay.table.me):
        message = Message("no member links to this peer, because its certificate has expired")
        return Finding("members", "note", message)
    if lost := lost_relays(node):
        return Finding("members", "problem", lost)
    other_count = len(overlay.members.live()) - 1
    # `graph.wanted` are the members to which this peer should have a link.
    missing = overlay.graph.wanted - overlay.links.keys()
    if not other_count and any(overlay.table.absent()):
        return Finding("members", "note", Message("this peer is alone: all others are away"))
    if not other_count:
        return Finding(
            "members",
            "note",
            Message(
                "this peer is alone",
                Remedy("invite others (gossipctl invite), or wait", page="invite others, or wait"),
            ),
        )
    if missing:
        text = f"{other_count} other members; links to {len(missing)} of them are missing"
        if missing <= {conflict.peer for conflict in overlay.version_conflicts()}:
            return Finding("members", "note", Message(text, "the finding “versions” has the cause"))
        hint = "" if overlay.all_links else "behind a proxy, set HTTPS_PROXY at every start"
        return Finding("members", "problem", Message(text, "wait a minute", hint, SEE_OPERATIONS))
    return Finding(
        "members", "ok", Message(f"{other_count} other members, {len(overlay.links)} links")
    )


def _check_relays(node: Node) -> Iterator[Finding]:
    """Name the relays that cannot be reached, so that the owner can act before the last relay fails
    too.
    """
    table = node.overlay.table
    absent = [p for p in sorted(table.relays) if not table.is_live(p) and not node.is_revoked(p)]
    if member_entries := [entry for entry in map(table.get, absent) if entry]:
        # Show ids too, because a relay that was set up again may have the same name.
        names = node.catalogue.member_names(with_relays=True)
        name_by_id = {names.shortest_id(entry.peer_id): entry.name for entry in member_entries}
        listed = ", ".join(f"{name} ({peer})" for peer, name in name_by_id.items())
        failures = node.overlay.dial_failures()
        # Other causes than a machine that is off have their own finding.
        if all(failures[peer].may_be_off for peer in absent if peer in failures):
            message = Message(f"no answer from {listed}", "ask its operator to start it")
        else:
            message = Message(f"no link to {listed}", "the finding “dial” gives the cause")
        has_another = any(map(table.is_live, table.relays))
        if has_another and node.credentials.may_enrol:  # only an issuer can remove a relay
            commands = "; ".join(f"gossipctl relay remove {peer}" for peer in name_by_id)
            message = message.with_remedies(Remedy(f"or: {commands}", page=""))
        yield Finding("relays", "note" if has_another else "problem", message)


def _check_router(node: Node) -> Finding:
    router = node.router
    port = split_address(node.overlay.address)[1]
    if not port:
        return Finding("router", "ok", Message("is not asked (overlay.outbound_only)"))
    if router.addresses:
        assert router.mapping is not None
        text = f"forwards {router.addresses[0]} to this peer ({router.mapping.protocol})"
        return Finding("router", "ok", Message(text))
    if not node.overlay.is_hidden:
        return Finding("router", "ok", Message("not needed for the present members"))
    reason = router.problem or "was not asked yet"
    if node.config.overlay.advertise:
        reason = "is not asked, because overlay.advertise is set"
    elif not node.config.overlay.map_port:
        reason = "is not asked (overlay.map_port)"
    remedy = f"not necessary; links are faster if it forwards TCP port {port} to this machine"
    return Finding("router", "note", Message(f"forwards no port: {reason}", remedy))


def _check_port(node: Node) -> Finding:
    host, port = split_address(node.overlay.address)
    if not port:
        return Finding("port", "ok", Message("none: this peer is outbound only"))
    if is_loopback(host):
        remedy = Remedy("gossipctl invite --remote lets peers on other machines reach it", page="")
        return Finding(
            "port", "note", Message(f"only this machine can reach TCP port {port}", remedy)
        )
    return Finding("port", "ok", Message(f"TCP {port}; a firewall of this machine must let it in"))


def _slow_starts(node: Node) -> Iterator[Finding]:
    """Report links to distant peers on which TCP falls back to slow start in the pause between two
    training rounds.
    """
    links = node.overlay.links.values()
    # `cold_round_trip_s` is a link's round-trip time if TCP falls back on it, and otherwise 0. With
    # the congestion control BBR, it does not fall back.
    slow_start_count = sum(cold_round_trip_s(link.socket.stream) >= FAR_S for link in links)
    if not slow_start_count:
        return
    why = "the system refuses BBR" if node.config.overlay.bbr else "overlay.bbr is false"
    text = f"TCP starts slowly in every round on {slow_start_count} of {len(links)} links: {why}"
    remedy = (
        f"sudo sysctl -w {RESTART_SETTING}=0, and keep that in /etc/sysctl.d; in a container:"
        f" docker run --sysctl {RESTART_SETTING}=0"
    )
    yield Finding("speed", "note", Message(text, remedy))


def certificate(node: Node) -> Finding:
    """Report for how long this peer's certificate is still valid."""
    assert node.signer is not None
    left_s = node.signer.certified.expires_at - time.time()
    days = f"valid for {left_s / 86400:.0f} days"
    if left_s > CERTIFICATE_S:
        return Finding("certificate", "ok", Message(days))
    if left_s > 0:
        remedy = "it is renewed as soon as an issuer is online: ask the founder to start gossipd"
        return Finding("certificate", "problem", Message(days, remedy))
    new_ticket = Remedy(NEW_TICKET, page="ask the founder for a new invitation")
    return Finding("certificate", "problem", Message("expired", new_ticket))
