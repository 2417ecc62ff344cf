"""Makes sure that each site of a study is represented by the right member.

A member gets its site in its certificate, by redeeming a ticket that was made for that site.

A leader needs no ticket. If it has no site, it takes the first one on the roster that it has
submitted. A leader that is the founder certifies itself for that site (`_own_site_to_take`). Any
other leader asks the founder for a renewed certificate, which gets the site only if the founder
does not train (`site_for_issuer`).

Rules kept here:
- a site has one valid ticket at each issuer, for one use: a new ticket cancels the previous ticket;
- a ticket for a site that has a member replaces that member, which is revoked when the ticket is
  used. Only the founder can revoke every member, so only the founder invites a replacement;
- an existing member that uses a ticket without a site keeps the site that it has;
- issuers tell all members which sites are invited and which have joined, but no ticket's secret;
- the site is stored beside its ticket, under a key that earlier releases ignore. After a downgrade,
  such a ticket admits a member without a site.
"""

from __future__ import annotations

import difflib
import json
import logging
from collections.abc import Awaitable, Callable

import trio

from daemon.catalogue import Catalogue
from daemon.identity.credentials import Credentials
from daemon.identity.invitations import InvitationRefused
from daemon.identity.renewal import NotRenewed
from daemon.job.local_job import LocalJob
from daemon.job.state.topics import SITES
from daemon.storage.store import Store
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from gossipd.system import shell
from learner.job.sections.study import MAX_SITES, why_no_sites
from overlay.enrolment.messages import Denied
from overlay.identity.certificates import read_chain
from overlay.identity.ids import short
from overlay.membership.signatures import seal
from overlay.runtime import Overlay
from overlay.wire.revocation import Revocation

log = logging.getLogger("gossipd")

STORED = "site_tickets"  # the store's key for each site's ticket: its hash, and when it expires
# In a notice, this stands in place of a ticket's expiry time for a site that has joined.
JOINED = 0
# The most tickets, and the most joined sites, in a notice. Overflow rule: the newest tickets stay,
# and the sites that come last in the alphabet.
MAX_PUBLISHED = MAX_SITES
# The longest pause of `SiteTickets.keep`, and its pause after a certificate could not be stored.
LOOK_S = 60.0
# The first pause before this peer asks again for its site, doubling up to LOOK_S. The founder may
# get the job only a moment after the request.
FIRST_RETRY_S = 1.0
NO_SITE = "this peer is not certified for %s (%s); ask the founder for: gossipctl invite --site %s"


