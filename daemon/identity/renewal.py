"""Renews this peer's certificate in time, and changes its key on demand.

Rules kept here:
- a certificate is renewed after two thirds of its lifetime, by any issuer that answers. Only the
  founder renews an issuer's certificate. A failure is reported, and the renewal is tried again;
- a certificate is never replaced by one that is not valid now, or is worse (`_why_worse`);
- to change its key, the peer uses its old certificate to get a certificate for the new key,
  revokes the old id itself, and restarts under the new id with all its state.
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

# Check at least this often, because clocks are set, machines sleep, and issuers are revoked.
LOOK_S = 60.0
RETRY_FRACTION = 1 / 50  # the pause between two tries, as a fraction of the certificate's lifetime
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
    """Return when to renew a certificate, in Unix seconds."""
    # `begins_at` is backdated, so that peers whose clocks are behind accept the certificate.
    made_at = certified.begins_at + BACKDATED.total_seconds()
    return made_at + (certified.expires_at - made_at) * 2 / 3


async def keep_certificate(node: Renewing) -> None:
    """Renew this peer's certificate in time, for ever."""
    reported = ""  # the last failure that was reported
    while True:
        certified = node.credentials.certified
        # A certificate that others would reject is renewed at once.
        is_useless = _has_lost_its_issuer(node) or _is_not_valid_yet(node)
        left_s = 0.0 if is_useless else due_at(certified) - time.time()
        if left_s > 0:
            await trio.sleep(min(left_s, LOOK_S))
            continue
        try:
            await renew(node)
            reported = ""
        except (NotRenewed, OSError) as error:
            reason = str(error)
            if time.time() >= certified.expires_at:  # no issuer renews an expired certificate
                reason = f"this peer's certificate has expired: {NEW_TICKET}"
            if reason != reported:
                reported = reason
                node.report("certificate.not_renewed", {"reason": reported})
        # Wait even after a successful renewal: if the clocks are far apart, the new certificate is
        # due at once.
        await trio.sleep(max(MIN_RETRY_S, min(LOOK_S, _lifetime_s(certified) * RETRY_FRACTION)))


async def renew(node: Renewing) -> None:
    """Get a newer certificate for the same key. Raises NotRenewed or OSError."""
    credentials = node.credentials
    async with node.certificate_lock:
        # The node is being replaced, for example after a change of its key.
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
    """Get a certificate that names `site`, the first site of a study that this peer has submitted.

    The founder certifies itself. An issuer asks for an ordinary renewal, to which the founder adds
    the site. Raises NotRenewed or OSError.
    """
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
        # If an earlier attempt got no answer, use its key again: an issuer may have accepted it.
        key = credentials.next_key or new_key()
        change = signer.revocation(credentials.peer_id, "its owner changed the key", successor=key)
        if credentials.is_founder:
            chain = credentials.certify(key.public_key(), "founder", site=credentials.site)
        else:
            chain = await _from_an_issuer(node, key, change)
        # The order matters after a crash: store the new key, then the revocation, and only then
        # switch to the new key. So the new key is on disk whenever the old id is stored as revoked.
        credentials.prepare(key, chain)
        await node.keeper.remember_revocations([change])
        credentials.use_next_key()
        node.overlay.revoke(change)
        node.restart()
    return credentials.peer_id


async def _from_an_issuer(
    node: Renewing, key: Ed25519PrivateKey, revocation: Revocation | None = None
) -> Chain:
    """Get a certificate from an issuer, for this peer's key or for a new key. A new key needs the
    `revocation` of the old id.

    Before an issuer gets a new key, it is tested with an ordinary renewal of the old key. The
    reason is that it revokes the old id when it certifies the new key. This peer could then no
    longer refuse a bad certificate.
    """
    reasons = []
    credentials = node.credentials
    keeps_key = revocation is None
    for _, address in issuers(node.overlay, credentials.certified.role):
        try:
            # The test is skipped if the new key was sent before: the old id may be revoked already.
            was_new_key_sent = credentials.next_key is not None
            if keeps_key or not was_new_key_sent:
                chain = await _ask(node, address, credentials.key)
                if flaw := _why_worse(node, read_chain(chain), must_outlast=keeps_key):
                    reasons.append(f"{address}: gave {flaw}")
                    continue
                if keeps_key:
                    return chain
            # Only a key change gets here.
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
    """Say what makes a valid `offered` certificate worse than this peer's current certificate; ''
    if it is not worse. Its expiry is compared only if `must_outlast` is true.
    """
    current = node.credentials.certified
    # ROLES begins with the highest role.
    if ROLES.index(offered.role) > ROLES.index(current.role):
        return f"a certificate of role {offered.role}, and this peer's is {current.role}"
    if current.site and offered.site != current.site:
        return f"a certificate without the site {current.site}"
    if current.is_relay and not offered.is_relay:
        return "a certificate that is not a relay's"
    # If the current certificate's issuer was revoked, even a shorter certificate is better.
    if must_outlast and offered.expires_at <= current.expires_at and not _has_lost_its_issuer(node):
        return "a certificate that ends no later than the one that this peer has"
    return ""


def _is_not_valid_yet(node: Renewing) -> bool:
    """Whether this peer is the founder, and has certified itself while its clock was ahead, so that
    its certificate begins in the future.

    If the clock now shows a time before the network was founded, the clock is wrong and the
    certificate is good.
    """
    credentials = node.credentials
    if not credentials.is_founder:  # no issuer would renew a certificate that is not valid yet
        return False
    return founded_at(credentials.authority) <= time.time() < credentials.certified.begins_at


def _has_lost_its_issuer(node: Renewing) -> bool:
    """Whether this peer's issuer has been revoked. Members that do not know this peer yet then
    reject its certificate."""
    return any(map(node.is_revoked, node.credentials.certified.issuers))


def issuers(overlay: Overlay, wanted: Role) -> list[tuple[str, str]]:
    """Return (id, address) pairs for the live members that may certify the role `wanted`.

    The best address of each member comes first, because callers try only a few pairs.
    """
    table = overlay.members
    addresses_by_issuer = []
    for entry in table.live():
        if entry.peer_id == table.me.peer_id or not entry.chain:
            continue
        role = read_chain(entry.chain).role
        if role == "founder" or (role == "issuer" and wanted == "member"):
            addresses_by_issuer.append(
                [(entry.peer_id, way) for way in overlay.ways_to(entry.peer_id)]
            )
    return [way for rank in zip_longest(*addresses_by_issuer) for way in rank if way]


def _lifetime_s(certified: Certified) -> float:
    return certified.expires_at - certified.begins_at - BACKDATED.total_seconds()
