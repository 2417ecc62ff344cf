"""The commands `gossipctl status` and `gossipctl doctor`, which describe the daemon as a whole.

Most functions here format one line of the status; a line whose value is None is left out.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from cli.control import training
from cli.control.command import SHORT, Arguments, Commands, present, shows, watchable
from cli.control.members import EXPIRED, role, valid_for
from cli.control.privacy import secure_sums
from cli.tables import pairs, size, table
from cli.terminal import painted
from gossipd.bases.pin import megabytes
from gossipd.client import Target, call
from gossipd.quantities import duration

if TYPE_CHECKING:
    from gossipd.api.approval import SecureSums
    from gossipd.api.node import (
        BaseArrival,
        Connection,
        Diagnosis,
        DoctorFinding,
        NodeStatus,
        RelayedTraffic,
        StatusHeadline,
    )
    from gossipd.api.training import TrainProgress

PLAIN = "  (PLAIN: neither encrypted nor authenticated)"
SIGNS = {"ok": "ok", "note": "note", "problem": "PROBLEM"}


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    watchable(
        commands.add(
            "status", "show how training goes, and the state of the daemon",
            shows("node.status", status), "gossipctl status", "gossipctl status --watch",
            "gossipctl --data-dir /srv/gossipd --json status",
        )
    )  # fmt: skip
    watchable(
        commands.add(
            "doctor", "find what keeps this peer from training, and what to do; exit code 1 if it"
            " found a problem", _doctor, "gossipctl doctor",
        )
    )  # fmt: skip


def _doctor(target: Target, arguments: Arguments) -> None:
    # `present` does not return the answer, so `ask` keeps its findings here, for the exit code.
    last_findings: list[DoctorFinding] = []

    def ask() -> Diagnosis:
        answer = call(target, "node.doctor")
        last_findings[:] = answer.get("findings", [])
        return answer

    present(ask, findings, arguments)
    if any(finding["state"] == "problem" for finding in last_findings):
        sys.exit(1)


def findings(answer: Diagnosis) -> str:
    """Format the answer of `gossipctl doctor`."""
    lines = []
    for finding in answer["findings"]:
        sign = painted(f"{SIGNS[finding['state']]:<8}", finding["state"])
        lines.append(f"{sign} {finding['subject']}: {finding['found']}")
        if finding["remedy"]:
            lines.append(f"{'':<8} {finding['remedy']}")
    return "\n".join(lines)


def status(answer: NodeStatus) -> str:
    """Format the answer of `gossipctl status`."""
    train = answer["train"]
    job = answer["job"]
    # A daemon that does not listen reports port 0. That is `overlay.addresses.NOWHERE`, which is
    # not imported because its module needs the daemon's libraries.
    listen = "nowhere" if answer["listen"].endswith(":0") else answer["listen"]
    lines = [
        ("peer", f"{answer['peer'][:SHORT]} ({answer['name']})"),
        ("network", answer["network"][:SHORT] or _still_joining(answer)),
        ("role", _role(answer)),
        ("listens", listen + ("" if answer["encrypted"] else PLAIN)),
        ("members", answer["members"]),
        ("links", _links(answer)),
        ("reach", answer["reach"]["found"] if answer["reach"] else None),
        ("passes on", _passed_on(answer["passed_on"])),
        ("identity", f"IN USE TWICE: {answer['duplicate']}" if answer["duplicate"] else None),
        ("clock", f"WRONG: {problem}" if (problem := answer["clock"]["problem"]) else None),
        ("job", f"{job['name']} (version {job['version']}, {job['digest']})" if job else None),
        ("base", _base(answer.get("base"))),
        ("other jobs", _others(answer["other_jobs"])),
        *training.progress(train),
        *_sums(answer.get("sums")),
        ("checkpoint", _checkpoint(train)),
        ("checkpoints", _disk_usage(answer)),
        ("version", f"gossipd {answer['version']}"),
        ("up", duration(answer["uptime_s"])),
        ("memory", size(answer["rss_bytes"])),
        ("data dir", answer["data_dir"]),
        ("settings", answer.get("config")),
    ]
    parts = [_headline(answer["headline"]), pairs(lines), _connections(answer["connections"])]
    return "\n\n".join(part for part in parts if part)


def _base(base: BaseArrival | None) -> str | None:
    """Describe the job's base. The progress of its download is in the line `training`."""
    if base is None:
        return None
    where = f"from {base['source']}" if base["is_here"] else "not here yet"
    refused = f"; REFUSED other bytes from {', '.join(base['refused'])}" if base["refused"] else ""
    return f"{base['name']}, {megabytes(base['size_bytes'])}, {where}{refused}"


