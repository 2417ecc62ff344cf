"""Issues and verifies the certificates (X.509, RFC 5280) that make a peer a member of a network.

The network's id is the hash of its authority's key, which the founder holds. That key certifies
issuers and ordinary members. An issuer certifies only ordinary members.

A certificate's path length enforces that. It is 1 for the authority, 0 for the founder and the
issuers, and None for an ordinary member, whose certificate is no CA certificate.

Rules kept here:
- a certificate has the id of its key as its common name, and the member's role as its
  organizational unit. The id is always computed from the key, and never read from the name. The
  certificate may name the member's site as its organization;
- a relay-only member has the role member and the title `relay` (OID 2.5.4.12 in its subject).
  It has no role of its own, because releases before protocol version 20 would reject that;
- the certificates of a chain are DER, and the authority's certificate is not among them;
- a certificate expires no later than its issuer's certificate. Its validity begins `BACKDATED`
  before it was made, because the issuer's clock may be ahead of other peers' clocks.
"""

from __future__ import annotations

import datetime
import functools
import warnings
from dataclasses import dataclass
from typing import Literal

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import (
    Ed25519PrivateKey,
    Ed25519PublicKey,
)
from cryptography.utils import CryptographyDeprecationWarning
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from overlay.identity.ids import MAX_CHAIN, short
from overlay.identity.keys import key_id, public_bytes

Role = Literal["founder", "issuer", "member"]
# From the highest rank to the lowest.
ROLES: tuple[Role, ...] = ("founder", "issuer", "member")
Chain = tuple[bytes, ...]

LIFETIME_S = 90 * 86400.0  # the default validity of a member's certificate
AUTHORITY_YEARS = 20
AUTHORITY_PATH_LENGTH = 1
BACKDATED = datetime.timedelta(days=7)
MAX_CERTIFICATE_BYTES = 2048  # a member's certificate has about 400
MAX_SITE = 64  # characters (RFC 5280, ub-organization-name)
# The DER bytes that identify two attributes (their OIDs): "organization" and "title".
ORGANIZATION = bytes.fromhex("060355040a")
TITLE = bytes.fromhex("060355040c")
RELAY = "relay"  # the title in a relay's certificate


class BadCertificate(Exception):
    """A chain does not make its peer a member. Programs may rely on `kind`, which is "malformed",
    "foreign" (from another authority), "expired" or "early" (not valid yet).
    """

    def __init__(self, kind: str, reason: str) -> None:
        super().__init__(reason)
        self.kind = kind


@dataclass(frozen=True, slots=True)
class Certified:
    """The contents of a valid chain. Times are Unix seconds."""

    peer_id: str
    public_key: bytes
    role: Role
    begins_at: float
    expires_at: float
    issuers: tuple[str, ...]  # the ids of the members that certified it; empty if the authority did
    site: str = ""  # the institution for which its issuer has certified it
    is_relay: bool = False  # whether the member is relay-only


def found_authority(key: Ed25519PrivateKey) -> bytes:
    """Found a network: create the self-signed certificate of its authority, as DER."""
    name = _name(key_id(key), "authority")
    now = datetime.datetime.now(datetime.UTC)
    end = now + datetime.timedelta(days=365 * AUTHORITY_YEARS)
    return _build(name, name, key.public_key(), key, now, end, path_length=AUTHORITY_PATH_LENGTH)


def certify(
    public_key: Ed25519PublicKey,
    role: Role,
    *,
    issuer_key: Ed25519PrivateKey,
    issuer: Chain,
    authority: bytes,
    lifetime_s: float = LIFETIME_S,
    site: str = "",
    is_relay: bool = False,
) -> Chain:
    """Issue a certificate for `public_key`, and return the new member's chain.

    `issuer` is the chain of the issuing member; it is empty if `issuer_key` is the authority's key.
    Raises ValueError if the issuing member may not grant this role.
    """
    if role != "member" and issuer:
        raise ValueError("only the network's founder appoints issuers")
    issuer_certificate = _load(issuer[0] if issuer else authority)
    now = datetime.datetime.now(datetime.UTC)
    end = min(now + datetime.timedelta(seconds=lifetime_s), issuer_certificate.not_valid_after_utc)
    path_length = None if role == "member" else 0
    name = _name(key_id(public_key), role, site, is_relay=is_relay)
    certificate = _build(
        name, issuer_certificate.subject, public_key, issuer_key, now, end, path_length=path_length
    )
    return (certificate, *issuer)


