"""Defines a revocation, and checks who may sign one and how long it must last.

Rules kept here:
- the network's authority revokes any member. An issuer revokes the ordinary members that it has
  certified;
- a member revokes itself when it changes its key, and names its successor. If it names two, both
  are excluded. So the new key must sign its *consent*, or a member could exclude any two others;
- an issuer proves by the member's own signed entry that the member uses a certificate of that
  issuer. Otherwise the issuer could certify any member's key unasked, and then revoke that member;
- a revocation must last until none of the member's certificates can be valid. Otherwise a member
  could change its key, and later return under the old key.
"""

from __future__ import annotations

import math

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from overlay.identity.certificates import (
    BACKDATED,
    LIFETIME_S,
    BadCertificate,
    Certified,
    Chain,
    check_chain,
    read_chain,
)
from overlay.identity.ids import MAX_CHAIN, SIGNATURE_BYTES, id_of_key, is_id
from overlay.identity.keys import KEY_BYTES, is_signed, public_bytes, sign
from overlay.wire.entries import MemberEntry

# A certificate is valid from this long before it was issued.
BACKDATED_S = BACKDATED.total_seconds()
# The purposes of the three signatures that are checked here. A purpose is signed together with the
# data, so a signature cannot serve another one.
PURPOSE = "revocation"
ENTRY = "record"
SUCCESSION = "successor"
MAX_REASON = 200
# Revocations end at multiples of this time. Otherwise a member could send an endless series of
# revocations of itself, each ending a little later.
PERIOD_S = 30 * 86400
# The longest duration, a little over ten years. No certificate is valid for longer. Old revocations
# (protocol version 6) name no end, and so last this long.
LONGEST_S = 126 * PERIOD_S


class Revocation(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The member `peer_id` is excluded from `at` to `ends_at` (Unix seconds).

    - `chain` is the certificate chain of the member that signed this; empty if the authority
      signed.
    - `subject` is the entry of the revoked member, which an issuer must add as proof.
    - `ends_at` is 0 in an old revocation; see `end`.
    - `successor` is the id of the member's new key; '' unless the member changes its key.
    - `consent` is that new public key (32 bytes), followed by its signature.
    """

    peer_id: str
    at: int
    reason: str
    chain: Chain
    signature: bytes
    subject: MemberEntry | None = None
    ends_at: int = 0
    successor: str = ""
    consent: bytes = b""

    def __post_init__(self) -> None:
        if not is_id(self.peer_id) or (self.successor and not is_id(self.successor)):
            raise ValueError("peer id of the wrong form")
        if not 0 <= self.at < 2**53 or not 0 <= self.ends_at <= self.at + LONGEST_S:
            raise ValueError("number out of range")
        if len(self.chain) > MAX_CHAIN:
            raise ValueError("too many certificates")
        if len(self.reason) > MAX_REASON or not self.reason.isprintable():
            raise ValueError("reason too long or not printable")
        if len(self.signature) != SIGNATURE_BYTES:
            raise ValueError("signature of the wrong form")
        # A successor needs a member's own revocation (with a chain), in the form that has an end.
        if self.successor and not (self.ends_at and self.chain):
            raise ValueError("only a member names its successor")
        if len(self.consent) != (KEY_BYTES + SIGNATURE_BYTES if self.successor else 0):
            raise ValueError("consent of the wrong form")

    @property
    def end(self) -> int:
        """When it ends, in Unix seconds. Without `ends_at`, it outlasts every certificate."""
        return self.ends_at or _round_up_to_period(self.at + LONGEST_S)

    @property
    def key(self) -> tuple[str, str]:
        """Identifies the revocation in a store: of several with the same key, only one is kept."""
        return self.peer_id, self.successor

    @property
    def words(self) -> tuple[object, ...]:
        """The fields that the signature covers."""
        words = (self.peer_id, self.at, self.reason, list(self.chain))
        if not self.ends_at:
            return (*words, [])  # what an old revocation has signed
        subject = list(self.subject.words) if self.subject else []
        return (*words, subject, self.ends_at, self.successor)


def end_of(at: float, *certified: Certified) -> int:
    """Return the Unix time by which all certificates of a member have expired, if it is revoked at
    Unix time `at`.

    `certified` are its known certificates.
    """
    # The member may have an unknown certificate, issued as late as `at`. Assume that it has the
    # default lifetime, or that of a known certificate if that is longer.
    lifetimes_s = (max(LIFETIME_S, c.expires_at - c.begins_at - BACKDATED_S) for c in certified)
    last = max(at + max(lifetimes_s), *(c.expires_at for c in certified))
    # One more period covers a certificate from an issuer that learns of the revocation late.
    return _round_up_to_period(last + PERIOD_S)


def _round_up_to_period(unix_s: float) -> int:
    return math.ceil(unix_s / PERIOD_S) * PERIOD_S


def is_authorised(
    revocation: Revocation,
    *,
    authority: bytes,
    authority_key: bytes,
    network: str,
) -> bool:
    """Return whether the revocation's author may revoke this member, and has signed it.

    `authority_key` is the public key in the certificate `authority`. `network` is the network's id.
    """
    if revocation.chain:
        try:
            # Verify the chain as of the signing time, so that peers decide alike at any later time.
            author = check_chain(revocation.chain, authority, float(revocation.at))
            if not _may_member_revoke(author, revocation, authority, network):
                return False
        except BadCertificate:
            return False
        key = author.public_key
    else:
        key = authority_key
    return is_signed(key, revocation.signature, PURPOSE, network, revocation.words)


def _may_member_revoke(
    author: Certified, revocation: Revocation, authority: bytes, network: str
) -> bool:
    """Return whether a member has the right to make this revocation: of itself, or of a member that
    it has certified. Raises BadCertificate.
    """
    if author.peer_id == revocation.peer_id:
        outlasts_certificates = revocation.end >= end_of(revocation.at, author)
        is_allowed = outlasts_certificates and _has_successor_consented(revocation, network)
    else:
        is_allowed = _may_issuer_revoke(author, revocation, authority, network)
    return is_allowed and revocation.end % PERIOD_S == 0


def consent(peer_id: str, network: str, successor: Ed25519PrivateKey) -> bytes:
    """Return the new public key and its signature, which says that it replaces the key of
    `peer_id`.
    """
    return public_bytes(successor) + sign(successor, SUCCESSION, network, (peer_id,))


def _has_successor_consented(revocation: Revocation, network: str) -> bool:
    """Return whether the new key has signed its consent. True if there is no new key."""
    if not revocation.successor:
        return True
    key = revocation.consent[:KEY_BYTES]
    signature = revocation.consent[KEY_BYTES:]
    is_its_key = id_of_key(key) == revocation.successor
    return is_its_key and is_signed(key, signature, SUCCESSION, network, (revocation.peer_id,))


def _may_issuer_revoke(
    author: Certified, revocation: Revocation, authority: bytes, network: str
) -> bool:
    """Return whether the revoked member is an ordinary member that uses a certificate which
    `author` has issued, and whether the revocation outlasts its certificates. Raises
    BadCertificate.
    """
    entry = revocation.subject
    if entry is None or entry.peer_id != revocation.peer_id or revocation.successor:
        return False
    # Verify the member's chain at the start of its validity, so that an expired chain passes too.
    begins_at = read_chain(entry.chain).begins_at
    member = check_chain(entry.chain, authority, begins_at)
    if revocation.end < end_of(revocation.at, member):
        return False
    return (
        (member.peer_id, member.role) == (entry.peer_id, "member")
        and author.peer_id in member.issuers
        and is_signed(member.public_key, entry.signature, ENTRY, network, entry.words)
    )
