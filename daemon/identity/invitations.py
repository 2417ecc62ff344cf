"""Makes tickets, certifies the newcomers that redeem them, and renews members' certificates.

A newcomer may show its ticket to any member, which then passes the request on to the issuers. A
renewal (`Registrar.renew`) needs no ticket. `Denied(kind, text)` is the refusal that the other peer
gets; programs decide by its `kind`. In this module, `invitation` means a ticket's row in the store.

Rules kept here:
- only the hash of a ticket's secret is stored, so a reader of the database cannot redeem it;
- a use is stored before the certificate is given. The same key may ask again if the answer was
  lost, which counts as no further use;
- tickets that were used up or have expired are remembered, so that the refusal can say why;
- the holder of a valid ticket may see a *preview* of a job before it joins, which counts as no use.
"""

from __future__ import annotations

import hashlib
import math
import secrets
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any, Protocol

import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from daemon.identity.credentials import Credentials
from daemon.identity.relays import relay_addresses
from daemon.identity.renewal import issuers
from daemon.storage.store import Store, StoredTicket
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from overlay.enrolment.dialling import PASS_ON_S
from overlay.enrolment.messages import AWAY, Apply, Ask, Denied, Unreachable
from overlay.enrolment.preview import Accept, Preview, pass_question_on
from overlay.enrolment.protocol import pass_on
from overlay.enrolment.tickets import SECRET_BYTES, Ticket, is_ticket, read_ticket, write_ticket
from overlay.identity.certificates import ROLES, Chain, Role, check_chain, read_chain
from overlay.identity.keys import key_id
from overlay.runtime import Overlay
from overlay.wire.entries import State
from overlay.wire.revocation import Revocation

MAX_TTL_S = 30 * 86400.0
MAX_USES = 10_000
MAX_ASKED = 4  # the maximum number of issuers' addresses that are tried for one ticket
UNKNOWN = (
    "no member that answers knows the ticket: it was altered, or made long ago, or its maker is"
    " away; ask for a new one"
)
USED = "the ticket was used already: ask for a new one"
SHOWN = 8  # how many digits of a ticket's id are shown
# How many previews of a job are prepared at the same time. Overflow rule: the ticket's holder is
# told to try again.
MAX_PREVIEWS = 4
# The time limit for asking the issuers, so that the ticket's holder gets an answer before its
# handshake times out.
ASKING_S = 1.75 * PASS_ON_S


class InvitationRefused(Exception):
    """This peer makes no such ticket; the message says why."""


class SiteRegister(Protocol):
    """Knows for which site each ticket was made (`daemon.site_tickets`). Tickets are named by their
    hashes.

    - `bind` stores a ticket's site, and `site_of` returns it, or ''.
    - `check_admission` raises Denied if the site has a member that cannot be replaced.
    - `admit` returns the site of a peer that has just used a ticket, and revokes that site's
      previous member.
    - `site_for_issuer` returns the site for the next certificate of an issuer that has none, or ''.
    - `on_changed` is called after a ticket was made, used or cancelled.
    """

    async def bind(self, ticket: str, site: str, expires_at: int) -> None: ...
    def site_of(self, ticket: str) -> str: ...
    def check_admission(self, ticket: str, newcomer: str) -> None: ...
    async def admit(self, ticket: str, newcomer: str) -> str: ...
    def site_for_issuer(self, issuer: str) -> str: ...
    def on_changed(self) -> None: ...


