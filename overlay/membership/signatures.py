"""Signs and verifies member entries, accusations, goodbyes, revocations, and data such as jobs.

Each is signed by its author for one network (`overlay.identity.keys`), so a peer that forwards it
cannot change it. Every peer verifies a signature before forwarding it. So the neighbour that sends
a forgery is always the one to blame.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from overlay.addresses import is_address
from overlay.identity.certificates import (
    BadCertificate,
    Certified,
    Chain,
    authority_key,
    check_chain,
    read_chain,
)
from overlay.identity.ids import SIGNATURE_BYTES, id_of_key, short
from overlay.identity.keys import is_signed, key_id, sign
from overlay.wire import revocation as revoking
from overlay.wire.entries import Fate, MemberEntry, State, Vote
from overlay.wire.revocation import Revocation, consent

# A signature covers some fields (`words`), the network's id, and a *purpose* such as these. So it
# is not valid for another kind of message.
ENTRY = "record"
ACCUSATION = "accusation"
GOODBYE = "goodbye"


class Forged(Exception):
    """A signature is wrong, or its author is not a member of this network."""


class Signer(Protocol):
    """Makes this peer's signatures, and verifies those of other members."""

    @property
    def authority(self) -> bytes:
        """The certificate of the network's authority, DER; empty without certificates."""

    def entry(self, entry: MemberEntry) -> MemberEntry:
        """This peer's own entry, signed."""

    def accusation(self, subject: str, incarnation: int, refused: bool) -> bytes:
        """The signature of this peer's accusation against `subject`. `refused` is true if the
        subject's port has refused connections, and false if the subject was silent.
        """

    def goodbye(self, incarnation: int) -> tuple[Vote, ...]:
        """This peer's goodbye, for the `votes` of its fate. It has the form of one vote by this
        peer against itself, with `refused` set."""

    def knows(self, entry: MemberEntry) -> bool:
        """Verify an entry. Returns False if its certificate has expired or is not valid yet. Raises
        Forged if the certificate, the signature or an address is wrong.
        """

    def has_expired(self, entry: MemberEntry) -> bool:
        """Whether the certificate in an entry that was accepted earlier has expired."""

    def vouches(self, subject: str, vote: Vote, observer: MemberEntry) -> bool:
        """Whether `observer` signed this accusation (`vote`) against `subject`."""

    def has_left(self, entry: MemberEntry, fate: Fate) -> bool:
        """Whether `fate` says that the member has left, and has the member's goodbye."""

    def may_revoke(self, revocation: Revocation) -> bool:
        """Whether the author of a revocation signed it and may revoke that member."""

    def is_over(self, revocation: Revocation) -> bool:
        """Whether a revocation has expired."""

    def word(self, purpose: str, words: Sequence[object]) -> tuple[Chain, bytes]:
        """Sign a message of a higher layer, such as a job. Returns this peer's chain and the
        signature."""

    def author(
        self, purpose: str, words: Sequence[object], chain: Chain, signature: bytes, at: float
    ) -> Certified | None:
        """Verify a signature that `word` has made. Returns the signer's id and role, from a chain
        that is valid at Unix time `at`; None in a network without certificates. Raises Forged."""


class NoSigner:
    """The `Signer` for networks without encryption, and for simulations."""

    authority = b""

    def __init__(self, peer_id: str) -> None:
        self._peer_id = peer_id

    def entry(self, entry: MemberEntry) -> MemberEntry:
        return entry

    def accusation(self, subject: str, incarnation: int, refused: bool) -> bytes:
        return b""

    def goodbye(self, incarnation: int) -> tuple[Vote, ...]:
        return (Vote(self._peer_id, incarnation, refused=True, signature=b""),)

    def knows(self, entry: MemberEntry) -> bool:
        return True

    def has_expired(self, entry: MemberEntry) -> bool:
        return False

    def vouches(self, subject: str, vote: Vote, observer: MemberEntry) -> bool:
        return True

    def has_left(self, entry: MemberEntry, fate: Fate) -> bool:
        return True

    def may_revoke(self, revocation: Revocation) -> bool:
        return False

    def is_over(self, revocation: Revocation) -> bool:
        return False

    def word(self, purpose: str, words: Sequence[object]) -> tuple[Chain, bytes]:
        return (), b""

    def author(
        self, purpose: str, words: Sequence[object], chain: Chain, signature: bytes, at: float
    ) -> Certified | None:
        if chain or signature:
            raise Forged(f"this {purpose} is signed, and nobody is certified here")
        return None


