"""Records which training members are away, and since when. The list survives restarts.

The member table drops a dead member after a day; this list keeps longer absences for the
owner.
"""

from __future__ import annotations

import json
import time
from dataclasses import dataclass

from daemon.events import Event
from daemon.job.state.local_peer import LocalPeer

KEY = "absent"  # in the store
FORGET_S = 60 * 86400.0
# Members that are back, or that do not return by themselves.
PRESENT_OR_OUT = (
    "member.joined",
    "member.returned",
    "member.left",
    "member.revoked",
    "member.expired",
)
MAX_NAMED = 50  # overflow rule: the oldest absence is forgotten


@dataclass(frozen=True, slots=True)
class Absence:
    """A member that is away, and `since` when, in Unix time."""

    name: str
    since: float


def absences(local: LocalPeer) -> list[Absence]:
    """Members that train and are away without having left, the newest first."""
    live = local.overlay.members.is_live
    now = time.time()
    absent = [
        Absence(name, since)
        for peer, (name, since) in _read(local).items()
        if not live(peer) and now - since < FORGET_S and peer not in local.progress.withdrawals
    ]
    return sorted(absent, key=lambda absence: -absence.since)


async def watch_absences(local: LocalPeer) -> None:
    """Keep the list in the store up to date. Runs for ever."""
    with local.events.subscribe("member.") as events:
        async for event in events:
            known = _read(local)
            if (changed := _apply_event(known, event, local)) != known:
                local.remember({KEY: json.dumps(changed)})


def _read(local: LocalPeer) -> dict[str, tuple[str, float]]:
    stored = json.loads(local.store.get(KEY, "{}"))
    return {peer: (name, since) for peer, (name, since) in stored.items()}


def _apply_event(
    known: dict[str, tuple[str, float]], event: Event, local: LocalPeer
) -> dict[str, tuple[str, float]]:
    """Return the list of absences as it is after an event about a member."""
    peer = event.data.get("peer", "")
    if event.kind == "member.dead":
        record = local.overlay.members.get(peer)
        if record is None or not record.learner:
            return known
        newest = {**known, peer: (local.sites.name_in(record), event.at)}
        oldest_first = sorted(newest, key=lambda member: Absence(*newest[member]).since)
        return {member: newest[member] for member in oldest_first[-MAX_NAMED:]}
    if event.kind in PRESENT_OR_OUT:
        return {other: absence for other, absence in known.items() if other != peer}
    return known
