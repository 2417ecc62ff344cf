"""Concludes from the neighbours' statuses whom an exchange waits for, and who has what.

A neighbour is *in step* if it has this peer's head or the one before. It is *behind* if it has an
earlier head that this peer still keeps, and *ahead* if it keeps the entry that follows this peer's
head. Any other history is *foreign*.

Rules kept here:
- an exchange waits for the working members that are in step. It goes on while a member catches up,
  but only for MAX_EXCHANGES_BEHIND. So a member that is too slow to gain on the others keeps its
  weight too;
- a history's first exchange waits for all its founders, unless their downloads fail;
- the history with the best outlook wins. A member that is alone adds nothing to its outlook, so a
  large group never follows a single member for the sake of one slice;
- a neighbour whose state was invalid, or worse than its status, is neither followed nor awaited
  until it has been in step or has left its history, or the link is new;
- after a failed transfer, a neighbour is neither asked nor awaited for a moment. That moment
  doubles until a transfer succeeds, or the link is new. So one failure excludes no member, and a
  neighbour whose transfers keep failing stops no other.
"""

from __future__ import annotations

import zlib
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from learner.slices.events import Observed
from learner.slices.history import OUTSIDE, Head, Status

# A joint state has 48 bits a weight. On an equal line, it arrives during about three exchanges
# of each fragment.
MAX_EXCHANGES_BEHIND = 3
FIRST_RETRY_S = 0.5
MAX_RETRY_S = 8.0  # it must exceed the machine's GRACE_S


@dataclass(frozen=True, slots=True)
class Survey:
    """The neighbours as one head sees them."""

    expected: frozenset[str]  # the members whose changes and results are awaited
    outlook: int
    # The slices that the next entry skips, and the neighbours that have it; None and () if none has
    # committed it yet.
    skipped: frozenset[int] | None
    ahead: tuple[str, ...]
    unreached: frozenset[int]  # as in `Status`
    dry: frozenset[int]  # those of them that no neighbour has or expects either
    sought: frozenset[int]  # the slices that are unreached here or at a neighbour
    holders: Mapping[int, tuple[str, ...]]  # the neighbours that hold such a result
    donor: str  # a neighbour with a better foreign history, or ''


