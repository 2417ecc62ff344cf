"""In which rounds the members have mixed with whom, and who was split off from the others.

Each member keeps ranges of rounds for each partner, and posts this *report* at a run's end.
Together the reports give the graph of every round.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from itertools import pairwise
from typing import Annotated

import msgspec

# A report must fit into a notice. So with more ranges for one partner, the two closest are joined:
# 1–3 and 6–8 become 1–6. That keeps the number of rounds, but not their place. Gaps of different
# links may then coincide, so links that fail that often can look like a split.
MAX_RANGES = 24
MAX_PARTNERS = 48  # a member with more partners posts no report
MAX_KEPT_PARTNERS = 200  # overflow rule: further partners are not entered

Ranges = Annotated[list[tuple[int, int]], msgspec.Meta(max_length=MAX_RANGES)]  # first, last
MixedRounds = dict[str, Ranges]  # by the beginning of the partner's id
# Members without a report, such as older releases, may have mixed with each other. So that they
# cause no split, the graph connects them all to this extra node.
UNKNOWN = ""


def add(mixed: MixedRounds, partners: Collection[str], *, first: int, last: int) -> None:
    """Enter the `partners` of a turn, which covers the rounds `first` to `last`."""
    # If the run went back, forget what is known from round `first` on. A turn alone says nothing of
    # later rounds: this peer may only have lost its model, and be about to get the others'.
    for ranges in mixed.values():
        earlier = [(start, min(end, first - 1)) for start, end in ranges if start < first]
        later = [(max(start, last + 1), end) for start, end in ranges if end > last]
        ranges[:] = earlier if partners else earlier + later
    for partner in partners:
        if partner not in mixed and len(mixed) >= MAX_KEPT_PARTNERS:
            continue
        ranges = mixed.setdefault(partner, [])
        ranges.append((first, last))
        gaps = [start - end - 1 for (_, end), (start, _) in pairwise(ranges)]
        if 0 in gaps or len(ranges) > MAX_RANGES:
            index = gaps.index(min(gaps))
            ranges[index : index + 2] = [(ranges[index][0], ranges[index + 1][1] - gaps[index])]


def rounds_split_off(reports: Mapping[str, MixedRounds]) -> Counter[str]:
    """Count for each member the rounds in which it had partners, but no path to the largest group.
    If two groups are the largest, all members were split off."""
    edges = [
        (member, partner, range(first, last + 1))
        for member, mixed in reports.items()
        for partner, ranges in mixed.items()
        for first, last in ranges
    ]
    # Between two successive bounds, all rounds have the same graph.
    bounds = {bound for _, _, rounds in edges for bound in (rounds.start, rounds.stop)}
    counts = Counter[str]()
    for start, stop in pairwise(sorted(bounds)):
        pairs = [(member, partner) for member, partner, rounds in edges if start in rounds]
        pairs += [(partner, UNKNOWN) for _, partner in pairs if partner not in reports]
        groups = [group - {UNKNOWN} for group in _components(pairs)]
        groups.sort(key=len, reverse=True)
        is_tie = len(groups) > 1 and len(groups[0]) == len(groups[1])
        for group in groups if is_tie else groups[1:]:
            counts.update(dict.fromkeys(group, stop - start))
    return counts


def _components(pairs: Collection[tuple[str, str]]) -> set[frozenset[str]]:
    """Find a graph's connected components. Importing networkx would block the daemon's loop."""
    group_of: dict[str, frozenset[str]] = {}
    for first, second in pairs:
        if second not in group_of.get(first, ()):
            group = frozenset({first, second, *group_of.get(first, ()), *group_of.get(second, ())})
            group_of |= dict.fromkeys(group, group)
    return set(group_of.values())
