"""Handles the overlay's callbacks while a relay is a member of a network.

A relay has no jobs, so most callbacks do nothing.
"""

from __future__ import annotations

import logging
from typing import Any, NoReturn

import trio

from daemon.identity.credentials import Credentials
from daemon.storage.members import MemberKeeper
from overlay.enrolment.messages import Denied
from overlay.membership.signatures import MemberSigner
from overlay.runtime import Overlay
from overlay.transfer.data_link import FetchFailed
from overlay.transport.tls import Tls
from overlay.wire.messages import Want

log = logging.getLogger("gossipd")

WARNINGS = ("certificate.not_renewed", "peer.incompatible")  # the events to log as warnings


class NoRegistrar:
    """A relay's stand-in for `overlay.enrolment.protocol.Registrar`, which admits new members. It
    gives the certificate of the network's `authority`, and refuses all other requests.
    """

    def __init__(self, authority: bytes) -> None:
        self.authority = authority

    async def _refuse(self, *arguments: object, **options: object) -> NoReturn:
        raise Denied("role", "that member is a relay, and no issuer")

    admit = _refuse
    ask_issuers = _refuse
    show_job = _refuse
    renew = _refuse


class RelayNode:
    """A relay's stand-in for the daemon's `Node`. It implements three interfaces:

    - the overlay's `Host`: `listener` and `registrar`;
    - the overlay's `Listener`, which gets its callbacks: the methods from `report` to `provide`;
    - `daemon.identity.renewal.Renewing`, with which the relay's certificate is renewed: the other
      attributes and methods. `keeper` stores the member table.
    """

    def __init__(
        self,
        overlay: Overlay,
        *,
        credentials: Credentials,
        keeper: MemberKeeper,
        signer: MemberSigner,
        transport: Tls,
    ) -> None:
        self.overlay = overlay
        self.credentials = credentials
        self.keeper = keeper
        self.signer: MemberSigner | None = signer
        self.registrar = NoRegistrar(credentials.authority)
        self.certificate_lock = trio.Lock()
        self.wants_restart = False
        self._transport = transport

    @property
    def listener(self) -> RelayNode:
        return self

    def report(self, kind: str, data: dict[str, Any]) -> None:
        """Log an event, because a relay has no control API that could show it."""
        level = logging.WARNING if kind in WARNINGS else logging.INFO
        if kind.startswith("link."):
            level = logging.DEBUG
        log.log(level, "%s %s", kind, " ".join(f"{key}={value}" for key, value in data.items()))

    def note(self, peer: str, body: bytes) -> None:
        """Drop a note: a relay takes no part in jobs."""

    def linked(self, peer: str) -> None:
        """Do nothing: a relay has nothing to tell a new neighbour."""

    def may_change_network(self) -> bool:
        """Return False: a relay never switches to the network of a peer that it dials."""
        return False

    def network_adopted(self, network_id: str) -> None:
        """Do nothing, because a relay's certificate determines its network."""

    async def provide(self, peer: str, want: Want) -> NoReturn:
        """Refuse a neighbour's request for a blob."""
        raise FetchFailed("this member only relays")

    def use_certificate(self) -> None:
        """Use the renewed certificate for new links, and announce it to all members."""
        assert self.signer is not None
        self.signer.renew(self.credentials.chain)
        self._transport.contexts = self.credentials.contexts()
        self.overlay.describe_me()

    def is_revoked(self, peer: str) -> bool:
        return peer in self.overlay.table.revocations

    def restart(self) -> None:
        """Called when the relay's key was replaced. The flag stops renewals for the old key."""
        self.wants_restart = True
