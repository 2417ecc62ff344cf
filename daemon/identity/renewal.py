"""Renews this peer's certificate in time, and changes its key on demand.

An *issuer* is a member that may certify others; the founder is one. A peer's id is derived from its
key.

Rules kept here:
- a certificate is renewed after two thirds of its lifetime, by any issuer that answers. Only the
  founder renews an issuer's. A failure is reported, and the renewal is tried again;
- a certificate is never replaced by a worse one: one that is not valid now, ends no later, is for a
  lower role, or lacks this peer's site or its mark as a relay;
- a new key is a new id. The peer uses its old certificate to get one for the new key, revokes the
  old id itself, and restarts under the new id with all its state. If the peer is an issuer, the
  founder certifies it, and signs again what it had signed about others under the old id.
"""

from __future__ import annotations

import logging
import time
from itertools import zip_longest
from typing import Any, Protocol

import trio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from daemon.identity.credentials import Credentials
from daemon.identity.joining import NEW_TICKET
from daemon.storage.members import MemberKeeper
from overlay.enrolment import protocol as enrolment
from overlay.enrolment.messages import Denied, Unreachable
from overlay.identity.certificates import (
    BACKDATED,
    ROLES,
    Certified,
    Chain,
    Role,
    founded_at,
    read_chain,
)
from overlay.identity.keys import new_key
from overlay.membership.signatures import MemberSigner
from overlay.runtime import Overlay
from overlay.wire.revocation import Revocation

log = logging.getLogger("gossipd")

LOOK_S = 60.0  # check at least so often: clocks are set, machines sleep, issuers are revoked
RETRY_SHARE = 1 / 50  # of a certificate's lifetime, between two tries
MIN_RETRY_S = 1.0


class Renewing(Protocol):
    """What a renewal needs of the daemon (`daemon.node.Node`)."""

    overlay: Overlay
    certificate_lock: trio.Lock
    signer: MemberSigner | None
    wants_restart: bool

    @property
    def credentials(self) -> Credentials:
        """This peer's key and certificate."""

    @property
    def keeper(self) -> MemberKeeper:
        """The member table on disk."""

    def use_certificate(self) -> None:
        """Use the renewed certificate on new links, and announce it to all members."""

    def report(self, kind: str, data: dict[str, Any]) -> None:
        """Record an event."""

    def is_revoked(self, peer: str) -> bool:
        """Whether a peer is out of the network for good."""

    def restart(self) -> None:
        """Restart the node under another id."""


class NotRenewed(Exception):
    """No issuer has given a certificate. The message has the answer of each."""


def due_at(certified: Certified) -> float:
    """When to renew a certificate, Unix seconds: two thirds after it was made."""
    made_at = certified.begins_at + BACKDATED.total_seconds()
    return made_at + (certified.expires_at - made_at) * 2 / 3


async def keep_certificate(node: Renewing) -> None:
    """Renew this peer's certificate in time, for ever."""
    reported = ""
    while True:
        certified = node.credentials.certified
        is_useless = _has_lost_its_issuer(node) or _is_not_valid_yet(node)
        left = 0.0 if is_useless else due_at(certified) - time.time()
        if left > 0:
            await trio.sleep(min(left, LOOK_S))
            continue
        try:
            await renew(node)
            reported = ""
        except (NotRenewed, OSError) as error:
            reason = str(error)
            if time.time() >= certified.expires_at:  # then no issuer renews it
                reason = f"this peer's certificate has expired: {NEW_TICKET}"
            if reason != reported:
                reported = reason
                node.report("certificate.not_renewed", {"reason": reported})
        # Wait also after a renewal: if the clocks are far apart, the new certificate is due at
        # once.
        await trio.sleep(max(MIN_RETRY_S, min(LOOK_S, _lifetime_s(certified) * RETRY_SHARE)))


async def renew(node: Renewing) -> None:
    """Get a newer certificate for the same key. Raises NotRenewed or OSError."""
    credentials = node.credentials
    async with node.certificate_lock:
        if node.wants_restart:
            return
        if credentials.is_founder:
            credentials.renew_own()
        else:
            credentials.renew(await _from_an_issuer(node, credentials.key))
        node.use_certificate()
    expires_at = credentials.certified.expires_at
    node.report("certificate.renewed", {"expires_at": expires_at})


