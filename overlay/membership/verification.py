"""Verifies a neighbour's message about membership, before this peer acts on it or forwards it.

Rules kept here:
- an item that changes nothing, because it is old or known, is dropped before its signature is
  checked. A check takes a tenth of a millisecond, and every message arrives several times;
- a forgery ends the link to its sender (`Forged`), because honest peers verify before they forward;
- an entry whose certificate is not valid now is dropped;
- an accusation is dropped if its observer is unknown or has an expired certificate. The votes in a
  fate stay valid after their certificates expire, so that later members can learn of a death;
- an accusation against a higher incarnation than the member has is dropped, because it would force
  the member to jump above that number. An entry is always sent before the accusations against it,
  so honest accusations are never ahead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from overlay.identity.certificates import BadCertificate, read_chain
from overlay.identity.ids import short
from overlay.membership.signatures import Forged, Signer
from overlay.membership.table import Membership
from overlay.wire.entries import Fate, MemberEntry, State, Vote
from overlay.wire.messages import Accusation, LinkMessage, News, Revoked, SyncPage
from overlay.wire.revocation import Revocation


def believed(
    message: LinkMessage,
    signer: Signer,
    table: Membership,
    is_news: Callable[[Accusation], bool] = lambda accusation: True,
) -> LinkMessage:
    """Verify a message, and return it without the dropped items. Raises Forged.

    `is_news` tells whether an accusation would change anything.
    """
    match message:
        # The entries (`records`) are verified first, because the fates and accusations of the same
        # message may refer to them.
        case News():
            entries = _entries(message.records, signer, table)
            known = _Known(table, entries)
            # `is_news` knows only the table, so it cannot judge an accusation against a member
            # whose entry arrives with this message. Such an accusation is kept.
            accusations = [a for a in message.accusations if known.is_new(a.subject) or is_news(a)]
            return msgspec.structs.replace(
                message,
                records=entries,
                fates=_fates(message.fates, signer, known),
                accusations=_accusations(accusations, signer, known),
            )
        case SyncPage():  # a page of the neighbour's table
            entries = _entries(message.records, signer, table)
            fates = _fates(message.fates, signer, _Known(table, entries))
            # Also keep the old entries of absent members. They cannot change the table, so they
            # need no verification. They show that the neighbour may count these members as live.
            disputed = tuple(entry for entry in message.records if _is_disputed(entry, table))
            return msgspec.structs.replace(message, records=entries + disputed, fates=fates)
        case Revoked():
            return Revoked(_revocations(message.revocations, signer, table))
        case _:
            return message


class _Known:
    """Looks up a member's entry, first among the message's verified entries, then in the table."""

    def __init__(self, table: Membership, entries: Iterable[MemberEntry]) -> None:
        self.table = table
        self._new = {entry.peer_id: entry for entry in entries}

    def get(self, peer: str) -> MemberEntry | None:
        return self._new.get(peer) or self.table.get(peer)

    def is_new(self, peer: str) -> bool:
        """Whether the message brings a newer entry of a member."""
        return peer in self._new


def _entries(
    entries: tuple[MemberEntry, ...], signer: Signer, table: Membership
) -> tuple[MemberEntry, ...]:
    """Return the entries that are new and valid. Raises Forged."""
    try:
        return tuple(
            entry
            for entry in entries
            if table.would_learn(entry)
            and signer.knows(entry)  # verifies the signature and the certificate
            and not _has_revoked_issuer(entry, table)
        )
    except BadCertificate as error:
        raise Forged(f"a member entry without a valid certificate: {error}") from None


def _is_disputed(entry: MemberEntry, table: Membership) -> bool:
    return table.state(entry.peer_id) in (State.DEAD, State.LEFT) and not table.would_learn(entry)


def _has_revoked_issuer(entry: MemberEntry, table: Membership) -> bool:
    """Whether the entry belongs to an unknown member whose issuer has been revoked. Known members
    stay, but a revoked issuer must not add new ones.
    """
    if not entry.chain or not table.revocations or table.get(entry.peer_id) is not None:
        return False
    return table.revocations.against(read_chain(entry.chain), known=False) is not None


def _fates(fates: tuple[Fate, ...], signer: Signer, known: _Known) -> tuple[Fate, ...]:
    checked = (_fate(fate, signer, known) for fate in fates)
    return tuple(fate for fate in checked if fate is not None)


def _fate(fate: Fate, signer: Signer, known: _Known) -> Fate | None:
    """Return the fate with only its valid votes, or None to drop it. Raises Forged."""
    # The table has this death or departure already, so it is kept without a check.
    if not fate.is_live and known.table.fates.get(fate.peer_id) == fate:
        return fate
    if fate.state is State.REVOKED:  # only a signed `Revocation` can say that
        raise Forged("a revocation without a signature")
    entry = known.get(fate.peer_id)
    # The member has refuted this fate since, with a higher incarnation.
    if entry is not None and fate.incarnation < entry.incarnation:
        return None
    if fate.state is State.LEFT:
        if entry is None:
            return None
        if not signer.has_left(entry, fate):
            raise Forged(f"a goodbye that {short(fate.peer_id)} did not sign")
        return fate
    # The fate says suspect or dead. Like an accusation, it must not be ahead of the entry.
    if entry is None or fate.incarnation > entry.incarnation:
        return None
    votes = tuple(v for v in fate.votes if _is_vote_valid(fate.peer_id, v, signer, known))
    return Fate(fate.peer_id, fate.incarnation, fate.state, votes)


def _accusations(
    accusations: Iterable[Accusation], signer: Signer, known: _Known
) -> tuple[Accusation, ...]:
    return tuple(
        accusation
        for accusation in accusations
        if _is_vote_valid(accusation.subject, accusation.vote, signer, known)
        and (observer := known.get(accusation.vote.observer)) is not None
        and not signer.has_expired(observer)
    )


def _is_vote_valid(subject: str, vote: Vote, signer: Signer, known: _Known) -> bool:
    """Whether to keep an observer's vote against the member `subject`. Raises Forged."""
    entry = known.get(subject)
    observer = known.get(vote.observer)
    if entry is None or observer is None or vote.incarnation != entry.incarnation:
        return False
    if not signer.vouches(subject, vote, observer):
        raise Forged(f"an accusation that {short(vote.observer)} did not sign")
    return True


def _revocations(
    revocations: tuple[Revocation, ...], signer: Signer, table: Membership
) -> tuple[Revocation, ...]:
    new_revocations = tuple(filter(table.revocations.is_news, revocations))
    for revocation in new_revocations:
        if not signer.may_revoke(revocation):
            raise Forged(
                f"the author of a revocation of {short(revocation.peer_id)} may not do that"
            )
    return tuple(revocation for revocation in new_revocations if not signer.is_over(revocation))
