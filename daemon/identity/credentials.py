"""Stores this peer's key and certificate, and its network's authority, in the data directory.

    identity.pem    this peer's Ed25519 key and, in a network, its certificate chain (mode 0600)
    network.crt     the certificate of the network's authority
    authority.key   the authority's key: only at the founder (mode 0600)
    deputy.key      a copy of it, at deputies (mode 0600)
    identity.next   the next key and its certificate, during a key change (mode 0600)

A peer's id is derived from its key, so a new key means a new id. `prepare` stores the new key
beside the old one, and `use_next_key` switches to it.

Rules kept here:
- files are written atomically, and a certificate that does not match network.crt is ignored. After
  `kill -9` at any moment, the peer can start again;
- the key never leaves this machine, and is in no error message or log.
"""

from __future__ import annotations

import time
from pathlib import Path

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from gossipd.system.files import remove
from overlay.enrolment.protocol import Enrolled
from overlay.identity.certificates import (
    LIFETIME_S,
    BadCertificate,
    Certified,
    Chain,
    Role,
    authority_key,
    certify,
    check_chain,
    found_authority,
    from_pem,
    read_chain,
)
from overlay.identity.certificates import to_pem as certificates_to_pem
from overlay.identity.ids import id_of_key
from overlay.identity.keys import key_id, new_key, read_key, to_pem, write_secret
from overlay.membership.signatures import MemberSigner, seal
from overlay.transport.tls import Contexts, contexts
from overlay.wire.revocation import Revocation, end_of


