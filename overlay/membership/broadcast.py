"""Collects the news that this peer floods to its neighbours, and sends it in batches.

Rules kept here:
- after a quiet period, news is sent at once. Further news waits for the next *flush*, which comes
  at most every `interval_s`. So a crash spreads as fast as the network allows, and a thousand
  crashes do not need a thousand messages per link. After a large batch, the interval is up to
  MAX_DELAY times longer, because much more news is likely to come;
- an item is not sent back to its source;
- newer news about a member replaces older news that is still waiting. An entry that refutes a
  suspicion replaces that suspicion, and a death or a leave replaces the accusations against the
  member.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from itertools import zip_longest
from typing import TypeVar

from overlay.identity.ids import SIGNATURE_BYTES
from overlay.wire.entries import Fate, MemberEntry
from overlay.wire.messages import MAX_CONTROL_BYTES, Accusation, News, Revoked, SyncPage
from overlay.wire.revocation import Revocation

T = TypeVar("T")

# A page is limited in items and in bytes. Fates and accusations may each fill a quarter of a
# message (KIND_BYTES), and entries the other half. A signed entry has about 700 bytes.
ITEMS_PER_PAGE = 128
ENTRIES_PER_PAGE = 128
KIND_BYTES = MAX_CONTROL_BYTES // 4

MAX_DELAY = 4
# The rate limit for changes of one member's entry: ENTRY_BURST changes are forwarded at once, and
# then one per ENTRY_INTERVAL_S.
ENTRY_BURST = 10
ENTRY_INTERVAL_S = 1.0
# All sizes of encoded items are estimates. They are a few bytes too high, which leaves room for a
# message's header. An accusation is larger than a vote, because it also has the id of the accused
# member.
VOTE_BYTES = 136
ACCUSATION_BYTES = 190


class Outbox:
    """News that waits for the next flush."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._flush_at = -math.inf  # the earliest time for the next flush
        self._entries: dict[str, MemberEntry] = {}
        self._fates: dict[str, Fate] = {}
        # The rate limit for entries, as a leaky bucket: by member, when its bucket is empty again.
        # Each forwarded entry adds ENTRY_INTERVAL_S, and a bucket holds ENTRY_BURST of these.
        self._rate_limit_until: dict[str, float] = {}
        # By member: the source of its waiting entry or fate. If both wait, it is '', so that every
        # neighbour gets both: the source of one may still need the other.
        self._sources: dict[str, str] = {}
        # Each item with its source.
        self._accusations: list[tuple[list[Accusation], str]] = []
        self._revocations: list[tuple[Revocation, str]] = []

    def due_at(self) -> float:
        """When the next flush is due; infinity if nothing waits."""
        if self._accusations or self._revocations or self._fates:
            return self._flush_at
        if not self._entries:
            return math.inf
        # Only entries wait, and the rate limit may delay all of them.
        return max(self._flush_at, min(map(self._entry_allowed_at, self._entries)))

    def add_entry(self, entry: MemberEntry, source: str) -> None:
        """Queue a member's changed entry, and drop a waiting fate that it refutes."""
        peer = entry.peer_id
        self._entries[peer] = entry
        fate = self._fates.get(peer)
        if fate is not None and fate.incarnation < entry.incarnation:
            del self._fates[peer]
        self._sources[peer] = "" if peer in self._fates else source

    def add_fates(self, fates: Sequence[Fate], source: str) -> None:
        """Queue fates, each in place of its member's waiting fate."""
        sources = self._sources
        entries = self._entries
        for fate in fates:
            peer = fate.peer_id
            self._fates[peer] = fate
            sources[peer] = "" if peer in entries else source

    def add_accusations(self, accusations: list[Accusation], source: str) -> None:
        self._accusations.append((accusations, source))

    def add_revocation(self, revocation: Revocation, source: str) -> None:
        self._revocations.append((revocation, source))

    def flush(self, links: Iterable[str], now: float) -> list[tuple[str, News | Revoked]]:
        """Take the news that is due, and return it as pairs of a neighbour and a message. `links`
        has the ids of the neighbours. Entries over the rate limit stay for a later flush.
        """
        # The rate limit does not delay an entry if a fate of that member waits, because a neighbour
        # drops a fate whose entry it does not have yet.
        delayed = {
            peer: entry
            for peer, entry in self._entries.items()
            if peer not in self._fates and self._entry_allowed_at(peer) > now
        }
        delayed_sources = {peer: self._sources[peer] for peer in delayed}
        for peer in delayed:
            del self._entries[peer], self._sources[peer]
        self._count_against_rate_limit(self._entries, now)
        batches = [(self._still_relevant(batch), source) for batch, source in self._accusations]
        messages: list[tuple[str, News | Revoked]] = []
        for link in links:
            revocations = [r for r, source in self._revocations if source != link]
            messages += [(link, page) for page in revocation_pages(revocations)]
            accusations = [a for batch, source in batches if source != link for a in batch]
            messages += [(link, page) for page in self._pages_for(link, accusations)]
        # `_sources` now has one item for each member whose entry or fate is sent.
        item_count = len(self._sources) + sum(len(batch) for batch, _ in batches)
        self._flush_at = now + self._interval_s * min(MAX_DELAY, 1 + item_count / ITEMS_PER_PAGE)
        self._entries = delayed
        self._fates = {}
        self._sources = delayed_sources
        self._accusations = []
        self._revocations = []
        return messages

    def _count_against_rate_limit(self, peers: Iterable[str], now: float) -> None:
        for peer in peers:
            self._rate_limit_until[peer] = (
                max(now, self._rate_limit_until.get(peer, now)) + ENTRY_INTERVAL_S
            )
        # Bound the memory: a time that has passed has no effect.
        if len(self._rate_limit_until) > 2 * ITEMS_PER_PAGE:
            self._rate_limit_until = {
                peer: until for peer, until in self._rate_limit_until.items() if until > now
            }

    def _entry_allowed_at(self, peer: str) -> float:
        return self._rate_limit_until.get(peer, 0.0) - ENTRY_BURST * ENTRY_INTERVAL_S

    def _still_relevant(self, accusations: list[Accusation]) -> list[Accusation]:
        """The accusations, except those against members whose death or leave waits to be sent."""
        fates = self._fates
        return [a for a in accusations if a.subject not in fates or fates[a.subject].is_live]

    def _pages_for(self, link: str, accusations: list[Accusation]) -> list[News]:
        sources = self._sources
        return pages(
            [entry for peer, entry in self._entries.items() if link != sources[peer]],
            [fate for peer, fate in self._fates.items() if link != sources[peer]],
            accusations,
        )


