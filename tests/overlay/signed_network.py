"""Certified members with fixed keys, and forged certificates."""

import datetime
import functools
import hashlib
import time
from dataclasses import dataclass

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.x509.oid import NameOID

from overlay.identity.certificates import Chain, certify, found_authority
from overlay.identity.ids import SIGNATURE_BYTES, id_of_key
from overlay.identity.keys import key_id, public_bytes
from overlay.membership.signatures import MemberSigner, seal
from overlay.wire.entries import Fate, MemberEntry, State, Vote
from overlay.wire.messages import Accusation
from overlay.wire.revocation import Revocation


def fixed_key(name):
    """A fixed key for each name."""
    return Ed25519PrivateKey.from_private_bytes(hashlib.sha256(f"test {name}".encode()).digest())


@dataclass(frozen=True)
class Person:
    """A member with its key and certificate; the certificate may be forged."""

    key: Ed25519PrivateKey
    chain: Chain
    signer: MemberSigner
    record: MemberEntry

    @property
    def id(self):
        return self.record.peer_id

    def says(self, **changes):
        """Its record with changes, signed."""
        fields = {name: getattr(self.record, name) for name in MemberEntry.__slots__}
        return self.signer.entry(MemberEntry(**{**fields, **changes}))

    def vote(self, subject, *, incarnation=1, refused=False):
        signature = self.signer.accusation(subject, incarnation, refused)
        return Vote(self.id, incarnation, refused, signature)

    def accusation(self, subject, *, incarnation=1, refused=False):
        signature = self.signer.accusation(subject, incarnation, refused)
        return Accusation(subject, incarnation, self.id, refused, signature)

    def goodbye(self, *, incarnation=1):
        return Fate(self.id, incarnation, State.LEFT, self.signer.goodbye(incarnation))


class SignedNetwork:
    """An authority and its members."""

    def __init__(self, name="network"):
        self.name = name
        self.key = fixed_key(f"authority of {name}")
        self.authority = found_authority(self.key)
        self.id = key_id(self.key)

    @functools.cache  # noqa: B019 (it lives as long as the tests)
    def person(self, number, role="member", *, issuer=None, is_relay=False):
        """Member `number`, certified by the authority or by another person."""
        key = fixed_key(f"{number} {role}")
        chain = certify(
            key.public_key(),
            role,
            issuer_key=issuer.key if issuer else self.key,
            issuer=issuer.chain if issuer else (),
            authority=self.authority,
            is_relay=is_relay,
        )
        return self.with_chain(number, key, chain)

    def with_chain(self, number, key, chain):
        """A member with this key and this certificate chain."""
        signer = MemberSigner(key, chain, self.authority)
        identity = id_of_key(public_bytes(key))
        record = MemberEntry(identity, f"peer{number}", (f"ws://peer{number}:1",), 1, True, -1)
        return Person(key, chain, signer, signer.entry(record))

    def revocation(self, peer_id, reason="", *, at=None):
        """A revocation signed by the authority."""
        at = int(time.time()) if at is None else at
        unsigned = Revocation(peer_id, at, reason, (), bytes(SIGNATURE_BYTES))
        return seal(unsigned, self.key, self.id, chain=())


def forge(
    key,
    *,
    by_key,
    by,
    role="member",
    ca=False,
    path_length=None,
    begins_s=-3600.0,
    ends_s=86400.0,
    common_name=None,
    constrained=True,
):
    """A certificate (DER) of the public key `key`, issued by the certificate `by` and signed with
    `by_key`, even if `by` may not issue certificates; times count from now."""
    now = datetime.datetime.now(datetime.UTC)
    units = [role] if isinstance(role, str) else role
    name = [x509.NameAttribute(NameOID.COMMON_NAME, common_name or "anybody")]
    name += [x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit) for unit in units]
    builder = (
        x509.CertificateBuilder()
        .subject_name(x509.Name(name))
        .issuer_name(x509.load_der_x509_certificate(by).subject)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now + datetime.timedelta(seconds=begins_s))
        .not_valid_after(now + datetime.timedelta(seconds=ends_s))
    )
    if constrained:
        constraints = x509.BasicConstraints(ca=ca, path_length=path_length)
        builder = builder.add_extension(constraints, critical=True)
    return builder.sign(by_key, None).public_bytes(serialization.Encoding.DER)