class MemberSigner:
    """The `Signer` of a member in a network with certificates."""

    def __init__(
        self,
        key: Ed25519PrivateKey,
        chain: Chain,
        authority: bytes,
        *,
        clock: Callable[[], float] = time.time,
    ) -> None:
        """`clock` gives Unix seconds."""
        self._key = key
        self.authority = authority
        self._authority_key = authority_key(authority)
        self._clock = clock
        self.network = id_of_key(self._authority_key)  # the network's id
        self.renew(chain)

    def renew(self, chain: Chain) -> None:
        """Use a newer certificate of the same key from now on."""
        self.chain = chain
        self.certified = read_chain(chain)

    def certified_now(self, chain: Chain) -> Certified:
        """Verify a chain at the current time, and return what it certifies. Raises
        BadCertificate."""
        return check_chain(chain, self.authority, self._clock())

    def entry(self, entry: MemberEntry) -> MemberEntry:
        unsigned = msgspec.structs.replace(entry, chain=self.chain, signature=b"")
        signature = sign(self._key, ENTRY, self.network, unsigned.words)
        return msgspec.structs.replace(unsigned, signature=signature)

    def accusation(self, subject: str, incarnation: int, refused: bool) -> bytes:
        return sign(self._key, ACCUSATION, self.network, (subject, incarnation, refused))

    def goodbye(self, incarnation: int) -> tuple[Vote, ...]:
        me = self.certified.peer_id
        signature = sign(self._key, GOODBYE, self.network, (me, incarnation))
        return (Vote(me, incarnation, refused=True, signature=signature),)

    def revocation(
        self,
        peer_id: str,
        reason: str,
        subject: MemberEntry | None = None,
        *,
        successor: Ed25519PrivateKey | None = None,
    ) -> Revocation:
        """Create and sign a revocation of `peer_id`. `subject` is that member's entry, by which an
        issuer proves its right to revoke it. `successor` is the new key of a member that only
        changes its key.
        """
        now = int(self._clock())
        chains = [self.chain, subject.chain if subject is not None else ()]
        # The revocation must last until the member can have no valid certificate.
        end = revoking.end_of(now, *(read_chain(chain) for chain in chains if chain))
        # The signature is zeros until `seal` replaces it. With a successor, two more fields follow:
        # the new key's id, and its signed consent.
        unsigned = Revocation(
            peer_id, now, reason, self.chain, bytes(SIGNATURE_BYTES), subject, end,
            *((key_id(successor), consent(peer_id, self.network, successor)) if successor else ()),
        )  # fmt: skip
        return seal(unsigned, self._key, self.network, chain=self.chain)

    def knows(self, entry: MemberEntry) -> bool:
        if not entry.addresses or not all(map(is_address, entry.addresses)):
            # Without an address, no observer could check whether the member is alive.
            raise Forged(f"the member entry of {short(entry.peer_id)} names no address")
        try:
            certified = self.certified_now(entry.chain)
        except BadCertificate as error:
            if error.kind in ("expired", "early"):
                return False
            raise Forged(f"the member entry of {short(entry.peer_id)}: {error}") from None
        if certified.peer_id != entry.peer_id or not is_signed(
            certified.public_key, entry.signature, ENTRY, self.network, entry.words
        ):
            raise Forged(f"the member entry of {short(entry.peer_id)} has a wrong signature")
        return True

    def has_expired(self, entry: MemberEntry) -> bool:
        return self._clock() >= read_chain(entry.chain).expires_at

    def vouches(self, subject: str, vote: Vote, observer: MemberEntry) -> bool:
        words = (subject, vote.incarnation, vote.refused)
        key = read_chain(observer.chain).public_key
        return is_signed(key, vote.signature, ACCUSATION, self.network, words)

    def has_left(self, entry: MemberEntry, fate: Fate) -> bool:
        words = (fate.peer_id, fate.incarnation)
        # The votes must be exactly what `goodbye` returns.
        claims = [(vote.observer, vote.incarnation, vote.refused) for vote in fate.votes]
        if fate.state is not State.LEFT or claims != [(*words, True)]:
            return False
        key = read_chain(entry.chain).public_key
        return is_signed(key, fate.votes[0].signature, GOODBYE, self.network, words)

    def is_over(self, revocation: Revocation) -> bool:
        return revocation.end <= self._clock()

    def may_revoke(self, revocation: Revocation) -> bool:
        return revoking.is_authorised(
            revocation,
            authority=self.authority,
            authority_key=self._authority_key,
            network=self.network,
        )

    def word(self, purpose: str, words: Sequence[object]) -> tuple[Chain, bytes]:
        return self.chain, sign(self._key, purpose, self.network, words)

    def author(
        self, purpose: str, words: Sequence[object], chain: Chain, signature: bytes, at: float
    ) -> Certified | None:
        try:
            author = check_chain(chain, self.authority, at)
        except BadCertificate as error:
            raise Forged(f"the author of this {purpose}: {error}") from None
        if not is_signed(author.public_key, signature, purpose, self.network, words):
            raise Forged(f"{short(author.peer_id)} did not sign this {purpose}")
        return author


def seal(
    revocation: Revocation, key: Ed25519PrivateKey, network: str, *, chain: Chain
) -> Revocation:
    """Return the revocation, signed with `key`. `chain` is the certificate chain of that key, and
    is empty if the key belongs to the network's authority.
    """
    subject = revocation.subject if chain else None  # the authority needs no proof of its right
    unsigned = msgspec.structs.replace(revocation, chain=chain, subject=subject)
    signature = sign(key, revoking.PURPOSE, network, unsigned.words)
    return msgspec.structs.replace(unsigned, signature=signature)