def pages(
    entries: Sequence[MemberEntry],
    fates: Sequence[Fate] = (),
    accusations: Sequence[Accusation] = (),
) -> list[News]:
    """Split news into messages that fit a control link. All entries come before the fates, which
    share a message with the last entries. So a receiver knows a member before its fate arrives.
    """
    entry_pages = _split(entries, entry_bytes, ENTRIES_PER_PAGE, 2 * KIND_BYTES)
    fate_pages = _split(fates, fate_bytes, ITEMS_PER_PAGE)
    accusation_pages = _split(accusations, lambda _: ACCUSATION_BYTES, ITEMS_PER_PAGE)
    result = [News(page, (), ()) for page in entry_pages[:-1]]
    remaining = zip_longest(entry_pages[-1:], fate_pages, accusation_pages, fillvalue=())
    return result + [News(*page) for page in remaining]


def whole_pages(rows: Sequence[tuple[MemberEntry, Fate]]) -> list[SyncPage]:
    """Split members into pages of a table, so that each entry is in the same page as its fate."""

    def row_bytes(row: tuple[MemberEntry, Fate]) -> int:
        return entry_bytes(row[0]) + fate_bytes(row[1])

    return [
        SyncPage(tuple(entry for entry, _ in page), tuple(fate for _, fate in page))
        for page in _split(rows, row_bytes, ENTRIES_PER_PAGE, 3 * KIND_BYTES)
    ]


def _split(
    items: Sequence[T], size_of: Callable[[T], int], max_items: int, max_bytes: int = KIND_BYTES
) -> list[tuple[T, ...]]:
    """Split items into pages of at most `max_items` and `max_bytes`, keeping their order."""
    result: list[tuple[T, ...]] = []
    page: list[T] = []
    size = 0
    for item in items:
        item_bytes = size_of(item)
        if page and (len(page) == max_items or size + item_bytes > max_bytes):
            result.append(tuple(page))
            page = []
            size = 0
        page.append(item)
        size += item_bytes
    return [*result, tuple(page)] if page else result


def entry_bytes(entry: MemberEntry) -> int:
    # The constants cover the encoding's overhead: 3 bytes for each string, and 24 for the rest.
    addresses = sum(len(address.encode()) + 3 for address in entry.addresses)
    proof = sum(len(certificate) + 3 for certificate in entry.chain) + len(entry.signature) + 3
    return len(entry.peer_id) + len(entry.name.encode()) + addresses + proof + 24


def fate_bytes(fate: Fate) -> int:
    return len(fate.peer_id) + 24 + VOTE_BYTES * len(fate.votes)


def revocation_pages(revocations: Iterable[Revocation]) -> list[Revoked]:
    """Split revocations into messages that fit a control link."""
    split = _split(list(revocations), _revocation_bytes, ITEMS_PER_PAGE, 2 * KIND_BYTES)
    return [Revoked(page) for page in split]


def _revocation_bytes(revocation: Revocation) -> int:
    """The constant 160 covers the ids, the times and the encoding's overhead."""
    proof = sum(len(certificate) + 3 for certificate in revocation.chain)
    proof += entry_bytes(revocation.subject) if revocation.subject else 0
    proof += len(revocation.consent)
    return proof + len(revocation.reason.encode()) + SIGNATURE_BYTES + 160
