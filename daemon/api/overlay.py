"""The control API's methods that list the overlay's members, describe its graphs, join and leave.

`node.overlay` has the whole network, and `job.local.overlay` is one job's view of it.
"""

from __future__ import annotations

import json
from contextlib import suppress
from importlib.util import find_spec
from typing import Annotated

import trio

from daemon.advice.absent_members import expired_former, has_expired
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, RpcError
from daemon.deputies import deputies
from daemon.identity.joining import needs_ticket, take_ticket
from daemon.job.exchange.mixing_graph import Rows, rows_of
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.node import Node
from gossipd.api.network import (
    GraphFigures,
    JoinedNetwork,
    Leaving,
    ListedMember,
    MemberCertificate,
    Tolerance,
    Topology,
)
from gossipd.launch import module_command
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from gossipd.system.processes import popen_arguments
from learner.job.byzantine.tolerance import advice, tolerated
from learner.job.settings import Robust
from overlay.addresses import split_address
from overlay.enrolment.messages import Denied, IssuerAway, Unreachable
from overlay.enrolment.protocol import enrol
from overlay.enrolment.tickets import Ticket, is_ticket, read_ticket
from overlay.identity.certificates import read_chain
from overlay.identity.ids import short
from overlay.membership.neighbours import MEMBERSHIP_RINGS, Neighbourhood
from overlay.runtime import JoinFailed
from overlay.topology.mixing_matrix import MAX_DENSE
from overlay.transport.websocket import Tcp
from overlay.wire.entries import Member, MemberEntry

NEEDS_TICKET = (
    "an address only connects members of one network. To join another one, a ticket is needed: run"
    " gossipctl invite there, and gossipctl join TICKET here"
)
JOIN_TIMEOUT_S = 10.0
# The time limit for analysing a graph. With 10,000 peers, the slowest topology takes 5 s.
REPORT_TIMEOUT_S = 60.0
# An installation that is only meant for a relay lacks these libraries.
GRAPH_LIBRARIES = ("networkx", "numpy", "scipy")


def _robust(settings: Robust, degree: int) -> Tolerance:
    """Describe the job's robust rule for a peer with `degree` partners."""
    return {
        "rule": settings.rule if settings.active else "mean",
        "liars": settings.liars if settings.active else 0,
        "tolerated": tolerated(degree) if settings.active else 0,
        "advice": advice(settings.liars, degree) if settings.active else "",
    }


def _certificate(entry: MemberEntry) -> MemberCertificate:
    if not entry.chain:
        return {"role": None, "expires_at": None}
    certified = read_chain(entry.chain)
    return {
        "role": "relay" if certified.is_relay else certified.role,
        "expires_at": certified.expires_at,
    }


def _not_joined(message: Message | str, *, outcome: str = "declined", why: str = "") -> RpcError:
    return RpcError(Code.JOIN_FAILED, message, outcome=outcome, why=why)


async def run_graph_report(rounds: list[Rows], at: int, rule: str, me: str) -> GraphFigures:
    """Analyse the graph `rounds[at]` in a child process that ends with this call.

    `rounds` has the graphs of a period's rounds, each as a mapping from a peer to its partners.
    `rule` names the mixing weights, and the result has those that the peer `me` gives its partners.

    Raises OSError if it cannot be started, subprocess.CalledProcessError if it fails.
    """
    command, options = popen_arguments(module_command("daemon.advice.graph_report"))
    done = await trio.run_process(
        command,
        stdin=json.dumps([[dict(rows) for rows in rounds], at, rule, me]).encode(),
        capture_stdout=True,
        **options,
    )
    figures: GraphFigures = json.loads(done.stdout)
    return figures


@method("overlay.members", read_only=True)
async def members(node: Node, job: LocalJob, /) -> list[ListedMember]:
    """Every known member: id, name, state, addresses, whether it is a neighbour.

    A member that has been absent for a day is left out, unless its certificate has expired."""
    table = node.overlay.table
    too_old = node.catalogue.versions.too_old(job.posted, job.local.overlay)
    left_out = job.left_out.members() | too_old  # by member: why it does not train
    deputy_ids = deputies(node)
    versions = node.catalogue.versions.known()
    return [
        _member(
            node,
            job,
            member,
            left_out=left_out.get(member.entry.peer_id, ""),
            has_key=member.entry.peer_id in deputy_ids,
            version=versions.get(member.entry.peer_id),
        )
        for member in (*table.members(), *expired_former(table))
    ]


