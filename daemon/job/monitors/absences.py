"""Records which training members are away, and since when. The list survives restarts.

The member table drops a dead member after a day. This list keeps longer absences, so that they can
be shown to the owner.
"""

from __future__ import annotations

import json
import time
from dataclasses import dataclass

from daemon.events import Event
from daemon.job.state.local_peer import LocalPeer

KEY = "absent"  # the store's key for the list, which maps each member's id to (name, Unix time)
FORGET_S = 60 * 86400.0  # an older absence is no longer shown
# The events that end an absence: the member is back, or it will not return by itself.
PRESENT_OR_OUT = (
    "member.joined",
    "member.returned",
    "member.left",
    "member.revoked",
    "member.expired",
)
MAX_NAMED = 50  # The maximum length of the list. Overflow rule: the oldest absence is forgotten.


@dataclass(frozen=True, slots=True)
class Absence:
    """A member that is away. `since` is the Unix time at which it was declared dead."""

    name: str
    since: float


def absences(local: LocalPeer) -> list[Absence]:
    """Return the training members that are away and have not left on purpose, the newest absence
    first.
    """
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
            stored_absences = _read(local)
            if (changed := _apply_event(stored_absences, event, local)) != stored_absences:
                local.remember({KEY: json.dumps(changed)})


def _read(local: LocalPeer) -> dict[str, tuple[str, float]]:
    stored = json.loads(local.store.get(KEY, "{}"))
    return {peer: (name, since) for peer, (name, since) in stored.items()}


def _apply_event(
    known: dict[str, tuple[str, float]], event: Event, local: LocalPeer
) -> dict[str, tuple[str, float]]:
    peer = event.data.get("peer", "")
    if event.kind == "member.dead":
        entry = local.overlay.members.get(peer)
        if entry is None or not entry.learner:
            return known
        with_new_absence = {**known, peer: (local.sites.name_in(entry), event.at)}
        oldest_first = sorted(
            with_new_absence, key=lambda member: Absence(*with_new_absence[member]).since
        )
        return {member: with_new_absence[member] for member in oldest_first[-MAX_NAMED:]}
    if event.kind in PRESENT_OR_OUT:
        return {other: absence for other, absence in known.items() if other != peer}
    return known
