"""The commands `gossipctl members` and `gossipctl topology`."""

from __future__ import annotations

import textwrap
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.control import graph_drawing as drawing
from cli.control.command import SHORT, Arguments, Commands, present, shows, text, watchable
from cli.tables import number, pairs, table
from gossipd.client import Target, call
from gossipd.quantities import duration
from learner.job.reasons import about

if TYPE_CHECKING:
    from gossipd.api.network import ListedMember, Tolerance, Topology
    from gossipd.api.node import NodeInfo

EXPIRED = "EXPIRED"
GRAPHS = {"mixing": "partners for mixing", "overlay": "links for membership and failure detection"}
LONGEST_NAME = 16  # characters; a table cuts longer names
WAY_BACK = (
    "An expired member returns with a new ticket from an issuer (gossipctl invite).\n"
    "It then runs gossipd start --join TICKET, or gossipctl join TICKET.\n"
    "The founder needs no ticket: it renews its certificate when it starts."
)
OWN_WAY_BACK = (
    "This peer's certificate has expired, so what it knows of the others is old.\n"
    "Ask an issuer for a ticket (gossipctl invite), then: gossipctl join TICKET"
)


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    listed = commands.add(
        "members", "list all known members", _members,
        "gossipctl members", "gossipctl members --addresses",
    )  # fmt: skip
    listed.add_argument("--addresses", action="store_true", help="show where they can be reached")
    watchable(listed)
    topology = commands.add(
        "topology", "show which peers mix their models, and with what weights", _topology,
        "gossipctl topology", "gossipctl topology --png graph.png",
        "gossipctl topology --dot | dot -Tsvg > graph.svg",
    )  # fmt: skip
    topology.add_argument(
        "--round", type=int, default=0, help="show this round (default: the next)"
    )
    topology.add_argument(
        "--links", action="store_true", help="show the links for membership and failure detection"
    )
    form = topology.add_mutually_exclusive_group()
    form.add_argument("--dot", action="store_true", help="print it as Graphviz text")
    form.add_argument(
        "--png", type=Path, metavar="FILE", help="draw it as a picture (needs matplotlib)"
    )
    watchable(topology)


def _members(target: Target, arguments: Arguments) -> None:
    shows("overlay.members", addresses if arguments.addresses else members)(target, arguments)


def _topology(target: Target, arguments: Arguments) -> None:
    def ask() -> Topology:
        # With '', the daemon gives the mixing graph, or the overlay if no peer trains.
        graph = "overlay" if arguments.links else ""
        return call(target, "overlay.topology", {"graph": graph, "round": arguments.round})

    if arguments.dot and not arguments.json:
        print(text(ask(), drawing.dot, arguments))
    elif arguments.png is not None:
        drawing.png(answer := ask(), arguments.png)
        print(text(answer, lambda _: f"wrote {arguments.png}", arguments, indent=2))
    else:
        present(ask, topology, arguments)


def members(answer: list[ListedMember]) -> str:
    """Format the answer of `gossipctl members`: a table, the versions of gossipd, and notes."""
    rows = [
        (
            member["peer"][:SHORT],
            _name(member),
            "expired" if member.get("expired") else member["state"],
            "yes" if member["neighbour"] else "",
            _trains(member),
            role(member),
            None if member["expires_at"] is None else valid_for(member["expires_at"]),
        )
        for member in answer
    ]
    shown = table(("PEER", "NAME", "STATE", "LINK", "TRAINS", "ROLE", "CERTIFIED"), rows)
    # "left_out" has the reason why a member does not train, which `about` puts into a sentence.
    reasons = [about(m["name"], m["left_out"]) for m in answer if m.get("left_out")]
    if expired := [member for member in answer if member.get("expired")]:
        reasons.append(OWN_WAY_BACK if any(member["self"] for member in expired) else WAY_BACK)
    parts = shown, "\n".join(_versions(answer)), "\n".join(reasons)
    return "\n\n".join(part for part in parts if part)