class Credentials:
    """The credentials in one data directory."""

    def __init__(self, folder: Path, *, lifetime_s: float = LIFETIME_S) -> None:
        """Read the files, and create a key if there is no key yet. Certificates that this peer
        issues are valid for `lifetime_s`. Raises KeyUnusable or OSError.
        """
        self._folder = folder
        self._lifetime_s = lifetime_s
        self.chain: Chain = ()  # empty while this peer has no certificate
        self.authority = b""  # the authority's certificate, in DER
        self.authority_key = read_key(folder / "authority.key")
        self.deputy_key = read_key(folder / "deputy.key")
        key = read_key(folder / "identity.pem")
        self.key = key or new_key()
        # During a key change: the new key that was sent to an issuer. It is kept for the next
        # attempt, because the issuer may have accepted it even if no answer came.
        self.next_key: Ed25519PrivateKey | None = None
        if key is None:
            self._save_identity(self.key, ())
        else:
            self._read_membership()

    @property
    def peer_id(self) -> str:
        """This peer's id."""
        return key_id(self.key)

    @property
    def network(self) -> str:
        """The id of this peer's network; '' without a certificate."""
        return id_of_key(authority_key(self.authority)) if self.chain else ""

    @property
    def certified(self) -> Certified:
        """The content of this peer's certificate."""
        return read_chain(self.chain)

    @property
    def site(self) -> str:
        """The site for which this peer is certified, or ''."""
        return self.certified.site if self.chain else ""

    @property
    def may_enrol(self) -> bool:
        """Whether this peer may issue certificates."""
        return bool(self.chain) and self.certified.role != "member"

    @property
    def is_founder(self) -> bool:
        """Whether this peer has the authority's key."""
        return self.authority_key is not None

    def become_deputy(self, key: Ed25519PrivateKey) -> None:
        """Keep a copy of the authority's key."""
        write_secret(self._folder / "deputy.key", to_pem(key))
        self.deputy_key = key

    def take_over(self) -> None:
        """Make this deputy a founder: use its copy as the authority's key, and issue itself a
        founder's certificate.
        """
        assert self.deputy_key is not None
        write_secret(self._folder / "authority.key", to_pem(self.deputy_key))
        self.authority_key = self.deputy_key
        self.renew_own()

    def found(self) -> None:
        """Found a network: create its authority, and make this peer its first member."""
        if self.authority_key is None:
            self.authority_key = new_key()
            write_secret(self._folder / "authority.key", to_pem(self.authority_key))
        # Store the authority's certificate with an empty chain. `renew_own` then issues the chain.
        self._join(Enrolled(found_authority(self.authority_key), ()))
        self.renew_own()

    def take(self, enrolled: Enrolled, *, key: Ed25519PrivateKey | None = None) -> None:
        """Store the certificates with which this peer has joined a network, or has rejoined its
        network with a new `key`.

        An authority's key of another network is deleted.
        """
        # A network's id is the id of its authority's key.
        if self.authority_key is not None and key_id(self.authority_key) != enrolled.network:
            remove(self._folder / "authority.key")
            self.authority_key = None
        if self.deputy_key is not None and key_id(self.deputy_key) != enrolled.network:
            remove(self._folder / "deputy.key")
            self.deputy_key = None
        self.key = key or self.key
        self._join(enrolled)

    def prepare(self, key: Ed25519PrivateKey, chain: Chain) -> None:
        """Write the next key and its certificate to identity.next. The old key stays in use."""
        write_secret(self._folder / "identity.next", to_pem(key) + certificates_to_pem(*chain))

    def use_next_key(self) -> bool:
        """Replace the key by the key from `prepare`. Returns False if no key was prepared. Raises
        KeyUnusable.
        """
        prepared = self._folder / "identity.next"
        key = read_key(prepared)
        if key is None:
            return False
        # Write identity.pem before identity.next is removed, so that a crash cannot lose the key.
        self.renew(from_pem(prepared.read_bytes()), key=key)
        remove(prepared)
        self.next_key = None
        return True

    def renew(self, chain: Chain, *, key: Ed25519PrivateKey | None = None) -> None:
        """Replace the certificate by a newer one. Pass `key` if the key changes too."""
        key = key or self.key
        if read_chain(chain).peer_id != key_id(key):
            raise ValueError("the certificate is for another key")
        self._save_identity(key, chain)
        self.key = key
        self.chain = chain

    def renew_own(self, site: str = "") -> None:
        """Issue a new certificate for the founder itself, for `site` or else for its current site.

        It expires no earlier than the current certificate, because the clock may be behind.
        """
        left_s = self.certified.expires_at - time.time() if self.chain else 0.0
        lifetime_s = max(self._lifetime_s, left_s)
        key = self.key.public_key()
        site = site or self.site
        self.renew(self.certify(key, "founder", lifetime_s=lifetime_s, site=site))

    def sign_again(self, revocation: Revocation) -> Revocation:
        """At the founder: return a copy of an issuer's revocation, signed with the authority's key.
        Issuers' revocations from protocol version 6 or earlier count only after that.
        """
        assert self.authority_key is not None
        now = int(time.time())
        # The copy gets new times. It needs no chain, because all members know the authority.
        unsigned = msgspec.structs.replace(revocation, at=now, ends_at=end_of(now, self.certified))
        return seal(unsigned, self.authority_key, self.network, chain=())

    def certify(
        self,
        key: Ed25519PublicKey,
        role: Role,
        *,
        lifetime_s: float | None = None,
        site: str = "",
        is_relay: bool = False,
    ) -> Chain:
        """Issue a certificate. Raises ValueError if this peer may not issue one for this role."""
        # The founder signs with the authority's key. Another issuer signs with its own key, and
        # adds its own chain, which proves that it may issue certificates.
        return certify(
            key,
            role,
            issuer_key=self.authority_key or self.key,
            issuer=() if self.authority_key is not None else self.chain,
            authority=self.authority,
            lifetime_s=lifetime_s or self._lifetime_s,
            site=site,
            is_relay=is_relay,
        )

    def signer(self) -> MemberSigner:
        """Return an object that signs messages as this member."""
        return MemberSigner(self.key, self.chain, self.authority)

    def contexts(self) -> Contexts:
        """The TLS contexts for this member's links."""
        identity = self._folder / "identity.pem"
        return contexts(identity, identity, self.authority)

    def _join(self, enrolled: Enrolled) -> None:
        """Store a network's authority and this peer's chain. A crash between the two writes can
        leave a chain that does not match network.crt, which `_read_membership` ignores.
        """
        self.authority = enrolled.authority
        self.chain = enrolled.chain
        write_secret(self._folder / "network.crt", certificates_to_pem(self.authority))
        self._save_identity(self.key, self.chain)

    def _save_identity(self, key: Ed25519PrivateKey, chain: Chain) -> None:
        # The key and its chain share one file, so that they always match.
        text = to_pem(key) + certificates_to_pem(*chain)
        write_secret(self._folder / "identity.pem", text)

    def _read_membership(self) -> None:
        """Load the authority and this peer's chain, if they exist and match."""
        try:
            (self.authority,) = from_pem((self._folder / "network.crt").read_bytes())
            self.chain = from_pem((self._folder / "identity.pem").read_bytes())
            certified = read_chain(self.chain)
            # Check the chain as of its first valid moment, so that an expired certificate is loaded
            # too.
            check_chain(self.chain, self.authority, certified.begins_at)
            if certified.peer_id == self.peer_id:
                return
        except (FileNotFoundError, ValueError, BadCertificate):
            pass
        self.chain = ()
