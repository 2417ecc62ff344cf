"""Chooses this peer's part of a data set that all peers load (`partition`), as in demos.

The peer's configuration can name its part. Otherwise the peer claims a free part in its member
entry. Parts are numbered from 0 here, and from 1 in texts for users.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable

import trio

from daemon.job.state.group import Group
from gossipd.messages import Message, Remedy
from learner.job.settings import Partition
from overlay.wire.entries import MemberEntry


class PartImpossible(ValueError):
    """The configured part does not fit the job; the message says what to change."""


def configured_part(own: tuple[int | None, int | None], partition: Partition) -> int | None:
    """Return the part that the configuration names, or None.

    `own` is `Config.own_part`: the part, and the total number of parts; each is None if it is not
    given. Raises PartImpossible if they do not fit the job.
    """
    part, total = own
    if part is None or partition.kind == "none":
        return None
    if total is not None and total != partition.parts:
        raise PartImpossible(
            Message(
                f"data.part says one of {total} parts, but the network's job has {partition.parts}",
                f"write {part + 1}/{partition.parts}",
            )
        )
    if part >= partition.parts:
        raise PartImpossible(
            f"data.part is {part + 1}, but the network's job has only {partition.parts} parts"
        )
    return part


def free_part(parts: int, me: str, others: Iterable[MemberEntry], remembered: int) -> int | None:
    """Return the part to claim: the `remembered` part of the last start if it is free, or else the
    lowest free part. Returns None if all parts are taken.
    """
    taken = {entry.part for entry in others if entry.peer_id != me and entry.part >= 0}
    candidates = [remembered, *range(parts)] if 0 <= remembered < parts else range(parts)
    return next((part for part in candidates if part not in taken), None)


def untrained_parts(parts: int, members: Iterable[MemberEntry]) -> list[range]:
    """Return the parts that none of these members trains, as ranges: there may be 100,000."""
    taken = {entry.part for entry in members if entry.learner and 0 <= entry.part < parts}
    bounds = [-1, *sorted(taken), parts]
    gaps = [range(before + 1, after) for before, after in itertools.pairwise(bounds)]
    return [gap for gap in gaps if gap]


def must_yield(part: int, me: str, others: Iterable[MemberEntry]) -> bool:
    """Whether one of the `others` claims the same part and wins, because its id is lower."""
    return any(entry.part == part and entry.peer_id < me for entry in others)


async def claim_part(
    overlay: Group, partition: Partition, own: int | None, remembered: int, *, within_s: float
) -> int:
    """Claim the configured part `own`, or a free part if `own` is None, and return the part.

    A claim of a free part holds if no peer with a lower id claims the same part within `within_s`
    seconds. Otherwise the next free part is tried.

    Raises PartImpossible if all parts are taken.
    """
    if own is not None:
        _claim(overlay, own)
        return own
    table = overlay.members
    me = overlay.my_id
    while True:
        part = free_part(partition.parts, me, table.live(), remembered)
        if part is None:
            raise PartImpossible(
                Message(
                    f"all {partition.parts} parts of the data set are taken",
                    Remedy(
                        "submit a job with more partition.parts, or name a part with --part to"
                        " share one",
                        page="ask the founder for a job with more parts",
                    ),
                )
            )
        _claim(overlay, part)
        await trio.sleep(within_s)
        if not must_yield(part, me, table.live()):
            return part


def _claim(overlay: Group, part: int) -> None:
    if overlay.members.me.part != part:
        overlay.describe_me(part=part)