def _member(
    node: Node, job: LocalJob, member: Member, *, left_out: str, has_key: bool, version: str | None
) -> ListedMember:
    """Build a member's entry in `overlay.members`. `left_out` says why it does not take part in the
    training, or is ''. `has_key` says that it has the network authority's key.
    """
    overlay = node.overlay
    entry = member.entry
    has_known_links = entry.peer_id in overlay.links or entry.peer_id == overlay.my_id
    state = job.local.view.state(entry.peer_id)
    # The member's entry in this job says whether it trains (`learner`), and on which part of a
    # shared data set. There, parts count from 0, and -1 means none.
    job_entry = job.local.overlay.members.get(entry.peer_id) or entry
    certificate = _certificate(entry)
    return {
        "peer": entry.peer_id,
        "name": job.local.sites.name_in(entry),
        "site": job.local.sites.of(entry.peer_id) or None,
        "state": str(member.state),
        "expired": has_expired(overlay.table, member),
        "version": version,
        "addresses": list(entry.addresses),
        "incarnation": entry.incarnation,
        "learner": job_entry.learner,
        "part": job_entry.part + 1 if job_entry.part >= 0 else None,
        "self": entry.peer_id == overlay.my_id,
        "neighbour": entry.peer_id in overlay.all_links,
        "links": sorted(overlay.graph.links(entry.peer_id)) if has_known_links else None,
        **certificate,
        "deputy": has_key and certificate["role"] != "founder",
        "train": state.state if state is not None else None,
        "trains": "no" if left_out or not job_entry.learner else _trains(job, member),
        "left_out": left_out,
        "accuracy": _accuracy(job, entry.peer_id),
    }


def _trains(job: LocalJob, member: Member) -> str:
    """Return 'yes', 'no', or another state of the member's training, such as 'paused'."""
    peer = member.entry.peer_id
    if not member.is_live or job.posted is None:
        return "no"
    if peer == job.local.overlay.my_id:
        state: str = job.local.progress.state
    elif (reported := job.local.view.state(peer)) is not None:
        # Take the state as it was reported. `reported.life` would show a stalled member as stopped.
        state = reported.state
    else:  # only neighbours report their states, so assume that the member trains
        state = State.TRAINING
    if state == State.TRAINING:
        return "yes"
    return "no" if state in (State.FAILED, State.OFF, State.IDLE) else state


def _accuracy(job: LocalJob, peer: str) -> float | None:
    local = job.local
    if peer == local.overlay.my_id:
        return local.progress.results.metrics.get("accuracy_after")
    return local.view.shared(peer)["accuracy"]


@method("overlay.topology", read_only=True, errors=[Code.BAD_GRAPH])
async def topology(
    node: Node,
    job: LocalJob,
    /,
    graph: Annotated[
        str, "mixing, or overlay for the links of membership; '' for mixing if a peer trains"
    ] = "",
    round: Annotated[int, "the round of the graph; 0 for the current one"] = 0,
) -> Topology:
    """The mixing graph as this peer computes it, with its weights and spectral properties."""
    job_graph = job.local.overlay.graph
    overlay_graph = node.overlay.graph
    which = graph or ("mixing" if job_graph.learners() else "overlay")
    if which not in ("mixing", "overlay"):
        message = f"{graph!r} is not a graph: use mixing or overlay"
        raise RpcError(Code.BAD_GRAPH, message)
    if not 0 <= round < 2**53:
        raise RpcError(Code.BAD_GRAPH, f"{round} is not a round: they start at 1")
    round_number = round or job.local.progress.position.round + 1
    posted = job.posted
    weights_rule = posted.job.gossip.mixing if posted is not None else "metropolis"
    # A round's *phase* is its index within the period. For a small network, build the graphs of all
    # phases, from which the report computes the spectral gap of the whole period. For a large one,
    # build only the wanted graph.
    period = job_graph.topology.period if which == "mixing" else 1
    wanted_phase = (round_number - 1) % period
    phases = range(period) if len(overlay_graph.members()) <= MAX_DENSE else (wanted_phase,)
    graphs = [
        rows_of(job_graph, phase + 1) if which == "mixing" else _links(overlay_graph)
        for phase in phases
    ]
    figures = await _report(node, graphs, phases.index(wanted_phase), weights_rule, job_graph.me)
    # `weights` has this peer's partners. The robust rule sees only those that are not blocked.
    unblocked = sum(not job.local.trust.blocks(peer) for peer in figures["weights"])
    table = node.overlay.table
    choice = job_graph.choice  # the job's topology: its name and its degree
    names = {p: job.local.sites.name_in(entry) for p in graphs[0] if (entry := table.get(p))}
    return {
        "peer": job_graph.me,
        "graph": which,
        # The overlay links each member to its two neighbours on each of several hash rings.
        "topology": choice.name if which == "mixing" else "expander",
        "degree": choice.degree if which == "mixing" else 2 * MEMBERSHIP_RINGS,
        "round": round_number,
        **figures,
        "period": period,
        "robust": _robust(posted.job.robust, unblocked) if posted else None,
        "neighbours": sorted(figures["weights"]),
        "links": sorted(overlay_graph.wanted),
        "names": names,
    }


