"""The last entries of a member's history, which slower members can replay.

An entry has about 3 bits a weight of its fragment, and is kept only while a member may lack it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from learner.slices.history import MAX_ENTRIES, Entry, Head, Result, Status, Step

# An absent member can replay so many entries of each fragment: half the bytes of a joint state.
ENTRIES_FOR_ABSENT = 8


@dataclass(frozen=True, slots=True)
class _Kept:
    entry: Entry
    step: Step
    child: str  # the digest of the head to which it has led


class KeptEntries:
    """The entries up to one head, the oldest first."""

    def __init__(self) -> None:
        self._kept: list[_Kept] = []
        self.steps: tuple[Step, ...] = ()
        # By recent contributor: how many entries have followed the last one that names it.
        self._missed = Counter[str]()

    def add(self, entry: Entry, child: Head, *, is_replayed: bool) -> None:
        """Keep an entry. `is_replayed` is true if a neighbour is catching up."""
        self._kept.append(_Kept(entry, entry.step, child.digest))
        self._missed.update(self._missed.keys())
        for member in entry.head.members:
            self._missed.setdefault(member, 1)
        for member in child.members:
            self._missed[member] = 0
        fragments = child.fragment.count
        max_missed = ENTRIES_FOR_ABSENT * fragments
        self._missed = Counter(
            {member: count for member, count in self._missed.items() if count < max_missed}
        )
        # A contributor had the head before that entry, so it may lack the entry itself.
        count = (
            MAX_ENTRIES * fragments if is_replayed else 1 + max(self._missed.values(), default=0)
        )
        self._kept = self._kept[-count:]
        self.steps = tuple(kept.step for kept in self._kept)

    def entry(self, parent: str) -> Entry | None:
        """Return the entry that follows the head with this digest."""
        return next((kept.entry for kept in self._kept if kept.step.parent == parent), None)

    def result(self, parent: str, number: int) -> Result | None:
        """Return the result of a slice in that entry."""
        entry = self.entry(parent)
        return None if entry is None else entry.results.get(number)

    def compare(self, statuses: Mapping[str, Status]) -> dict[tuple[str, str], bool]:
        """Say whether neighbours have got the same head as this peer from the same results, by
        neighbour and this peer's head. Two healthy peers always do."""
        children = {kept.step: kept.child for kept in self._kept}
        comparisons = {}
        for peer, status in statuses.items():
            heads = [*(step.parent for step in status.steps[1:]), status.head]
            for step, head in zip(status.steps, heads, strict=False):
                if step in children:
                    comparisons[peer, children[step]] = head == children[step]
        return comparisons