def check_chain(chain: Chain, authority: bytes, now: float) -> Certified:
    """Verify a chain at Unix time `now`, and return its contents. Raises BadCertificate."""
    certified = _verified(chain, authority)
    if now >= certified.expires_at:
        raise BadCertificate(
            "expired", f"the certificate of {short(certified.peer_id)} has expired"
        )
    if now < certified.begins_at:
        raise BadCertificate(
            "early",
            f"the certificate of {short(certified.peer_id)} is not valid yet: compare clocks",
        )
    return certified


@functools.lru_cache(maxsize=4096)
def read_chain(chain: Chain) -> Certified:
    """Return the contents of a chain that was verified before, without checking a signature. Raises
    BadCertificate."""
    return _contents_or_malformed(_parsed_chain(chain))


def site_of(chain: Chain) -> str:
    """Return the site in a chain that was verified before, or ''.

    Most certificates have no site, so search their bytes for the OID before parsing them. The cache
    of `read_chain` is not enough, because a network may have more members than it holds.
    """
    return read_chain(chain).site if chain and ORGANIZATION in chain[0] else ""


def is_relay(chain: Chain) -> bool:
    """Check whether a verified chain belongs to a relay, with the same shortcut as `site_of`."""
    return bool(chain) and TITLE in chain[0] and read_chain(chain).is_relay


def request(key: Ed25519PrivateKey) -> bytes:
    """Create a certificate signing request (PKCS #10, RFC 2986) as DER. It proves that the sender
    holds the key.
    """
    builder = x509.CertificateSigningRequestBuilder().subject_name(_name(key_id(key), "member"))
    # Ed25519 takes no separate hash algorithm, so the second argument is None.
    return builder.sign(key, None).public_bytes(serialization.Encoding.DER)


def read_request(der: bytes) -> Ed25519PublicKey:
    """The public key of a signing request. Raises BadCertificate (malformed)."""
    try:
        signing_request = x509.load_der_x509_csr(der)
        key = signing_request.public_key()
        if signing_request.is_signature_valid and isinstance(key, Ed25519PublicKey):
            return key
    except Exception:  # the parser raises many kinds of errors for invalid bytes
        pass
    raise BadCertificate("malformed", "that is no signing request for an Ed25519 key")


def founded_at(authority: bytes) -> float:
    """Return the start of the validity of an authority's certificate (DER), in Unix seconds. A
    clock that shows an earlier time is wrong.
    """
    return _load(authority).not_valid_before_utc.timestamp()


def authority_key(authority: bytes) -> bytes:
    """The raw public key, 32 bytes, of an authority's certificate (DER). Raises BadCertificate."""
    certificate = _parsed(authority)
    try:
        key = certificate.public_key()
        certificate.verify_directly_issued_by(certificate)
        if isinstance(key, Ed25519PublicKey) and _path_length(certificate) is not None:
            return public_bytes(key)
    except Exception:  # the parser reads parts only when they are asked for
        pass
    raise BadCertificate("malformed", "that is no certificate of an authority")


def to_pem(*certificates: bytes) -> bytes:
    """DER certificates as one PEM text."""
    loaded = [_load(der) for der in certificates]
    return b"".join(certificate.public_bytes(serialization.Encoding.PEM) for certificate in loaded)


def from_pem(text: bytes) -> Chain:
    """The DER certificates of a PEM text. Raises ValueError."""
    certificates = x509.load_pem_x509_certificates(text)
    return tuple(
        certificate.public_bytes(serialization.Encoding.DER) for certificate in certificates
    )


@functools.lru_cache(maxsize=4096)
def _verified(chain: Chain, authority: bytes) -> Certified:
    """Verify a chain's signatures and return its contents. The result is cached, because the same
    members' certificates arrive again and again.
    """
    parsed = _parsed_chain(chain)
    for below, above in zip(parsed, (*parsed[1:], _load(authority)), strict=True):
        try:
            below.verify_directly_issued_by(above)
        except Exception:  # a wrong signature, or one of a kind that the parser does not know
            raise BadCertificate("foreign", "certified by another network's authority") from None
    if any(_path_length(above) is None for above in parsed[1:]):
        raise BadCertificate("foreign", "certified by a member that may not certify anybody")
    certified = _contents_or_malformed(parsed)
    if certified.role != "member" and len(parsed) > 1:
        raise BadCertificate("foreign", "an issuer appointed by an issuer")
    return certified


def _contents_or_malformed(parsed: tuple[x509.Certificate, ...]) -> Certified:
    try:
        return _contents_of(parsed)
    except BadCertificate:
        raise
    except Exception:  # the parser reads parts only when they are asked for
        raise BadCertificate("malformed", "that is no certificate") from None