def _links(graph: Neighbourhood) -> Rows:
    """Return the graph of the links that the membership protocol uses, for all live members."""
    return {peer: dict.fromkeys(sorted(graph.observers(peer))) for peer in graph.members()}


async def _report(node: Node, rounds: list[Rows], at: int, rule: str, me: str) -> GraphFigures:
    """Raises RpcError if a library is missing, or the report takes too long."""
    if missing := " ".join(name for name in GRAPH_LIBRARIES if find_spec(name) is None):
        message = f"this daemon lacks libraries for graphs; install them: pip install {missing}"
        raise RpcError(Code.BAD_GRAPH, message)
    with trio.move_on_after(REPORT_TIMEOUT_S):
        async with node.graph_lock:
            return await run_graph_report(rounds, at, rule, me)
    message = f"the graph of {len(rounds[0])} peers took more than {REPORT_TIMEOUT_S:g} s"
    raise RpcError(Code.BAD_GRAPH, message)


@method(
    "overlay.join", errors=[Code.BAD_ADDRESS, Code.JOIN_FAILED], audit=Audit(shows=("address",))
)
async def join(
    node: Node, /, address: Annotated[str, "a ticket, or a member's wss://host:port"]
) -> JoinedNetwork:
    """Join a network with a ticket, or connect to a member.

    With a ticket, all links restart. If a job has a roster, a member takes the ticket's site."""
    if is_ticket(address):
        return await _join_by_ticket(node, address)
    return await _connect(node, address, has_ticket=False)


async def _connect(node: Node, address: str, *, has_ticket: bool) -> JoinedNetwork:
    """Connect to a member of this peer's own network at `address`. `has_ticket` says that the
    address is from a ticket, so that an error need not advise to get one. Raises RpcError."""
    _check_not_revoked(node)
    try:
        split_address(address)
    except ValueError as error:
        raise RpcError(Code.BAD_ADDRESS, str(error)) from None
    try:
        with trio.fail_after(JOIN_TIMEOUT_S):
            peer = await node.overlay.join(address)
    except JoinFailed as error:
        reason = f"{error}; is a gossipd running there?" if error.kind == "refused" else str(error)
        if node.signer is not None and error.kind == "unreachable" and not has_ticket:
            reason = f"{NEEDS_TICKET}. The connection to {address} has failed: {reason}"
        raise RpcError(Code.JOIN_FAILED, reason, outcome=error.kind) from None
    except trio.TooSlowError:
        message = f"no answer from {address} within {JOIN_TIMEOUT_S:.0f} s"
        raise RpcError(Code.JOIN_FAILED, message, outcome="unreachable") from None
    return {"peer": peer, "network": node.overlay.network_id}


async def _join_at_any(node: Node, addresses: tuple[str, ...]) -> JoinedNetwork:
    for address in addresses[:-1]:
        with suppress(RpcError):
            return await _connect(node, address, has_ticket=True)
    return await _connect(node, addresses[-1], has_ticket=True)


