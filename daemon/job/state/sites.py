"""Tracks which member stands for which site. A site stays the same when its member is replaced.

Rules kept here:
- a member's site is in its certificate, so only an issuer can give it. A network without
  certificates trusts every peer, and there a member stands for the site that has its name;
- a site's member is remembered however long it is away, although the member table forgets it;
- a member that changes its key gets a new id, which its revocation names as the successor. The
  successor keeps the site. Any other revoked member loses it.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Callable, Iterable

from daemon.job.state.group import Group
from daemon.member_names import KnownMember, MemberNames
from daemon.storage.job_store import JobStore
from overlay.identity.certificates import site_of
from overlay.identity.ids import short
from overlay.wire.entries import Member, MemberEntry, State

STORED = "sites"  # the store's key for the ids of each site's members
# The store's key for the site of each member that was revoked or has a new key.
FORMER = "former_sites"
MAX_KNOWN = 1024  # overflow rule: the sites that were seen first are forgotten
NOT_LOADED = -1  # in place of a version of the member table, until the stored sites are loaded


class Sites:
    """The sites of one network, as this peer knows them."""

    def __init__(
        self, overlay: Group, store: JobStore, remember: Callable[[dict[str, str]], None]
    ) -> None:
        """`remember` writes values to the store, and reports a failure in place of raising it."""
        self._overlay = overlay
        self._store = store
        self._remember = remember
        # The ids of each site's members. An empty list means that the site's member was revoked.
        self._members_by_site: dict[str, list[str]] = {}
        self._site_by_member: dict[str, str] = {}
        self._former: dict[str, str] = {}  # the site of each id that was revoked or replaced
        self._name_counts = Counter[str]()  # how many live members have each name
        # The version of the member table at the last `follow`.
        self._table_version = NOT_LOADED
        # The names of all sites seen so far, in studies or in certificates, in lower case.
        self.listed: set[str] = set()
        # Reported by the issuers: until when each site's ticket is valid (Unix time), and which
        # sites have used their tickets.
        self.invited: dict[str, int] = {}
        self.enrolled = frozenset[str]()

    def of(self, peer: str) -> str:
        """The site for which a member is certified, or ''."""
        self.follow()
        entry = self._overlay.members.get(peer)
        if site := self._site_by_member.get(peer):
            return site
        return site_of(entry.chain) if entry is not None else ""

    def ever_of(self, peer: str) -> str:
        """Return a member's site like `of`, also after its revocation or a change of its key."""
        return self.of(peer) or self._former.get(peer, "")

    def held(self) -> list[str]:
        """Return the sites that have a certified member."""
        self.follow()
        return [site for site, members in self._members_by_site.items() if members]

    def members_of(self, site: str) -> list[str]:
        """The ids of a site's members, also if they are away. Normally there is one."""
        self.follow()
        table = self._overlay.members
        if table.me.chain:  # the network has certificates
            return list(self._members_by_site.get(site, ()))
        ids_with_name = [row.entry.peer_id for row in table.members() if row.entry.name == site]
        return [*filter(table.is_live, ids_with_name)] or ids_with_name[:1]

    def members_of_all(self, sites: Iterable[str]) -> frozenset[str]:
        """Return the ids of the members of several sites."""
        return frozenset(peer for site in sites for peer in self.members_of(site))

    def is_excluded(self, site: str) -> bool:
        """Whether a site's member was revoked, and none has taken its place."""
        self.follow()
        return self._members_by_site.get(site) == []

    def name_in(self, entry: MemberEntry) -> str:
        """Return a member's site, or else the name that it has chosen. If the chosen name belongs
        to a site, return the short id, so that the member cannot pose as that site.
        """
        if site := self.of(entry.peer_id):
            return site
        # Without certificates (an empty chain), any member may take a site's name.
        is_taken = entry.chain and entry.name.casefold() in self.listed
        return short(entry.peer_id) if is_taken else entry.name

    def name_of(self, peer: str) -> str:
        """Return the name to show for a member: `name_in`, or its short id if that name is empty or
        ambiguous. Machines that were cloned from one image have the same name.
        """
        table = self._overlay.members
        site = self.of(peer)
        name = site if (entry := table.get(peer)) is None else self.name_in(entry)
        if site:
            # The site's name is ambiguous if another member stands for that site. An empty list
            # means that none does, because its member was revoked.
            return site if self._members_by_site.get(site) in ([peer], []) else short(peer)
        own_count = 1 if table.is_live(peer) else 0
        is_ambiguous = self._name_counts[name] > own_count
        return short(peer) if not name or is_ambiguous else name

    def names(self, *, others: Iterable[Member] = (), ids: Iterable[str] = ()) -> MemberNames:
        """Return the index that resolves a name that a user types.

        It has the members in the table, the sites' members that the table has dropped, the `others`
        (such as relays and former members), and further `ids`.
        """
        self.follow()
        table = self._overlay.members
        known = [KnownMember(peer) for peer in ids]
        known += (KnownMember(peer, site=site) for peer, site in self._site_by_member.items())
        for row in (*table.members(), *others):
            entry = row.entry
            member = KnownMember(
                entry.peer_id,
                name=entry.name,
                host=entry.name.rpartition(":")[0],
                site=self.of(entry.peer_id),
                state=str(row.state),
                is_revoked=row.state is State.REVOKED,
            )
            known.append(member)
        if not table.me.chain:
            return MemberNames(known)
        # The names of sites count even if these have no member yet.
        invited = (site for site, expires_at in self.invited.items() if expires_at > time.time())
        return MemberNames(known, (*self.listed, *self.enrolled, *invited))

    def add(self, peer: str, site: str) -> None:
        """Record the site of a member that is not in the member table: this peer has just certified
        it, or has seen its certificate in a message.
        """
        self.follow()
        self._apply_claims(self._site_by_member | {peer: site})

    def follow(self) -> None:
        """Update the sites from the member table, if that has changed. The first call loads the
        stored sites.
        """
        table = self._overlay.members
        if self._table_version == table.version:
            return
        if self._table_version == NOT_LOADED:
            self._members_by_site = json.loads(self._store.get(STORED, "{}"))
            self._site_by_member = self._by_member()
            self._former = json.loads(self._store.get(FORMER, "{}"))
        self._table_version = table.version
        self._name_counts = Counter(entry.name for entry in table.live())
        entries = (row.entry for row in table.members())
        certified = {entry.peer_id: site for entry in entries if (site := site_of(entry.chain))}
        remembered = {
            peer: site for peer, site in self._site_by_member.items() if peer not in certified
        }
        self._apply_claims(certified | remembered)

    def _apply_claims(self, claims: dict[str, str]) -> None:
        """Rebuild and store the members of all sites from `claims`, which has each member's site.

        A member with a new key is replaced by its successor, and any other revoked one is dropped.
        Their old ids go to `_former`.
        """
        # Begin with the sites whose member was revoked, so that `is_excluded` stays true for them.
        by_site: dict[str, list[str]] = {
            site: [] for site, ids in self._members_by_site.items() if not ids
        }
        for peer, site in claims.items():
            # The member's id after all changes of its key; empty if it was excluded.
            current_id = self._overlay.members.revocations.successor(peer)
            members = by_site.get(site, [])
            # The new id inherits the site, unless it is certified for another site.
            keeps_site = current_id and claims.get(current_id, site) == site
            by_site[site] = sorted({*members, current_id}) if keeps_site else members
        by_site = dict([*by_site.items()][-MAX_KNOWN:])
        self.listed.update(site.casefold() for site in by_site)
        if by_site != self._members_by_site:
            self._members_by_site = by_site
            self._site_by_member = self._by_member()
            former_sites = {
                peer: site for peer, site in claims.items() if peer not in self._site_by_member
            }
            self._former = dict([*(self._former | former_sites).items()][-MAX_KNOWN:])
            self._remember({STORED: json.dumps(by_site), FORMER: json.dumps(self._former)})

    def _by_member(self) -> dict[str, str]:
        return {peer: site for site, members in self._members_by_site.items() for peer in members}
