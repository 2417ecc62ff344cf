"""Stores the member table, so that a restarted daemon finds its network by itself.

Rules kept here:
- only changes are written, so an idle daemon does not touch the disk;
- former members are stored apart from the members, with the time at which their absence began.
  Their signatures are not checked again, because there may be thousands;
- a stored member whose certificate is not valid by this machine's clock is loaded as a former
  member. So it is still dialled, in case its certificate was renewed. Its row stays among the
  members, because the clock may be wrong, as before NTP has set it;
- a row that cannot be read is skipped, and is never fatal.
"""

from __future__ import annotations

import base64
import logging
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

import msgspec
import trio

from daemon.storage.store import Store, StoreFailed
from overlay.identity.certificates import BadCertificate, read_chain
from overlay.identity.ids import short
from overlay.membership.former import Absent
from overlay.membership.signatures import Forged, Signer
from overlay.membership.table import FORGET_S, Membership
from overlay.wire.codec import WireError
from overlay.wire.entries import Member, MemberEntry, State
from overlay.wire.messages import CONTROL, Revoked
from overlay.wire.revocation import Revocation

log = logging.getLogger("gossipd")


@dataclass(frozen=True, slots=True)
class _NotValidNow:
    """A stored member whose certificate is not valid now, according to this machine's clock.

    The certificate is valid from `begins_at` to `expires_at`, in Unix seconds.
    """

    member: Member
    begins_at: float
    expires_at: float


class MemberKeeper:
    """Loads one member table from the store, and saves its changes."""

    def __init__(self, store: Store) -> None:
        self._store = store
        # The attributes `_saved…` mirror what the database has, so that only changes are written.
        self._saved: dict[str, Member] = {}
        self._saved_former: dict[str, Member] = {}
        self._saved_revocations: dict[str, Revocation] = {}
        self._saved_values: dict[str, str] = {}
        # The table's version and the network's id at the last complete save.
        self._saved_version = (-1, "")
        self._not_valid_now: dict[str, _NotValidNow] = {}

    def revoked(self, sign_again: Callable[[Revocation], Revocation] | None) -> list[Revocation]:
        """Return the stored revocations that still count.

        Up to protocol version 6, issuers could revoke members that others had certified. Such
        revocations count only after the founder has signed them again. `sign_again` does that; it
        is None at all other members.
        """
        revocations, by_issuers = stored_revocations(self._store)
        self._saved_revocations = {_key(revocation): revocation for revocation in revocations}
        for revocation in by_issuers:
            if sign_again is not None:
                revocations.append(sign_again(revocation))
            else:
                log.warning(
                    "the revocation of %s by an issuer does not count any more until the founder's"
                    " daemon has run with this version",
                    short(revocation.peer_id),
                )
        return revocations

    async def remember_revocations(
        self, revocations: Iterable[Revocation], ended: Iterable[str] = ()
    ) -> None:
        """Store revocations, and delete those whose `_key` is in `ended`. Call this before
        other members hear of a revocation. Raises StoreFailed.
        """
        by_key = {_key(r): r for r in revocations}
        ended = list(ended)
        rows = [(key, CONTROL.encode(Revoked((r,)))) for key, r in by_key.items()]
        await self._store.in_thread(self._store.put_revocations, rows, ended)
        remaining = {key: r for key, r in self._saved_revocations.items() if key not in ended}
        self._saved_revocations = remaining | by_key

    def remembered(self, signer: Signer | None) -> list[Member]:
        """Return the stored members whose entries `signer` accepts now; all if it is None.

        Call this before `former` and `returned`, which deal with the members whose certificates are
        not valid now.
        """
        members = []
        for row in self._store.members():
            try:
                members.append(_member(row))
            except (KeyError, TypeError, ValueError) as error:
                log.warning("a remembered member cannot be read: %s", error)
        self._saved = {member.entry.peer_id: member for member in members}
        return [m for m in members if signer is None or self._has_valid_entry(m, signer)]

    def former(self) -> list[Absent]:
        """Return the stored former members, and the members that `remembered` has left out because
        their certificates are not valid now.
        """
        former = []
        now = time.time()
        for row in self._store.former_members():
            try:
                absent_s = max(0.0, now - row.pop("absent_since"))
                member = _member(row)
                if member.entry.chain:
                    read_chain(member.entry.chain)  # raises if the certificates are damaged
                former.append(Absent(member, absent_s))
            except (KeyError, TypeError, ValueError, BadCertificate) as error:
                log.warning("a former member cannot be read: %s", error)
        self._saved_former = {member.entry.peer_id: member for member, _ in former}
        # Add those without a valid certificate, unless they are revoked. They count as dead or left
        # since FORGET_S, the time after which the table makes a member a former member.
        for invalid in self._not_valid_now.values():
            entry = invalid.member.entry
            state = invalid.member.state
            if state is not State.REVOKED:
                state = State.LEFT if state is State.LEFT else State.DEAD
                former.append(Absent(Member(entry, state), FORGET_S))
        return former

    def returned(self, signer: Signer) -> list[Member]:
        """Return the stored members whose certificates were not valid before, and are valid now
        because the clock was set."""
        now = time.time()
        not_valid_before = self._not_valid_now.values()
        valid = [
            stored.member
            for stored in not_valid_before
            if stored.begins_at <= now < stored.expires_at
        ]
        for member in valid:
            del self._not_valid_now[member.entry.peer_id]
        return [member for member in valid if self._has_valid_entry(member, signer)]

    def _has_valid_entry(self, member: Member, signer: Signer) -> bool:
        """Whether a member's entry is correctly signed, with a certificate that is valid now. If
        only the time is wrong, the member is noted in `_not_valid_now`.
        """
        entry = member.entry
        try:
            if signer.knows(entry):  # False if the certificate has expired or is not valid yet
                return True
        except Forged as error:
            log.warning("a remembered member is left out: %s", error)
        else:
            certified = read_chain(entry.chain)
            self._not_valid_now[entry.peer_id] = _NotValidNow(
                member, certified.begins_at, certified.expires_at
            )
        return False

    async def save(self, table: Membership, network_id: str) -> None:
        """Write what changed since the last call; if that fails, the next call does it."""
        if (table.version, network_id) == self._saved_version:
            return
        version = table.version
        current = {
            m.entry.peer_id: m for m in table.members() if m.entry.peer_id != table.me.peer_id
        }
        # A member of `_not_valid_now` keeps its old row, unless the table has that member again.
        self._not_valid_now = {
            peer: entry for peer, entry in self._not_valid_now.items() if peer not in current
        }
        current |= {peer: entry.member for peer, entry in self._not_valid_now.items()}
        changed = [
            (peer, _row(member))
            for peer, member in current.items()
            if self._saved.get(peer) != member
        ]
        gone = [peer for peer in self._saved if peer not in current]
        values = {"incarnation": str(table.me.incarnation), "network": network_id}
        try:
            if values != self._saved_values:
                await self._store.in_thread(self._store.put, values)
                self._saved_values = values
            await self._save_revocations(table)
            await self._save_former(table)  # save these first, so that a crash loses no member
            if changed or gone:
                await self._store.in_thread(self._store.put_members, changed, gone)
                self._saved = current
            self._saved_version = (version, network_id)
        except StoreFailed:
            pass  # `Store.tell` reports the failure

    async def _save_revocations(self, table: Membership) -> None:
        saved = self._saved_revocations
        current = {_key(revocation): revocation for revocation in table.revocations.all()}
        new = [revocation for key, revocation in current.items() if saved.get(key) != revocation]
        ended = saved.keys() - current.keys()
        if new or ended:
            await self.remember_revocations(new, ended)

    async def _save_former(self, table: Membership) -> None:
        # `absent.since` is in Trio's time, which means nothing after a restart.
        unix_offset_s = time.time() - trio.current_time()
        former = {absent.member.entry.peer_id: absent for absent in table.former}
        for peer in self._not_valid_now:  # these keep their rows in the SQL table `members`
            former.pop(peer, None)
        changed = [
            (peer, {**_row(absent.member), "absent_since": absent.since + unix_offset_s})
            for peer, absent in former.items()
            if self._saved_former.get(peer) != absent.member
        ]
        gone = self._saved_former.keys() - former.keys()
        if changed or gone:
            await self._store.in_thread(self._store.put_former_members, changed, gone)
            self._saved_former = {peer: absent.member for peer, absent in former.items()}