def _check_not_revoked(node: Node) -> None:
    if node.is_revoked(node.overlay.my_id):
        raise _not_joined(
            Message(
                "this peer was revoked: ask the founder for a new ticket, then: gossipctl join"
                " TICKET",
                page="this site was excluded: ask the founder for a new invitation",
            ),
            why="revoked",
        )


async def _join_by_ticket(node: Node, text: str) -> JoinedNetwork:
    """Join the network of a ticket. If this peer needs a new certificate for that, it redeems the
    ticket, and the node restarts. Raises RpcError.
    """
    try:
        ticket = read_ticket(text)
    except ValueError as error:
        raise RpcError(Code.BAD_ADDRESS, str(error)) from None
    is_same_network = ticket.network == node.credentials.network
    is_revoked = node.is_revoked(node.overlay.my_id)
    # A member with a valid certificate needs only the ticket's addresses. But if a job has a
    # roster, the ticket may also certify this member for a site.
    if is_same_network and not needs_ticket(node.credentials, is_revoked=is_revoked):
        if node.site_tickets.listed():  # the sites on the jobs' rosters
            return await _join_as_site(node, ticket)
        return await _join_at_any(node, ticket.addresses)
    if node.signer is None:
        raise _not_joined(
            Message(
                "this daemon has plain links (--insecure)",
                Remedy("start another without", page=f"{ASK_OPERATOR} to change that"),
                page="gossipd was started without encryption",
            )
        )
    if not is_same_network and not node.catalogue.may_change_network():
        raise _not_joined(
            Message(
                f"this daemon belongs to network {short(node.credentials.network)} already",
                Remedy("start another with another --data-dir", page=""),
                page="this site is in a study already, and cannot join another",
            )
        )
    try:
        await take_ticket(ticket, node.store, node.credentials, _tcp(node), is_revoked=is_revoked)
    except Denied as error:
        raise _not_joined(f"the ticket is refused: {error}", why=error.kind) from None
    except IssuerAway as error:
        message = Message(str(error), "ask the ticket's maker to start gossipd")
        raise _not_joined(message, outcome="unreachable", why="away") from None
    except Unreachable as error:
        raise _not_joined(str(error), outcome="unreachable") from None
    node.restart()
    successor = await node.successor()
    return {"peer": await successor.first_neighbour(), "network": ticket.network}


def _tcp(node: Node) -> Tcp:
    """Return the transport for redeeming a ticket. A peer that simulates an attack (`lie.attack`)
    may connect only within this machine.
    """
    return Tcp(loopback_only=bool(node.config.lie.attack))


async def _join_as_site(node: Node, ticket: Ticket) -> JoinedNetwork:
    """Redeem a ticket for the network that this peer is in already, because it may certify this
    peer for a site of a study.

    The ticket may be refused, for example because this peer has used it to join. Then it only gives
    the addresses to connect to.
    """
    credentials = node.credentials
    warning = "the ticket is for no site"
    try:
        async with node.certificate_lock:
            enrolled = await enrol(_tcp(node), ticket, credentials.key)
            if read_chain(enrolled.chain).site not in ("", credentials.site):
                credentials.renew(enrolled.chain)
                node.use_certificate()
                node.report("site.certified", {"site": credentials.site})
                peer = next(iter(node.overlay.links), None)
                return {"peer": peer, "network": ticket.network, "site": credentials.site}
    except (Denied, Unreachable) as error:
        warning = f"the ticket gives this peer no site: {error}"
    except OSError as error:
        raise _not_joined(f"the certificate cannot be stored: {error}") from None
    # The ticket has given no new site.
    answer = await _join_at_any(node, ticket.addresses)
    if credentials.site in node.site_tickets.listed():
        return answer | {"site": credentials.site}
    remedy = "for a site of the roster, ask the founder for: gossipctl invite --site NAME"
    return answer | {"warning": f"{warning}; {remedy}"}


@method("overlay.leave", on_page=True, audit=Audit(is_always_possible=True))
async def leave(node: Node, /) -> Leaving:
    """Leave the network and end the daemon (the same as node.stop)."""
    node.stop()
    return {"leaving": True}