class SiteTickets:
    """The tickets that this member has made for sites. Implements
    `daemon.identity.invitations.SiteRegister`.

    When a ticket is made, `check` comes first, and then `bind`. When a peer redeems it,
    `check_admission` comes before the ticket counts as used, and `admit` afterwards.
    """

    def __init__(
        self,
        credentials: Credentials,
        store: Store,
        overlay: Overlay,
        catalogue: Catalogue,
        exclude: Callable[[Revocation], Awaitable[bool]],
    ) -> None:
        """`exclude` stores and spreads a revocation."""
        self._credentials = credentials
        self._store = store
        self._overlay = overlay
        self._catalogue = catalogue
        self._exclude = exclude
        self._local = catalogue.first.local
        # Knows the members of each site. `held()` lists the sites that have a certified member.
        self._sites = self._local.sites
        # By site: the hash of its newest ticket, and the Unix time at which that expires.
        self._tickets: dict[str, tuple[str, int]] = json.loads(store.get(STORED, "{}"))
        # By site: when its unused ticket expires. None until that is read from the store.
        self._open_tickets: dict[str, int] | None = None
        self._lock = trio.Lock()

    def listed(self) -> list[str]:
        """The sites on the rosters of all jobs."""
        jobs = [job.posted.job for job in self._catalogue.shown() if job.posted is not None]
        return [*dict.fromkeys(site for job in jobs for site in job.study.sites)]

    # Tickets.

    def check(self, site: str) -> Message:
        """Check whether a ticket for this site may be made. Returns a warning for the issuer, which
        may be empty. Raises InvitationRefused.
        """
        if problem := why_no_sites([site]):
            raise InvitationRefused(problem)
        listed = self.listed()
        members = self._sites.members_of(site)
        if site not in listed and not members and (meant := self._misspelt_site(site, listed)):
            remedy = Remedy(
                "If it is another site, add it to study.sites first, and submit the job again",
                page="If it is another site, give it a name that differs more",
            )
            raise InvitationRefused(
                Message(
                    f"{site!r} is not on the roster; did you mean {meant!r}?",
                    remedy,
                    page=f"“{site}” is not a site of the study; did you mean “{meant}”?",
                )
            )
        if reason := self._why_not_replaced(members):
            raise InvitationRefused(reason.prefixed(f"{site} has a member already: "))
        if members:
            return Message(
                f"{site} has a member already ({short(members[0])}). It is revoked when another"
                " peer uses this ticket",
                Remedy(
                    "if you do not want that: gossipctl tickets cancel",
                    page="if you do not want that, do not send the invitation",
                ),
            )
        if listed and site not in listed:
            return Message(
                f"{site} is not on the roster ({', '.join(listed)}), so no job waits for it.",
                Remedy(
                    "Add it in a new version, which the others approve: gossipctl job repeat"
                    f" --with {shell.quote(site)}",
                    page="Repeat the study to add it; the other sites then approve again",
                ),
                page=f"{site} is not a site of the study, so the study does not wait for it.",
            )
        return NO_MESSAGE

    def _misspelt_site(self, site: str, listed: list[str]) -> str:
        """Return the site of which this name is a misspelling, or ''. 'Site 5' is no misspelling of
        'Site 4' while that site has a live member."""
        is_live = self._overlay.members.is_live
        absent = [name for name in listed if not any(map(is_live, self._sites.members_of(name)))]
        # A name that differs only in upper and lower case wins over a merely similar name.
        equal_but_for_case = [
            name for name in [*listed, *self._sites.held()] if name.casefold() == site.casefold()
        ]
        similar = difflib.get_close_matches(site, absent, n=1, cutoff=0.75)
        return next(iter(equal_but_for_case + similar), "")

    def _why_not_replaced(self, members: list[str]) -> Message:
        """Say why a ticket may not replace these members; empty if it may.

        Revoking an issuer or the leader of a job has further consequences, so the owner has to do
        that explicitly.
        """
        leaders = {job.posted.brief()["author"] for job in self._catalogue.shown() if job.posted}
        for peer in members:
            entry = self._overlay.members.get(peer)
            if peer == self._overlay.my_id:
                return Message("this peer", page="this computer")
            if not self._credentials.is_founder:
                return Message("only the founder invites a replacement")
            # The role "member" is that of all who are no issuers.
            if peer in leaders or (entry and read_chain(entry.chain).role != "member"):
                return Message(
                    "it may invite others or has submitted a job",
                    Remedy(f"first: gossipctl revoke {peer}", page=f"{ASK_OPERATOR} to revoke it"),
                )
        return NO_MESSAGE

    async def bind(self, ticket: str, site: str, expires_at: int) -> None:
        """Store that the ticket with the hash `ticket` is for a site. Raises StoreFailed."""
        async with self._lock:
            others = {name: entry for name, entry in self._tickets.items() if name != site}
            # Cancel the site's previous ticket, and the oldest ones above MAX_PUBLISHED. If those
            # were only forgotten here, they would admit members without a site.
            dropped = [*others][: max(0, len(others) + 1 - MAX_PUBLISHED)]
            for name in {site, *dropped} & self._tickets.keys():
                await self._store.in_thread(self._store.cancel_invitation, self._tickets[name][0])
                others.pop(name, None)
            tickets = others | {site: (ticket, expires_at)}
            await self._store.in_thread(self._store.put, {STORED: json.dumps(tickets)})
            self._tickets = tickets

    def site_of(self, ticket: str) -> str:
        """The site of the ticket with this hash, or ''."""
        return next((site for site, (known, _) in self._tickets.items() if known == ticket), "")

    def check_admission(self, ticket: str, newcomer: str) -> None:
        """Raise Denied if the ticket's site has a member that cannot be replaced."""
        site = self.site_of(ticket)
        others = [peer for peer in self._sites.members_of(site) if peer != newcomer]
        if self._why_not_replaced(others):
            raise Denied("used", f"{site} has a member already: ask the founder for a new ticket")

    async def admit(self, ticket: str, newcomer: str) -> str:
        """Return the site of a peer that has just used this ticket, or ''. The site's previous
        member is revoked. Raises StoreFailed.
        """
        if not (site := self.site_of(ticket)):
            return self._sites.of(newcomer)
        credentials = self._credentials
        for peer in self._sites.members_of(site):
            # `authority_key` is the network's key, with which the founder can revoke any member.
            if peer != newcomer and credentials.authority_key is not None:
                signer = credentials.signer()
                reason = f"replaced as {site} by {short(newcomer)}"
                revocation = signer.revocation(peer, reason, self._overlay.members.get(peer))
                # `seal` signs it with that key, which needs no chain of certificates.
                await self._exclude(
                    seal(revocation, credentials.authority_key, signer.network, chain=())
                )
        self._sites.add(newcomer, site)
        return site

    def on_changed(self) -> None:
        """Note that a ticket was made, used or cancelled."""
        self._open_tickets = None
        self._local.touch()

    # What all members know.

    async def keep(self, certify_own: Callable[[str], Awaitable[None]]) -> None:
        """Get this peer a certificate for its own site where that is due, by `certify_own(site)`.
        Also exchange with the other members which sites are invited. Runs until cancelled.
        """
        retry_s = FIRST_RETRY_S
        retry_at = trio.current_time()
        snapshots = self._catalogue.snapshots
        # How often the data directory was set back to a snapshot. That cancels all tickets, so they
        # are read again.
        restore_count = snapshots.count
        while True:
            site = self._own_site_to_take()
            if site and trio.current_time() >= retry_at:
                try:
                    await certify_own(site)
                except OSError as error:
                    log.error("the certificate for %s cannot be stored yet: %s", site, error)
                    await trio.sleep(LOOK_S)
                    continue
                except NotRenewed as error:
                    if retry_s == LOOK_S:  # the quick retries have all failed
                        log.warning(NO_SITE, site, error, shell.quote(site))
                    retry_at = trio.current_time() + retry_s
                    retry_s = min(2 * retry_s, LOOK_S)
            if self._open_tickets is None or restore_count != snapshots.count:
                restore_count = snapshots.count
                self._open_tickets = self._unused()
            self._publish_sites(self._open_tickets)
            self._read_published_sites()
            with trio.move_on_after(retry_s if site else LOOK_S):
                await self._catalogue.news()

    def _own_site_to_take(self) -> str:
        """Return the site for which this peer should now get a certificate, or ''."""
        credentials = self._credentials
        # Only an issuer (`may_enrol`) takes a site, unless it is a deputy or has a site already.
        if (
            not credentials.may_enrol
            or credentials.deputy_key is not None
            or credentials.certified.site
        ):
            return ""
        site = self._free_first_site(credentials.peer_id, self._catalogue.trained())
        if not site or credentials.is_founder:
            return site
        # Ask the founder only if it is live and does not train; otherwise it would not give the
        # site.
        non_training = [entry for entry in self._overlay.members.live() if not entry.learner]
        has_such_founder = any(read_chain(entry.chain).role == "founder" for entry in non_training)
        return site if has_such_founder else ""

    def site_for_issuer(self, issuer: str) -> str:
        """Return the site that an issuer without a site gets with its next certificate, or ''. It
        gets one only if it trains, and this peer, which signs the certificate, does not.
        """
        members = self._overlay.members
        entry = members.get(issuer)
        if members.me.learner or entry is None or not entry.learner:
            return ""
        return self._free_first_site(issuer, self._catalogue.shown())

    def _free_first_site(self, leader: str, jobs: list[LocalJob]) -> str:
        """Return the first site of the roster that `leader` has submitted; '' if that site is
        taken, or another peer is invited for it.
        """
        sites = self._sites
        posted = filter(None, (job.posted for job in jobs))
        studies = [offer.job.study for offer in posted if offer.brief()["author"] == leader]
        site = next((study.sites[0] for study in studies if study.sites), "")
        # A site whose member was revoked (`is_excluded`) is not free either.
        is_taken = sites.members_of(site) or sites.is_excluded(site)
        return "" if is_taken or site in sites.invited or site in self._tickets else site

    def _unused(self) -> dict[str, int]:
        """Return the expiry time of each site's ticket, unless the ticket was used or cancelled."""
        if not self._tickets:
            return {}
        # Read all stored tickets that expire after `after`. That includes these tickets even if
        # they have expired, but not if they were cancelled, which sets the stored expiry to 0.
        after = min(expires_at for _, expires_at in self._tickets.values()) - 1
        unused = {
            invitation.hash for invitation, used in self._store.invitations(after) if not used
        }
        return {site: at for site, (ticket, at) in self._tickets.items() if ticket in unused}

    def _publish_sites(self, tickets: dict[str, int]) -> None:
        """`tickets` has the expiry times of this issuer's open tickets, by site."""
        notices = self._catalogue.notices
        overlay = self._overlay
        if not self._credentials.may_enrol:
            return
        sites = tickets | dict.fromkeys(sorted(self._sites.held())[-MAX_PUBLISHED:], JOINED)
        is_new = sites != (notices.read_own(SITES) or {})
        # Publish only while this peer's certificate is valid by its own clock.
        if is_new and overlay.signer.knows(overlay.members.me):
            notices.publish(SITES, sites)

    def _read_published_sites(self) -> None:
        invited: dict[str, int] = {}
        enrolled: set[str] = set()
        for notice, sites in self._catalogue.notices.read_signed(SITES):
            # A plain member may not make tickets, so its notice does not count.
            if read_chain(notice.proof.chain).role == "member":
                continue
            for site, at in sites.items():
                if at == JOINED:
                    enrolled.add(site)
                else:
                    invited[site] = max(at, invited.get(site, 0))
        if invited != self._sites.invited or enrolled != self._sites.enrolled:
            self._sites.invited = invited
            self._sites.enrolled = frozenset(enrolled)
            self._local.touch()