def _versions(answer: list[ListedMember]) -> list[str]:
    """Return one line for each version of gossipd; none if the daemon does not report versions."""
    # The members' names by version. The key None is for members whose version is not known.
    names: dict[str | None, list[str]] = {}
    for member in answer:
        if "version" in member and member["role"] != "relay":  # a relay announces no version
            names.setdefault(member["version"], []).append(member["name"] or member["peer"][:SHORT])
    return [
        textwrap.fill(
            (f"gossipd {version}: " if version else "version not known: ")
            + ("all members" if len(names) == 1 else ", ".join(members)),
            width=80,
            subsequent_indent="  ",
            break_on_hyphens=False,
        )
        for version, members in names.items()
    ]


def role(member: ListedMember | NodeInfo) -> str | None:
    """Name a member's role. A founder that was a deputy before is shown only as a founder."""
    is_deputy = member.get("deputy") and member["role"] != "founder"
    return f"{member['role']}, deputy" if is_deputy else member["role"]


def addresses(answer: list[ListedMember]) -> str:
    """Format the answer of `gossipctl members --addresses`."""
    rows = [
        (member["peer"][:SHORT], _name(member), " ".join(member["addresses"])) for member in answer
    ]
    return table(("PEER", "NAME", "ADDRESSES"), rows)


def _name(member: ListedMember) -> str:
    name = str(member["name"])
    name = name if len(name) <= LONGEST_NAME else name[: LONGEST_NAME - 1] + "…"
    return name + (" (this peer)" if member["self"] else "")


def _trains(member: ListedMember) -> str:
    """Say whether a member trains. In place of "yes", name its part of the data if it has one."""
    trains = member["trains"]
    return trains if trains != "yes" or member["part"] is None else f"part {member['part']}"


def valid_for(expires_at: float) -> str:
    """Format how long a certificate is still valid; `expires_at` is a Unix time."""
    left_s = expires_at - time.time()
    return duration(left_s) if left_s > 0 else EXPIRED


def topology(answer: Topology) -> str:
    """Format the answer of `gossipctl topology`: the graph's measures, and this peer's partners."""
    names = answer["names"]
    lines = [
        ("graph", GRAPHS[answer["graph"]]),
        ("topology", answer["topology"]),
        ("peers", answer["peers"]),
        ("edges", answer["edges"]),
        ("degree", f"{answer['degree_min']} to {answer['degree_max']}"),
        ("connected", "yes" if answer["connected"] else "NO"),
        ("diameter", answer["diameter"]),
        ("weights", answer["weights_by"]),
        ("spectral gap", number(answer["spectral_gap"])),
    ]
    if answer["graph"] == "mixing" and (robust := answer["robust"]) is not None:
        lines.append(("liars", _tolerance(robust)))
    if answer["period"] > 1:  # the graph changes from round to round
        lines += [
            ("round", f"{answer['round']} (the graphs repeat after {answer['period']})"),
            ("gap of a period", f"{number(answer['period_gap'])} a round"),
        ]
    rows: list[tuple[Any, ...]] = [
        (peer[:SHORT], names.get(peer, ""), number(weight))
        for peer, weight in answer["weights"].items()
    ]
    if answer["self_weight"] is not None:
        rows.append(("", "(this peer)", number(answer["self_weight"])))
    head: tuple[str, ...] = ("MIXES IN", "NAME", "WEIGHT")
    if answer["graph"] == "overlay":  # drop the weights, and this peer's own row
        rows = [(peer, name) for peer, name, _ in rows if peer]
        head = ("LINK TO", "NAME")
    shown = pairs(lines)
    return shown + "\n\n" + table(head, rows) if rows else shown


def _tolerance(robust: Tolerance) -> str:
    if robust["rule"] == "mean":
        return "no protection: all neighbours are trusted (plain average)"
    text = f"the job expects at most {robust['liars']}, this peer tolerates {robust['tolerated']}"
    warning = f" – TOO FEW NEIGHBOURS: {robust['advice']}" if robust["advice"] else ""
    return f"{text} (rule {robust['rule']}){warning}"