def stored_revocations(store: Store) -> tuple[list[Revocation], list[Revocation]]:
    """Return two lists of stored revocations: those that count, and those that issuers made up to
    protocol version 6 (see `MemberKeeper.revoked`).
    """
    revocations: list[Revocation] = []
    by_issuers: list[Revocation] = []
    for data in store.revocations():
        try:
            revocations += CONTROL.decode(data).revocations
        except (WireError, AttributeError):
            # The old format is [message type, [revocation]]. The revocation has one more field at
            # its end, `subject`, which only an issuer sets.
            try:
                _, [[*fields, subject]] = msgspec.msgpack.decode(data)
                old = msgspec.convert(fields, Revocation)
                (by_issuers if subject else revocations).append(old)
            except (ValueError, TypeError) as error:
                log.warning("a stored revocation cannot be read: %s", error)
    return revocations, by_issuers


def _key(revocation: Revocation) -> str:
    """Return a revocation's key in the store: the member's id, and "/successor" if it has one."""
    return "/".join(revocation.key).rstrip("/")


def _row(member: Member) -> dict[str, Any]:
    fields = msgspec.structs.asdict(member.entry)
    return {**msgspec.to_builtins(fields), "state": str(member.state)}  # bytes become Base64


def _member(row: dict[str, Any]) -> Member:
    """Convert the result of `_row` back to a member. Raises KeyError, TypeError or ValueError."""
    fields = dict(row)
    state = State(fields.pop("state"))
    addresses = tuple(fields.pop("addresses"))
    chain = tuple(base64.b64decode(certificate) for certificate in fields.pop("chain", ()))
    signature = base64.b64decode(fields.pop("signature", ""))
    entry = MemberEntry(**fields, addresses=addresses, chain=chain, signature=signature)
    return Member(entry, state)