def _contents_of(parsed: tuple[x509.Certificate, ...]) -> Certified:
    """Read the contents of a parsed chain, without checking signatures or the time."""
    leaf = parsed[0]  # the member's own certificate
    key = leaf.public_key()
    if not isinstance(key, Ed25519PublicKey):
        raise BadCertificate("malformed", "a certificate of another kind of key")
    # The role is the subject's only organizational unit. It must fit the certificate's rights: an
    # ordinary member has no CA certificate, and every other role has one.
    units = leaf.subject.get_attributes_for_oid(NameOID.ORGANIZATIONAL_UNIT_NAME)
    role = next((role for role in ROLES if [str(unit.value) for unit in units] == [role]), None)
    if role is None or (_path_length(leaf) is None) != (role == "member"):
        raise BadCertificate("malformed", "a certificate without a role")
    sites = leaf.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)
    site = str(sites[0].value) if sites else ""
    titles = leaf.subject.get_attributes_for_oid(NameOID.TITLE)
    issuers = []
    for above in parsed[1:]:
        their_key = above.public_key()
        if not isinstance(their_key, Ed25519PublicKey):
            raise BadCertificate("malformed", "a certificate of another kind of key")
        issuers.append(key_id(their_key))
    return Certified(
        peer_id=key_id(key),
        public_key=public_bytes(key),
        role=role,
        begins_at=max(certificate.not_valid_before_utc.timestamp() for certificate in parsed),
        expires_at=min(certificate.not_valid_after_utc.timestamp() for certificate in parsed),
        issuers=tuple(issuers),
        # A site's name is printed in terminals, so a long or unprintable name is ignored.
        site=site if len(site) <= MAX_SITE and site.isprintable() else "",
        is_relay=any(title.value == RELAY for title in titles),
    )


def _path_length(certificate: x509.Certificate) -> int | None:
    """Return how many CA certificates may follow below this certificate, or None if it may not
    issue any certificate.
    """
    try:
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except (x509.ExtensionNotFound, ValueError):
        return None
    return constraints.path_length if constraints.ca else None


def _parsed_chain(chain: Chain) -> tuple[x509.Certificate, ...]:
    if not 1 <= len(chain) <= MAX_CHAIN:
        raise BadCertificate("malformed", "a chain has one or two certificates")
    return tuple(_parsed(der) for der in chain)


def _parsed(der: bytes) -> x509.Certificate:
    """Parse an untrusted certificate, after a check of its size. Raises BadCertificate."""
    if len(der) > MAX_CERTIFICATE_BYTES:
        raise BadCertificate("malformed", "a certificate of more than 2 KiB")
    try:
        return _load(der)
    except Exception:  # the parser raises many kinds of errors for invalid bytes
        raise BadCertificate("malformed", "that is no certificate") from None


def _load(der: bytes) -> x509.Certificate:
    """Parse a certificate. Unlike `_parsed`, this lets the library's own errors through."""
    with warnings.catch_warnings():
        # Refuse a serial number below 1 (RFC 5280, section 4.1.2.2), which the library so far
        # accepts with a warning.
        warnings.simplefilter("error", CryptographyDeprecationWarning)
        return x509.load_der_x509_certificate(der)


def _name(identity: str, role: str, site: str = "", *, is_relay: bool = False) -> x509.Name:
    attributes = [
        x509.NameAttribute(NameOID.COMMON_NAME, identity),
        x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, role),
    ]
    if site:
        attributes.append(x509.NameAttribute(NameOID.ORGANIZATION_NAME, site))
    if is_relay:
        attributes.append(x509.NameAttribute(NameOID.TITLE, RELAY))
    return x509.Name(attributes)


def _build(
    name: x509.Name,
    issuer: x509.Name,
    public_key: Ed25519PublicKey,
    issuer_key: Ed25519PrivateKey,
    now: datetime.datetime,
    end: datetime.datetime,
    *,
    path_length: int | None,
) -> bytes:
    """Build and sign a certificate (DER)."""
    may_issue = path_length is not None
    usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=may_issue,
        content_commitment=False, key_encipherment=False, data_encipherment=False,
        key_agreement=False, crl_sign=False, encipher_only=False, decipher_only=False,
    )  # fmt: skip
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(issuer)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATED)
        .not_valid_after(end)
        .add_extension(x509.BasicConstraints(ca=may_issue, path_length=path_length), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()),
            critical=False,
        )
    )
    if path_length != AUTHORITY_PATH_LENGTH:  # all but the authority itself are used for TLS
        purposes = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        builder = builder.add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
    certificate = builder.sign(issuer_key, None)
    return certificate.public_bytes(serialization.Encoding.DER)