async def take_site(node: Renewing, site: str) -> None:
    """Get a certificate for the first site of a roster that this peer has submitted. The founder
    certifies itself, and an issuer asks the founder. Raises NotRenewed or OSError."""
    async with node.certificate_lock:
        if node.wants_restart:
            return
        credentials = node.credentials
        if credentials.is_founder:
            credentials.renew_own(site)
        else:
            chain = await _from_an_issuer(node, credentials.key)
            if read_chain(chain).site != site:
                raise NotRenewed("the founder's daemon has not given it")
            credentials.renew(chain)
        node.use_certificate()
    node.report("site.certified", {"site": site})


async def rotate(node: Renewing) -> str:
    """Change this peer's key, and return its new id. The daemon restarts under that id. Raises
    NotRenewed, OSError or StoreFailed."""
    credentials = node.credentials
    signer = node.signer
    assert signer is not None
    async with node.certificate_lock:
        key = credentials.next_key or new_key()
        change = signer.revocation(credentials.peer_id, "its owner changed the key", successor=key)
        if credentials.is_founder:
            chain = credentials.certify(key.public_key(), "founder", site=credentials.site)
        else:
            chain = await _from_an_issuer(node, key, change)
        credentials.prepare(key, chain)
        await node.keeper.remember_revocations([change])
        credentials.turn_over()
        node.overlay.revoke(change)
        node.restart()
    return credentials.peer_id


async def _from_an_issuer(
    node: Renewing, key: Ed25519PrivateKey, revocation: Revocation | None = None
) -> Chain:
    """Get a certificate for this peer's key, or for a new key with the `revocation` of the old id.
    In the second case, each issuer is first tested with an ordinary renewal, because the old id
    cannot be used any more after the real request."""
    reasons = []
    credentials = node.credentials
    for _, address in issuers(node.overlay, credentials.certified.role):
        try:
            if revocation is None or credentials.next_key is None:
                chain = await _ask(node, address, credentials.key)
                if flaw := _why_worse(node, read_chain(chain), must_outlast=revocation is None):
                    reasons.append(f"{address}: gave {flaw}")
                    continue
                if revocation is None:
                    return chain
            credentials.next_key = key
            return await _ask(node, address, key, revocation)
        except (Denied, Unreachable) as error:
            reasons.append(str(error))
    raise NotRenewed("; ".join(reasons) or "no issuer is a member now")


async def _ask(
    node: Renewing, address: str, key: Ed25519PrivateKey, revocation: Revocation | None = None
) -> Chain:
    credentials = node.credentials
    return await enrolment.renew(
        node.overlay.network,
        address,
        chain=credentials.chain,
        key=key,
        authority=credentials.authority,
        revocation=revocation,
    )


def _why_worse(node: Renewing, offered: Certified, *, must_outlast: bool) -> str:
    """What makes a valid certificate worse than the one that this peer has, or ''."""
    held = node.credentials.certified
    if ROLES.index(offered.role) > ROLES.index(held.role):
        return f"a certificate of role {offered.role}, and this peer's is {held.role}"
    if held.site and offered.site != held.site:  # releases before 0.3.0 leave it out
        return f"a certificate without the site {held.site}: upgrade gossipd there"
    if held.is_relay and not offered.is_relay:  # releases before 0.4.0 leave it out
        return "a certificate that is not a relay's: upgrade gossipd there"
    if must_outlast and offered.expires_at <= held.expires_at and not _has_lost_its_issuer(node):
        return "a certificate that ends no later than the one that this peer has"
    return ""


def _is_not_valid_yet(node: Renewing) -> bool:
    """Whether the founder certified itself while its clock was ahead, so that the certificate
    begins in the future. If the clock shows a time before the network was founded, the clock is
    wrong, and the certificate is good."""
    credentials = node.credentials
    if not credentials.is_founder:  # no issuer takes a certificate that is not valid yet
        return False
    return founded_at(credentials.authority) <= time.time() < credentials.certified.begins_at


def _has_lost_its_issuer(node: Renewing) -> bool:
    """Whether this peer's issuer has been revoked. Members that do not know this peer yet then
    reject its certificate."""
    return any(map(node.is_revoked, node.credentials.certified.issuers))


def issuers(overlay: Overlay, wanted: Role) -> list[tuple[str, str]]:
    """Return (id, address) for the members that may certify this role. The best address of each
    comes first, because callers try only a few."""
    table = overlay.members
    ways = []
    for record in table.live():
        if record.peer_id == table.me.peer_id or not record.chain:
            continue
        role = read_chain(record.chain).role
        if role == "founder" or (role == "issuer" and wanted == "member"):
            ways.append([(record.peer_id, way) for way in overlay.ways_to(record.peer_id)])
    return [way for rank in zip_longest(*ways) for way in rank if way]


def _lifetime_s(certified: Certified) -> float:
    return certified.expires_at - certified.begins_at - BACKDATED.total_seconds()