def _sums(sums: SecureSums | None) -> list[tuple[str, str | None]]:
    if not sums:
        return []
    # "counting" is how many members of the last sum count towards the smallest group. "discarded"
    # is the number of rounds whose work this peer has lost.
    last = f"{', '.join(sums['last_group'])}; {sums['counting']} of them count"
    lost = f"{sums['discarded']}; the last one: {sums['last_failure']}"
    return [
        ("last sum", last if sums["last_group"] else None),
        ("slow lines", ", ".join(sums["slow"])),
        ("lost rounds", lost if sums["last_failure"] else str(sums["discarded"] or "")),
        *secure_sums(sums),
    ]


def _others(names: list[str]) -> str | None:
    return f"{', '.join(names)}; see: gossipctl job list" if names else None


def _headline(headline: StatusHeadline | None) -> str:
    if headline is None:
        return ""
    sentence = painted(headline["sentence"], headline["tone"])
    return "\n".join(text for text in (sentence, headline["advice"]) if text)


def _connections(by_peer: dict[str, Connection]) -> str:
    rows = [
        (
            peer[:SHORT],
            "?" if link["round_trip_s"] is None else f"{1000 * link['round_trip_s']:.1f} ms",
            _speed(link["received_bytes_s"]),
            _speed(link["sent_bytes_s"]),
        )
        for peer, link in by_peer.items()
        if link["received_bytes_s"] or link["sent_bytes_s"]
    ]
    return table(("NEIGHBOUR", "ROUND TRIP", "FROM THERE", "TO THERE"), rows) if rows else ""


def _speed(bytes_s: float | None) -> str:
    if bytes_s is None:
        return ""
    mbit_s = 8e-6 * bytes_s
    return f"{mbit_s:.0f} Mbit/s" if mbit_s >= 10 else f"{mbit_s:.1f} Mbit/s"


def _links(answer: NodeStatus) -> str:
    # "wanted" are the members to which this peer should have a link.
    missing = len(set(answer["wanted"]) - set(answer["neighbours"]))
    return f"{len(answer['neighbours'])}" + (f" ({missing} missing)" if missing else "")


def _passed_on(relayed: RelayedTraffic | None) -> str | None:
    """Describe the traffic that this peer relays between others."""
    if not relayed or not relayed["bytes"]:
        return None
    return f"{relayed['connections']} connections between others, {size(relayed['bytes'])} so far"


def _role(answer: NodeStatus) -> str | None:
    if answer["revoked"] is not None:
        return f"REVOKED: {answer['revoked']}; to rejoin, use a new ticket"
    if answer["role"] is None or answer["certificate_expires_at"] is None:
        return None
    left = valid_for(answer["certificate_expires_at"])
    validity = "certificate EXPIRED" if left == EXPIRED else f"certified for {left}"
    return f"{role(answer)}, {validity}"


def _still_joining(answer: NodeStatus) -> str:
    reason = answer.get("join_error")
    return "none yet: joining" + (f" ({reason})" if reason else "")


def _checkpoint(train: TrainProgress) -> str | None:
    if train["checkpoint_error"]:
        return f"FAILED: {train['checkpoint_error']}"
    saved = train["checkpoint_round"]
    return None if saved is None else f"round {saved}"


def _disk_usage(answer: NodeStatus) -> str | None:
    taken = answer["checkpoint_bytes"]
    return f"{size(taken)} on disk (gossipctl model list)" if taken else None