class Neighbours:
    """What one member knows of its neighbours."""

    def __init__(self, me: str) -> None:
        self._me = me
        self.observed = Observed({}, frozenset())
        self._failed_until: dict[str, float] = {}
        self._retry_s: dict[str, float] = {}  # the last wait after a failure
        self._exchanges_behind = Counter[str]()
        self._misleading: set[str] = set()
        self._elsewhere: set[str] = set()  # their last download has not led to this history

    @property
    def statuses(self) -> Mapping[str, Status]:
        """By linked member."""
        return self.observed.statuses

    @property
    def usable(self) -> frozenset[str]:
        """The working neighbours, unless they mislead or their transfers have just failed."""
        return self.observed.working.difference(self._misleading, self._failed_until)

    def is_any_coming(self, head: Head) -> bool:
        """Whether a usable neighbour fetches a joint state, and not in order to leave `head`."""
        statuses = (self.statuses[peer] for peer in self.usable)
        return any(status.is_downloading and status.head != head.digest for status in statuses)

    def can_give(self, peer: str) -> bool:
        """Whether a neighbour may be asked for a result. It need not be working for that."""
        return peer in self.statuses and peer not in self._failed_until

    def on_observed(self, observed: Observed, chain: Collection[str], now: float) -> None:
        """`chain` has the digests of this peer's head, and of the earlier ones that it knows."""
        self._failed_until = {peer: end for peer, end in self._failed_until.items() if end > now}
        for peer, status in observed.statuses.items():
            was_downloading = self.statuses.get(peer, OUTSIDE).is_downloading
            if was_downloading and not status.is_downloading and status.head not in chain:
                self._elsewhere.add(peer)
        for peer in self._retry_s.keys() - observed.statuses.keys():
            self.on_arrived(peer)  # the lost link explains its failures
        self._misleading = {
            peer
            for peer in self._misleading & observed.statuses.keys()
            if observed.statuses[peer].is_open and observed.statuses[peer].head not in chain
        }
        self.observed = observed

    def on_failed(self, peer: str, now: float) -> None:
        """Leave a neighbour alone for a moment. Transfers that fail together count once."""
        if peer not in self._failed_until:
            self._fail(peer, now, 2 * self._retry_s.get(peer, FIRST_RETRY_S / 2))

    def on_arrived(self, peer: str) -> None:
        """Forget a neighbour's failures."""
        self._retry_s.pop(peer, None)

    def on_new_history(self) -> None:
        """Forget where the neighbours were in relation to this peer's last history."""
        self._exchanges_behind.clear()
        self._elsewhere.clear()

    def on_misled(self, peer: str, now: float) -> None:
        """A donor's state was invalid, or its history is not better than this peer's."""
        self._misleading.add(peer)
        self._fail(peer, now, MAX_RETRY_S)

    def misleads(self, peer: str) -> bool:
        """Whether a neighbour is in a history into which this peer will not follow it."""
        return peer in self._misleading

    def keeps_failing(self, peer: str) -> bool:
        """Whether its state has misled this peer, or many transfers in a row have failed."""
        if self.misleads(peer):
            return True
        return peer in self._failed_until and self._retry_s.get(peer) == MAX_RETRY_S

    def _fail(self, peer: str, now: float, retry_s: float) -> None:
        self._retry_s[peer] = min(retry_s, MAX_RETRY_S)
        self._failed_until[peer] = now + self._retry_s[peer]

    def catching_up(self, head: Head, chain: Collection[str]) -> list[str]:
        """Return the working neighbours that download a state, or replay this history."""
        return [
            peer
            for peer, status in self.statuses.items()
            if peer in self.observed.working
            and not _is_in_step(status, head)
            and (status.is_downloading or (status.is_open and status.head in chain))
        ]

    def on_committed(self, head: Head, chain: Collection[str]) -> None:
        """Count an exchange that has gone on without the neighbours that catch up."""
        counts = self._exchanges_behind
        self._exchanges_behind = Counter(
            {peer: counts[peer] + 1 for peer in self.catching_up(head, chain)}
        )

    def to_join(self, *, after_round: int) -> str:
        """Return a neighbour with the best history whose next exchange is after a round, or ''."""
        return self._best(
            peer for peer in self.usable if self.statuses[peer].next_round > after_round
        )

    def survey(self, head: Head, chain: Collection[str], *, may_reduce: bool) -> Survey:
        """`may_reduce` is false if this peer will not make the result of its own slice."""
        statuses = self.statuses
        in_step = [peer for peer in self.observed.working if _is_in_step(statuses[peer], head)]
        expected = self._expected(head, chain, in_step)
        outlook = outlook_of(head, partners=len(in_step))

        peers_here = [peer for peer, status in statuses.items() if status.head == head.digest]
        unreached = frozenset(
            number
            for number, reducer in enumerate(head.reducers)
            if not (may_reduce if reducer == self._me else reducer in expected)
            or (reducer in peers_here and number in statuses[reducer].unreached)
        )
        holders = {
            number: tuple(
                peer for peer in peers_here if number in statuses[peer].held and self.can_give(peer)
            )
            for number in unreached
        }
        relays = [statuses[peer] for peer in peers_here if peer in expected]
        dry = frozenset(
            number
            for number in unreached
            if not holders[number] and all(number in relay.unreached for relay in relays)
        )
        skipped, ahead = self._next_entry(head)
        return Survey(
            expected=expected,
            outlook=outlook,
            skipped=skipped,
            ahead=ahead,
            unreached=unreached,
            dry=dry,
            sought=unreached.union(*(statuses[peer].unreached for peer in peers_here)),
            holders=holders,
            donor=self._donor(head, chain, outlook),
        )

    def _expected(
        self, head: Head, chain: Collection[str], in_step: Collection[str]
    ) -> frozenset[str]:
        expected = set(in_step)
        if head.is_first:
            expected.update(head.members.keys() - self._elsewhere)
        if self._exchanges_behind:
            counts = self._exchanges_behind
            catching_up = self.catching_up(head, chain)
            max_behind = MAX_EXCHANGES_BEHIND * head.fragment.count
            expected.update(peer for peer in catching_up if counts[peer] >= max_behind)
        expected &= self.usable
        if self.observed.is_held:
            expected.update(head.members)
        return frozenset(expected - {self._me})

    def _next_entry(self, head: Head) -> tuple[frozenset[int] | None, tuple[str, ...]]:
        """Find the entry that follows `head`. If there are several, take the one that most have."""
        holders: dict[tuple[str, frozenset[int]], list[str]] = {}
        for peer, status in self.statuses.items():
            for step in status.steps:
                if step.parent == head.digest and self.can_give(peer):
                    holders.setdefault((step.results, step.skipped), []).append(peer)
        if not holders:
            return None, ()
        best = max(holders, key=lambda key: (len(holders[key]), key[0]))
        return best[1], tuple(sorted(holders[best]))

    def _donor(self, head: Head, chain: Collection[str], outlook: int) -> str:
        """Return a neighbour with the best foreign history, if that is better than this peer's."""
        statuses = self.statuses
        return self._best(
            peer
            for peer in self.usable
            if statuses[peer].head not in chain
            and all(step.parent != head.digest for step in statuses[peer].steps)
            and (statuses[peer].outlook, statuses[peer].head) > (outlook, head.digest)
        )

    def _best(self, peers: Iterable[str]) -> str:
        """Choose among those with the best history. Different members choose different ones."""
        statuses = self.statuses
        ranks = {
            peer: (statuses[peer].outlook, statuses[peer].head)
            for peer in peers
            if statuses[peer].is_open and not statuses[peer].is_downloading
        }
        if not ranks:
            return ""
        best = max(ranks.values())
        donors = sorted(peer for peer in ranks if ranks[peer] == best)
        return donors[zlib.crc32(self._me.encode()) % len(donors)]


def outlook_of(head: Head, *, partners: int) -> int:
    """Return a history's training after its next exchange, which needs a partner. Of two new
    histories that are equal in this, that with more founders wins."""
    members = 1 + partners if partners else 0
    founders = len(head.members) if head.is_first else 0
    return head.training + head.share_of(members * head.turn.span * len(head.parts)) + founders


def _is_in_step(status: Status, head: Head) -> bool:
    is_near = status.head in (head.digest, head.parent)
    return status.is_open and is_near and not status.is_downloading
