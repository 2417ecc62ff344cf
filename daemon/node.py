"""`Node` holds a running daemon's overlay, store, credentials and jobs, for the control API.

A node can be restarted within the same process, for example to change its key or its network.
`daemon.main` then builds a new node.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import trio

from daemon.application import Application
from daemon.catalogue import Catalogue
from daemon.config.loading import reloaded
from daemon.config.settings import Config, OverlaySettings
from daemon.events import EventLog
from daemon.identity.credentials import Credentials
from daemon.identity.invitations import Registrar
from daemon.identity.renewal import take_site
from daemon.job.processes.kept_learner import StartLearner
from daemon.port_mapping.keeper import PortMapping
from daemon.previews import preview
from daemon.site_tickets import SiteTickets
from daemon.storage.members import MemberKeeper
from daemon.storage.store import Store
from learner.schema import SchemaError
from overlay.membership.signatures import MemberSigner
from overlay.runtime import Overlay
from overlay.transport.tls import Tls
from overlay.transport.websocket import Network
from overlay.wire.revocation import Revocation

log = logging.getLogger("gossipd")

# A daemon that has just joined a network waits this long for its first link before it answers.
FIRST_LINK_S = 10.0


class Node:
    """A running daemon, as the control API sees it. For the overlay, it provides `listener` and
    `registrar` (`overlay.runtime.Host`)."""

    def __init__(
        self,
        overlay: Overlay,
        *,
        config: Config,
        store: Store,
        credentials: Credentials,
        events: EventLog,
        application: Application,
        keeper: MemberKeeper,
        transport: Network,
        signer: MemberSigner | None,
        control_binds: list[str],
        read_config: Callable[[], Config],
        start_learner: Callable[[Config], StartLearner],
        clock: Callable[[], float] = time.time,
    ) -> None:
        """`keeper` stores the known members and the revocations. `signer` is None in a network
        without certificates. `control_binds` are the addresses of the control API.
        """
        self._read_config = read_config
        self.overlay = overlay
        self.config = config
        self.store = store
        self.credentials = credentials
        self.events = events
        self.application = application
        self.keeper = keeper
        self.transport = transport
        self.signer = signer
        self.control_binds = control_binds
        self.catalogue = Catalogue(
            overlay,
            config=config,
            store=store,
            events=events,
            application=application,
            start_learner=start_learner,
            clock=clock,
        )
        # The registrar makes and redeems tickets. With `show_job`, it lets a ticket's holder see a
        # job before joining. `site_tickets` knows for which site each ticket was made.
        show_job = partial(preview, self.catalogue)
        self.site_tickets = sites = SiteTickets(
            credentials, store, overlay, self.catalogue, self.exclude
        )
        registrar = Registrar(
            credentials, store, overlay, self.exclude, self.report, show_job, sites
        )
        self.registrar = registrar if signer else None
        # Asks the local router to forward this peer's port, if the settings say so.
        self.router = PortMapping(overlay, lambda: self.config.overlay.map_port)
        self.started_at = time.monotonic()
        self.certificate_lock = trio.Lock()  # one renewal, or change of key, at a time
        self.graph_lock = trio.Lock()  # one child process at a time analyses the topology
        # What `daemon.main` does after this node has stopped: build a new node, and erase the data
        # directory before that. If the erasure fails, it puts the reason into `erasure_failure`.
        self.wants_restart = False
        self.wants_erasure = False
        self.erasure_failure = ""
        self._stopping = trio.Event()
        _apply_limits(overlay, config.overlay)
        # `replaced_by` sets these two. Until then, `_successor` is only a placeholder.
        self._replaced = trio.Event()
        self._successor: Node = self

    @property
    def listener(self) -> Catalogue:
        """The object that gets the overlay's events."""
        return self.catalogue

    def report(self, kind: str, data: dict[str, Any]) -> None:
        self.catalogue.report(kind, data)

    def use_certificate(self) -> None:
        """Use the renewed certificate on new links, and announce it to all members."""
        assert self.signer is not None
        self.signer.renew(self.credentials.chain)
        if isinstance(self.transport, Tls):
            self.transport.contexts = self.credentials.contexts()
        # Publish a new member entry, which carries the certificate.
        self.overlay.describe_me()

    async def keep_sites(self) -> None:
        """Track which sites are invited, and get this peer the certificate for its own site
        (`take_site`) when that is due. Runs until cancelled. Needs certificates."""
        await self.site_tickets.keep(partial(take_site, self))

    def restart(self) -> None:
        """Leave the network, and let a new node take over in the same process: under another id, or
        in another network."""
        self.wants_restart = True
        self._stopping.set()

    async def erase(self) -> str:
        """Restart with an empty data directory, and wait for the new node. Returns why the erasure
        has failed, or ''."""
        if self.stopping:
            return "gossipd is stopping or starting again"
        self.wants_erasure = True
        self.restart()
        await self.successor()
        return self.erasure_failure

    async def listen_for_others(self, host: str = "*") -> None:
        """Restart so that this daemon listens for other peers, by default on all interfaces. Raises
        StoreFailed.
        """
        await self.store.in_thread(self.store.put, {"host": host})
        self.restart()

    async def successor(self) -> Node:
        """Wait until a new node has taken the place of this node after `restart`, and return it."""
        await self._replaced.wait()
        return self._successor

    async def first_neighbour(self) -> str | None:
        """Wait for a link, and return the neighbour's id. Returns None after FIRST_LINK_S without a
        link.
        """
        with trio.move_on_after(FIRST_LINK_S):
            while not self.overlay.links:
                await self.catalogue.news()
        return next(iter(self.overlay.links), None)

    def replaced_by(self, node: Node) -> None:
        """Hand the new node to the tasks that wait in `successor`."""
        self._successor = node
        self._replaced.set()

    def stop(self) -> None:
        """Ask this node to leave the network and end. This cancels a requested restart."""
        self.wants_restart = False
        self._stopping.set()

    def is_revoked(self, peer: str) -> bool:
        """Whether a peer is out of the network for good."""
        return peer in self.overlay.members.revocations

    async def exclude(self, revocation: Revocation) -> bool:
        """Store and spread a revocation. Raises StoreFailed.

        Returns False if its signer may not revoke this member, or if the network has too many
        revocations.
        """
        known = self.overlay.members.revocations
        if self.signer is None or not self.signer.may_revoke(revocation):
            return False
        # `is_news` is false if the member is revoked already, or if there is no room.
        if known.is_news(revocation):
            # Store the revocation before it is spread, so that a crash cannot lose it.
            await self.keeper.remember_revocations([revocation])
            self.overlay.revoke(revocation)
        return revocation.peer_id in known

    @property
    def stopping(self) -> bool:
        """Whether this daemon is about to leave."""
        return self._stopping.is_set()

    def read_config_again(self) -> Config | None:
        """Read the configuration again. If it has a mistake, report that and return None."""
        try:
            return self._read_config()
        except SchemaError as error:
            reason = "; ".join(map(str, error.problems))
            self.events.add("config.rejected", {"reason": reason})
            log.error("the configuration is not reloaded: %s", reason)
            return None

    def reload(self, config: Config | None = None) -> None:
        """Apply `config`, or else the configuration as it is read now. Report which changed
        settings need a restart.
        """
        config = config or self.read_config_again()
        if config is None:
            return
        self.config, needs_restart = reloaded(self.config, config)
        logging.getLogger().setLevel(self.config.node.log_level.upper())
        self.catalogue.reconfigure(self.config)
        _apply_limits(self.overlay, self.config.overlay)
        self.events.add("config.reloaded", {"needs_restart": needs_restart})
        log.info("configuration reloaded; a restart is needed for: %s", needs_restart or "nothing")

    async def stopped(self) -> None:
        """Wait until this daemon is told to leave."""
        await self._stopping.wait()


def _apply_limits(overlay: Overlay, settings: OverlaySettings) -> None:
    """The settings give bandwidth in Mbit/s, and the overlay takes bytes per second."""
    overlay.limit_relaying(settings.relay)
    bytes_per_mbit = 1e6 / 8
    overlay.limit_bandwidth(
        settings.upload_limit * bytes_per_mbit, settings.download_limit * bytes_per_mbit
    )
