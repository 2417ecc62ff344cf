"""Repairs differences between two member tables, part by part.

News is sent only once, so a peer misses it if a link breaks or the network is partitioned. The
digests in heartbeats show that two tables differ (`link_states`). One peer then sends the digests
of all parts of its table, and the other one answers with its entries in the parts that differ.

Rules kept here:
- at most one request per round trip: the answer usually repairs the differences to other neighbours
  too;
- a new peer, which knows few members, gets the whole table, including the addresses of dead
  members, because it must be able to re-dial them. Other peers know these addresses already;
- a fate is not sent without its proof (for example, the signature of a member that left is lost in
  a restart);
- a dead member that was unknown here is only stored: it is not forwarded as news.

Pure: time is an argument. `detection.detector` decides which fates in a page to accept.

Source: anti-entropy as in Demers et al., PODC 1987, section 1.3.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from overlay.membership.broadcast import pages, revocation_pages
from overlay.membership.digests import part_of
from overlay.membership.table import Membership
from overlay.membership.view import Knowledge
from overlay.timing import Profile
from overlay.wire.messages import BUCKETS, Revoked, SyncPage, SyncRequest


class AntiEntropy:
    """Asks neighbours for table entries, answers their requests, and stores their answers."""

    def __init__(self, known: Knowledge, profile: Profile) -> None:
        self._known = known
        self._trip_s = profile.trip_s
        self._asked_at = -math.inf

    def ask(self, now: float) -> SyncRequest | None:
        """The request to a neighbour whose table differs; None if the last one was just sent."""
        if now - self._asked_at < self._trip_s:
            return None
        self._asked_at = now
        return SyncRequest(self._known.table.digests)

    def answer(self, request: SyncRequest) -> list[Revoked | SyncPage]:
        """This table's entries in the parts that differ; revocations come first."""
        table = self._known.table
        is_newcomer = request.digests.count(0) > BUCKETS // 2
        parts = range(BUCKETS) if is_newcomer else table.differing(request.digests)
        return [*_revocations(table, parts), *_rows(table, parts, with_gone=is_newcomer)]

    def learn(self, page: SyncPage, source: str, now: float) -> None:
        """Store the records of a neighbour's table. An unknown member that the page lists as dead
        or left is stored in that state."""
        fates = {fate.peer_id: fate for fate in page.fates}
        for record in page.records:
            fate = fates.get(record.peer_id)
            if fate is None or fate.is_live or fate.incarnation < record.incarnation:
                continue
            if self._known.table.get(record.peer_id) is None:
                self._known.recall(record, fate, now)
        for record in page.records:
            self._known.learn(record, source, now)


def _revocations(table: Membership, parts: Iterable[int]) -> list[Revoked]:
    wanted = set(parts)
    return revocation_pages(r for r in table.revocations.all() if part_of(r.peer_id) in wanted)


def _rows(table: Membership, parts: Iterable[int], *, with_gone: bool) -> list[SyncPage]:
    rows = [(member, table.fate(member.record.peer_id)) for member in table.parts(parts)]
    provable = [(member, fate) for member, fate in rows if fate is None or fate.can_be_told]
    records = [member.record for member, _ in provable if member.is_live or with_gone]
    fates = [fate for _, fate in provable if fate is not None]
    return [SyncPage(page.records, page.fates) for page in pages(records, fates)]
