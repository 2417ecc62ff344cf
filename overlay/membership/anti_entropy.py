"""Repairs differences between two member tables, bucket by bucket.

Changes are broadcast only once, so a peer misses them if a link breaks or the network is
partitioned. The digests in heartbeats show that two tables differ (`overlay.machine.link_states`).
One peer then sends the digests of all its buckets, and the other peer answers with its entries and
fates in the buckets that differ. `overlay.detection` decides which of these fates to accept.

Rules kept here:
- a peer sends at most one request per round trip, because the answer usually repairs the
  differences to other neighbours too;
- a new peer, which knows few members, gets the whole table. That includes the entries of dead
  members, so that it can dial them later. Other peers know these entries already;
- the entry and the fate of a dead member are in the same page, so that the member never counts as
  alive in between.

Source: anti-entropy as in Demers et al., PODC 1987, section 1.3.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from overlay.membership.broadcast import pages, revocation_pages, whole_pages
from overlay.membership.digests import bucket_of
from overlay.membership.table import Membership
from overlay.membership.view import Knowledge
from overlay.timing import Profile
from overlay.wire.entries import Fate, MemberEntry, State
from overlay.wire.messages import BUCKETS, Revoked, SyncPage, SyncRequest

# For each request, this peer checks the certificates in at most this many buckets. A bucket of a
# table with 10,000 members takes about 15 ms.
MAX_CHECKED_BUCKETS = 4


class AntiEntropy:
    """Asks neighbours for table entries, answers their requests, and stores their answers."""

    def __init__(self, known: Knowledge, profile: Profile) -> None:
        """`known` has this peer's table, applies changes to it, and broadcasts them."""
        self._known = known
        self._trip_s = profile.trip_s  # the longest round trip
        self._asked_at = -math.inf
        self._checked_bucket = 0  # the last bucket that was checked for expired certificates

    def ask(self, now: float) -> SyncRequest | None:
        """The request to a neighbour whose table differs; None if the last one was just sent."""
        if now - self._asked_at < self._trip_s:
            return None
        self._asked_at = now
        return SyncRequest(self._known.table.digests)

    def answer(self, request: SyncRequest) -> list[Revoked | SyncPage]:
        """This table's entries in the buckets that differ; revocations come first."""
        table = self._known.table
        # An empty bucket has the digest 0, so a peer with mostly empty buckets is new.
        is_newcomer = request.digests.count(0) > BUCKETS // 2
        buckets = range(BUCKETS) if is_newcomer else table.differing(request.digests)
        return [*_revocations(table, buckets), *_rows(table, buckets, with_absent=is_newcomer)]

    def find_expired(self, request: SyncRequest, now: float) -> None:
        """Declare members with expired certificates dead, in a few of the buckets that differ.

        A neighbour that does not know such a member could never accept its entry, so the tables
        would differ for ever.
        """
        table = self._known.table
        if table.has_expired(table.me):  # this peer's clock may be wrong
            return
        buckets = table.differing(request.digests)
        # Start after the bucket checked last: the stable sort moves the others to the end.
        buckets.sort(key=lambda bucket: bucket <= self._checked_bucket)
        buckets = buckets[:MAX_CHECKED_BUCKETS]
        if not buckets:
            return
        self._checked_bucket = buckets[-1]
        members = table.members_in(buckets)
        expired = [m.entry for m in members if m.is_live and table.has_expired(m.entry)]
        fates = [Fate(entry.peer_id, entry.incarnation, State.DEAD) for entry in expired]
        # Apply the fates without a broadcast, because each peer can derive them itself.
        self._known.judge(fates, "", now, tell=False)

    def learn(self, page: SyncPage, source: str, now: float) -> list[MemberEntry]:
        """Store the entries from a page of a neighbour's table, and return the entries of the
        members that are live in that table.
        """
        table = self._known.table
        fates = {fate.peer_id: fate for fate in page.fates}
        live = []
        for entry in page.records:
            fate = fates.get(entry.peer_id)
            if fate is None or fate.is_live or fate.incarnation < entry.incarnation:
                live.append(entry)
                self._known.learn(entry, source, now)
            # The member is absent there, and known here. Take only the entry: the failure detector
            # decides whether to accept the fate.
            elif table.get(entry.peer_id) is not None:
                self._known.learn(entry, source, now)
            # It is absent there, and unknown here. Store it as absent, without a broadcast.
            # `unchecked` keeps this peer from voting for the death before it has dialled itself.
            elif entry.peer_id not in table.former:
                self._known.recall(entry, fate, now)
                table.unchecked.add(entry.peer_id)
        return live

    def corrections(self, live: Iterable[MemberEntry]) -> list[SyncPage]:
        """Build the pages that tell a neighbour which members have died or left in a later
        incarnation than it knows. `live` has the entries that the neighbour lists as live.
        """
        table = self._known.table
        rows = []
        for entry in live:
            held = table.get(entry.peer_id)
            if held is None or table.is_live(held.peer_id):
                continue
            # `testimony` is the member's fate, with this peer's vote added if it has too few.
            if entry.incarnation < held.incarnation and (fate := table.testimony(held.peer_id)):
                rows.append((held, fate))
        return whole_pages(rows)  # each entry is in the same page as its fate


def _revocations(table: Membership, buckets: Iterable[int]) -> list[Revoked]:
    wanted = set(buckets)
    return revocation_pages(r for r in table.revocations.all() if bucket_of(r.peer_id) in wanted)


def _rows(table: Membership, buckets: Iterable[int], *, with_absent: bool) -> list[SyncPage]:
    """Build the pages for these buckets. Absent members get their entries only `with_absent`."""
    entries = []  # of live members
    fates = []  # fates that are not paired with an entry
    rows = []  # (entry, fate) of absent members
    for member in table.members_in(buckets):
        fate = table.testimony(member.entry.peer_id)
        if member.is_live:
            entries.append(member.entry)
        if fate is None:
            continue
        # The two states differ if a member has left and its goodbye is lost: `testimony` then says
        # "dead". Leave out that entry, or a new peer would store the member as dead.
        if with_absent and not member.is_live and fate.state is member.state:
            rows.append((member.entry, fate))
        else:
            fates.append(fate)
    # The dead members come last, because an accusation counts only if the receiver already knows
    # its author.
    live_pages = [SyncPage(page.records, page.fates) for page in pages(entries, fates)]
    return live_pages + whole_pages(rows)
