"""Defines the node of a relay while it is a member. A relay has no jobs, so most methods do
nothing.

Members of this release send a relay nothing about jobs. Older ones do, and it drops that unread.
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

WARNINGS = ("certificate.not_renewed", "peer.incompatible")


class NoRegistrar:
    """Shows the network's authority, and refuses all else (`overlay.enrolment.Registrar`)."""

    def __init__(self, authority: bytes) -> None:
        self.authority = authority

    async def _refuse(self, *arguments: object, **options: object) -> NoReturn:
        # After this kind, the caller tries the other addresses of its ticket.
        raise Denied("older", "that member is a relay: joining through it needs gossipd 0.4.0")

    admit = _refuse
    ask_issuers = _refuse
    show_job = _refuse
    renew = _refuse


class RelayNode:
    """Implements the overlay's Host and Listener, and `daemon.identity.renewal.Renewing`."""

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
        level = logging.WARNING if kind in WARNINGS else logging.INFO
        if kind.startswith("link."):
            level = logging.DEBUG
        log.log(level, "%s %s", kind, " ".join(f"{key}={value}" for key, value in data.items()))

    def note(self, peer: str, body: bytes) -> None:
        """Drop the note of an older member."""

    def linked(self, peer: str) -> None:
        """Do nothing: a relay has nothing to tell a new neighbour."""

    def may_change_network(self) -> bool:
        return False

    def network_adopted(self, network_id: str) -> None:
        """Do nothing: a relay has its network from its certificate."""

    async def provide(self, peer: str, want: Want) -> NoReturn:
        raise FetchFailed("this member only relays")

    def use_certificate(self) -> None:
        """Show a renewed certificate on new links, and tell all members."""
        assert self.signer is not None
        self.signer.renew(self.credentials.chain)
        self._transport.contexts = self.credentials.contexts()
        self.overlay.describe_me()

    def is_revoked(self, peer: str) -> bool:
        return peer in self.overlay.table.revocations

    def restart(self) -> None:
        self.wants_restart = True