class Registrar:
    """Makes, checks and cancels this member's tickets (`overlay.enrolment.protocol.Registrar`)."""

    def __init__(
        self,
        credentials: Credentials,
        store: Store,
        overlay: Overlay,
        exclude: Callable[[Revocation], Awaitable[bool]],
        report: Callable[[str, dict[str, Any]], None],
        preview: Callable[[str, str], Awaitable[Preview]],
        sites: SiteRegister | None = None,
    ) -> None:
        """`exclude` stores and spreads a revocation, and returns False if the revocation is not
        valid.

        `preview(job_name, ticket_id)` returns a job for a ticket's holder to look at, or raises
        Denied.
        """
        self._credentials = credentials
        self._store = store
        self._overlay = overlay
        self._exclude = exclude
        self._report = report
        self._preview = preview
        self._sites = sites
        self._previews = trio.CapacityLimiter(MAX_PREVIEWS)
        # One request to the issuers at a time, because strangers can cause them.
        self._asking = trio.Lock()

    @property
    def authority(self) -> bytes:
        """The certificate of the network's authority, in DER."""
        return self._credentials.authority

    async def invite(
        self, addresses: tuple[str, ...], *, ttl_s: float, uses: int, role: Role, site: str = ""
    ) -> tuple[str, Ticket]:
        """Make a ticket, and return it as text and as an object. Raises InvitationRefused,
        StoreFailed."""
        self.check(ttl_s, uses, role)
        secret = secrets.token_bytes(SECRET_BYTES)
        expires_at = int(time.time() + ttl_s)
        invitation = StoredTicket(_hash(secret), role, uses, expires_at)
        # Store the site first, so that a site's ticket never exists without its site.
        if site and self._sites is not None:
            await self._sites.bind(invitation.hash, site, expires_at)
        await self._store.in_thread(self._store.add_invitation, invitation)
        names_relay = not set(addresses).isdisjoint(relay_addresses(self._overlay.table))
        ticket = Ticket(self._credentials.network, addresses, secret, expires_at, names_relay)
        self._on_changed()
        self._report(
            "invitation.made", {"role": role, "uses": uses, "expires_at": expires_at, "site": site}
        )
        return write_ticket(ticket), ticket

    async def tickets(self) -> list[tuple[StoredTicket, list[str]]]:
        """Return the tickets that can still be used, each with the peers that have used it."""
        invitations = await self._store.in_thread(self._store.invitations, time.time())
        return [(ticket, used) for ticket, used in invitations if len(used) < ticket.uses]

    def site_of(self, invitation: StoredTicket) -> str:
        """The site for which a ticket is, or ''."""
        return "" if self._sites is None else self._sites.site_of(invitation.hash)

    async def cancel(self, text: str) -> str:
        """Cancel a ticket, named by its text or the beginning of its id. Returns its id. Raises
        InvitationRefused, StoreFailed."""
        try:
            wanted = _hash(read_ticket(text).secret) if is_ticket(text) else text
        except ValueError as error:
            raise InvitationRefused(str(error)) from None
        ids = [ticket.hash for ticket, _ in await self.tickets() if ticket.hash.startswith(wanted)]
        if len(ids) != 1 or not wanted:
            count = "no ticket" if not ids else "more than one ticket"
            raise InvitationRefused(f"{count} has this id; to list them: gossipctl tickets")
        await self._store.in_thread(self._store.cancel_invitation, ids[0])
        self._on_changed()
        self._report("invitation.cancelled", {"id": ids[0][:SHOWN]})
        return ids[0]

    async def admit(self, secret: bytes, key: Ed25519PublicKey) -> Chain:
        """Redeem a ticket, and return the new member's certificate chain. Raises Denied."""
        newcomer = key_id(key)
        if newcomer in self._overlay.members.revocations:
            raise Denied("revoked", "this peer's key was revoked: start with a new data directory")
        invitation = self._valid_invitation(secret)
        sites = self._sites
        role = invitation.role
        if sites is not None and sites.site_of(invitation.hash):
            sites.check_admission(invitation.hash, newcomer)
            # A member may redeem a ticket to get a site. It keeps its role if that is higher than
            # the ticket's. ROLES begins with the highest role.
            if (known := self._overlay.members.get(newcomer)) is not None:
                role = min(role, read_chain(known.chain).role, key=ROLES.index)
            if role != "member" and not self._credentials.is_founder:
                raise Denied("role", "only the founder gives an issuer a site: ask it for a ticket")
        if not await self._store.in_thread(self._store.redeem, invitation.hash, newcomer):
            raise Denied("used", USED)
        site = "" if sites is None else await sites.admit(invitation.hash, newcomer)
        chain = self._certify(key, role, site)
        self._on_changed()
        self._report("member.enrolled", {"peer": newcomer, "role": role})
        return chain

    def _on_changed(self) -> None:
        if self._sites is not None:
            self._sites.on_changed()

    def _valid_invitation(self, secret: bytes) -> StoredTicket:
        """Return the stored ticket with this secret, even if it is used up. Raises Denied."""
        if not self._credentials.may_enrol:
            raise Denied("role", "that member is no issuer (any more): ask for another ticket")
        invitation = self._store.invitation(_hash(secret))
        if invitation is None:
            raise Denied("unknown", UNKNOWN)
        # A cancelled ticket stays in the store, with `expires_at` 0.
        if not invitation.expires_at:
            raise Denied("expired", "the ticket was cancelled: ask for a new one")
        if time.time() >= invitation.expires_at:
            raise Denied("expired", "the ticket has expired: ask for a new one")
        return invitation

    async def show_job(self, asked: Ask, accept: Accept, *, passes_on: bool) -> Preview:
        """Return the job that a ticket's holder asks to see. Raises Denied.

        If this peer does not know the ticket and `passes_on` is true, the issuers are asked.
        `accept` tells the holder that the ticket is valid, before the job is prepared.
        """
        try:
            invitation = self._valid_invitation(asked.secret)
        except Denied as error:
            # These two kinds mean that another issuer may have made the ticket.
            if not passes_on or error.kind not in ("unknown", "role"):
                raise
            return await self._job_of_issuers(asked, accept)
        if all(usable.hash != invitation.hash for usable, _ in await self.tickets()):
            raise Denied("used", USED)
        if not self._previews.available_tokens:
            raise Denied("busy", "the member is showing its job to others: try again in a minute")
        async with self._previews:
            await accept()
            return await self._preview(asked.job, invitation.hash[:SHOWN])

    async def _job_of_issuers(self, asked: Ask, accept: Accept) -> Preview:
        """Ask the issuers to show the job to the holder of a ticket that was not made here."""
        issuer_addresses = issuers(self._overlay, "member")[:MAX_ASKED]
        silent = {issuer for issuer, _ in issuer_addresses}  # they have not answered yet
        is_accepted = False
        # The time limit and the lock cover only the search for the ticket's maker. Once the maker
        # has accepted the ticket, both end: a large job takes long to transfer, and peers that join
        # must not wait for that.
        with trio.move_on_after(ASKING_S) as limit:
            async with AsyncExitStack() as held_lock:

                async def on_accepted() -> None:
                    nonlocal is_accepted
                    is_accepted = True
                    limit.deadline = math.inf
                    await held_lock.aclose()
                    await accept()

                await held_lock.enter_async_context(self._asking)
                for issuer, address in issuer_addresses:
                    try:
                        network = self._overlay.network
                        return await pass_question_on(network, address, asked, on_accepted)
                    except Unreachable:
                        if is_accepted:
                            reason = "the connection to the ticket's maker was lost: try again"
                            raise Denied("busy", reason) from None
                    except Denied as error:
                        silent.discard(issuer)
                        if error.kind != "unknown" or is_accepted:
                            raise
        raise self._not_found(silent)

    async def ask_issuers(self, application: Apply) -> Chain:
        """Pass a newcomer's request on to the issuers, and return the certificate chain from the
        issuer that has made its ticket. Raises Denied.
        """
        issuer_addresses = issuers(self._overlay, "member")[:MAX_ASKED]
        silent = {issuer for issuer, _ in issuer_addresses}
        async with self._asking:
            for issuer, address in issuer_addresses:
                try:
                    return await pass_on(
                        self._overlay.network, address, application, authority=self.authority
                    )
                except Unreachable:
                    continue
                except Denied as error:
                    if error.kind != "unknown":
                        raise
                    silent.discard(issuer)
        raise self._not_found(silent)

    def _not_found(self, silent: set[str]) -> Denied:
        """Return the refusal for a ticket that no issuer has recognized.

        Only a ticket's maker knows the ticket, and it may be an issuer that is absent or has not
        answered (`silent`). The kind "away" then means "try again later".
        """
        if silent:
            return Denied("away", AWAY)
        for member in self._overlay.members.members():
            is_absent = member.state not in (State.ALIVE, State.REVOKED)
            if is_absent and read_chain(member.entry.chain).role != "member":
                return Denied("away", AWAY)
        return Denied("unknown", UNKNOWN)

    async def renew(
        self, chain: Chain, key: Ed25519PublicKey, revocation: Revocation | None
    ) -> Chain:
        """Issue a new certificate for the member with this `chain`. Raises Denied or
        BadCertificate.

        If `key` is a new key, the member must also send a `revocation` of its old id that names the
        new id as its successor.
        """
        member = check_chain(chain, self.authority, time.time())
        new_id = key_id(key)
        revocations = self._overlay.members.revocations
        is_known = self._overlay.table.get(member.peer_id) is not None
        # For a member that is not in the table, the revocation of its issuer counts too.
        revoked_by = revocations.against(member, known=is_known)
        # A member whose answer was lost may ask again for the same key, although its old id is
        # revoked already. A revocation's `key` is the pair of the revoked id and its successor.
        is_repeated = revoked_by is not None and revoked_by.key == (member.peer_id, new_id)
        if (revoked_by is not None and not is_repeated) or new_id in revocations:
            raise Denied("revoked", "this peer was revoked")
        if not self._credentials.may_enrol:
            raise Denied("role", "that member is no issuer")
        if member.is_relay and new_id != member.peer_id:
            raise Denied("role", "a relay keeps its key, so that it can be removed")
        site = member.site
        if member.role == "issuer" and not site and self._sites is not None:
            site = self._sites.site_for_issuer(member.peer_id)
        new_chain = self._certify(key, member.role, site, is_relay=member.is_relay)
        # Revoke the old id before a new key's certificate is given. Otherwise one member would have
        # two valid ids.
        if new_id != member.peer_id:
            names_successor = revocation is not None and revocation.key == (member.peer_id, new_id)
            if revocation is None or not names_successor or not await self._exclude(revocation):
                raise Denied("malformed", "a new key needs a revocation of the old id naming it")
        return new_chain

    def _certify(
        self, key: Ed25519PublicKey, role: Role, site: str, *, is_relay: bool = False
    ) -> Chain:
        try:
            return self._credentials.certify(key, role, site=site, is_relay=is_relay)
        except ValueError as error:
            raise Denied("role", str(error)) from None

    def check(self, ttl_s: float, uses: int, role: str) -> None:
        """Raise InvitationRefused if this peer may not make a ticket with these properties."""
        credentials = self._credentials
        if credentials.peer_id in self._overlay.members.revocations:
            raise InvitationRefused("this peer was excluded from the network")
        if not credentials.may_enrol and credentials.deputy_key is not None:
            raise InvitationRefused(
                Message(
                    "the founder invites others",
                    Remedy(
                        "if its machine is lost, this deputy can take over: gossipctl takeover",
                        page=f"if its machine is lost, {ASK_OPERATOR} to take over",
                    ),
                )
            )
        if not credentials.may_enrol:
            raise InvitationRefused(
                Message(
                    "this peer is no issuer: ask the founder, or a member whose role is issuer"
                    " (gossipctl members)",
                    page="this site cannot invite others: ask the founder",
                )
            )
        if role not in ("member", "issuer"):
            raise InvitationRefused(f"{role!r} is no role: member or issuer")
        if role == "issuer" and not credentials.is_founder:
            raise InvitationRefused("only the network's founder appoints issuers")
        if not 1 <= ttl_s <= MAX_TTL_S:
            raise InvitationRefused("a ticket is valid for 1 second to 30 days")
        if not 1 <= uses <= MAX_USES:
            raise InvitationRefused(f"a ticket has 1 to {MAX_USES:,} uses")


def _hash(secret: bytes) -> str:
    return hashlib.sha256(b"gossipd invitation" + secret).hexdigest()
