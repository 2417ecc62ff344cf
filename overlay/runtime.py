"""The overlay's driver on Trio: through it, a daemon sees members, sends notes and fetches blobs.

Each connection has its own task, which catches all its errors. So a misbehaving peer loses its
connection, and causes no other harm. These tasks and one timer call the machine. Its effects are
performed at once and never wait: if a link's queue of messages is full, the link ends instead.

The program that runs the overlay is its *host*. Relay-only members are left out of all that the
host sees, except `table`, `all_links` and the events `relay.*`.
"""

from __future__ import annotations

import logging
import random
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar, cast

import trio

from overlay.addresses import NOWHERE, is_local, split_relayed
from overlay.enrolment.protocol import Registrar
from overlay.identity.ids import new_id
from overlay.links.acceptor import Acceptor
from overlay.links.connector import Connector, DialFailure, JoinFailed
from overlay.links.link import Link
from overlay.links.manager import Listener, LiveLinks
from overlay.machine.events import (
    CloseLink,
    Dial,
    DialBack,
    Effect,
    Event,
    Found,
    Leave,
    Send,
    Wake,
)
from overlay.machine.machine import OverlayMachine
from overlay.machine.versions import VersionConflict
from overlay.membership.clocks import ahead_s
from overlay.membership.former import Absent
from overlay.membership.neighbours import Neighbourhood
from overlay.membership.participants import Participants
from overlay.membership.signatures import NoSigner, Signer
from overlay.membership.table import Membership
from overlay.membership.view import Report
from overlay.timing import Profile
from overlay.topology.mixing_graph import Choice
from overlay.transfer.data_link import DataLink, FetchFailed, Interrupted, Progress
from overlay.transport.endpoints import local_end
from overlay.transport.resources import Resources
from overlay.transport.traffic import Traffic
from overlay.transport.websocket import Dialling, Network, open_unwrapping_nursery
from overlay.wire.entries import Member, MemberEntry
from overlay.wire.messages import OLDEST_VERSION, Note, Offer
from overlay.wire.revocation import Revocation

__all__ = ["Host", "JoinFailed", "Overlay", "open_overlay"]

log = logging.getLogger("gossipd.overlay")

DATA_LINK_S = 30.0  # how long a fetch waits for the data link
RELINK_S = 10.0  # how long an interrupted transfer waits for a new link


@dataclass(frozen=True, slots=True)
class PassedOn:
    """What this peer relays between other members: the number of `connections` now, and the total
    `bytes` so far.
    """

    connections: int
    bytes: int


class Host(Protocol):
    """The program that runs an overlay."""

    @property
    def listener(self) -> Listener:
        """Gets the overlay's events, and provides the blobs that neighbours request."""

    @property
    def registrar(self) -> Registrar | None:
        """Enrols new members; None in a network without certificates."""


H = TypeVar("H", bound=Host)


class Overlay:
    """A running overlay; made by `open_overlay`."""

    def __init__(
        self,
        machine: OverlayMachine,
        network: Network,
        profile: Profile,
        nursery: trio.Nursery,
        signer: Signer,
        resources: Resources,
        make_host: Callable[[Overlay], Host],
    ) -> None:
        """`make_host` is called with this overlay before its first link."""
        self.signer = signer
        self._resources = resources
        self.address = ""  # where this peer listens; `open_overlay` sets it
        self._machine = machine
        self._participants = Participants(machine.table)
        self._profile = profile
        self._nursery = nursery
        self._stepped = trio.Event()  # set after each event that the machine handled
        self.host = make_host(self)
        # `_live` runs the open links. `_acceptor` and `_connector` make the handshakes of incoming
        # and of dialled connections, and hand them to it.
        self._live = LiveLinks(
            machine, signer, network, self.host.listener, self.step, profile, resources
        )
        self._acceptor = Acceptor(self._live, self.host.registrar)
        self._connector = Connector(self._live)

    # State.

    @property
    def my_id(self) -> str:
        return self._machine.table.my_id

    @property
    def network_id(self) -> str:
        """The id of this peer's network, '' while it has none."""
        return self._machine.network_id

    @property
    def members(self) -> Participants:
        """The member table without the relay-only members."""
        return self._participants

    @property
    def table(self) -> Membership:
        """The whole member table; read-only."""
        return self._machine.table

    @property
    def graph(self) -> Neighbourhood:
        """This peer's neighbours according to the table, and the mixing graph; read-only."""
        return self._machine.graph

    @property
    def links(self) -> dict[str, Link]:
        """The open links by peer id, without those to relay-only members; read-only."""
        return self._live.without_relays

    @property
    def all_links(self) -> dict[str, Link]:
        """All open links by peer id; read-only."""
        return self._live.by_peer

    def version_of(self, peer: str) -> int:
        """The protocol version that the link to a neighbour speaks; the oldest that is supported if
        there is no link."""
        link = self.links.get(peer)
        return OLDEST_VERSION if link is None else link.version

    def dial_failures(self) -> dict[str, DialFailure]:
        """Why the last dial of each target has failed; read-only. The key is a member's id, or an
        address that was given for joining.
        """
        return self._connector.failures

    def version_conflicts(self) -> tuple[VersionConflict, ...]:
        """The peers that cannot link with this peer, because they share no protocol version."""
        return self._live.conflicts.at(trio.current_time())

    @property
    def is_hidden(self) -> bool | None:
        """Whether at least half of this peer's observers cannot dial it; None until one tries."""
        return self._machine.reach.is_hidden

    def duplicate(self) -> MemberEntry | None:
        """The entry of another daemon that runs with this peer's key, or None."""
        return self._machine.table.duplicate.at(trio.current_time())

    def clock_ahead_s(self) -> float | None:
        """How far this computer's clock is ahead of its neighbours' clocks; None if no neighbour
        has sent its time."""
        readings = [link.clock for link in self.links.values() if link.clock is not None]
        return ahead_s(readings, wall_s=time.time(), monotonic_s=trio.current_time())

    def traffic(self) -> Traffic:
        """The bytes sent and received so far, including websocket frames and handshakes."""
        return self._live.meter.total()

    def passed_on(self) -> PassedOn:
        """Measure what this peer relays."""
        return PassedOn(self._live.relay.connections, self._live.relay.passed_bytes)

    @property
    def network(self) -> Dialling:
        """Opens connections to the addresses that `ways_to` returns, also through relays."""
        return self._live.network

    def ways_to(self, peer: str) -> list[str]:
        """The addresses at which to try a member, the best first."""
        return self._live.ways_to(peer)

    # Actions.

    def limit_relaying(self, connections: int) -> None:
        """Set how many connections this peer relays at a time; 0 stops relaying."""
        self._resources.relayed = connections
        self._machine.reach.passes_on = connections > 0
        # Close the links of the members that use this peer as their relay, so they choose another.
        if not connections:
            for peer in self.graph.clients.intersection(self.all_links):
                self.all_links[peer].close("passes on no connections any more")

    def limit_bandwidth(self, upload_bytes_s: float, download_bytes_s: float) -> None:
        """Limit the traffic of all data links together; 0 is no limit."""
        self._resources.upload.bytes_per_s = upload_bytes_s
        self._resources.download.bytes_per_s = download_bytes_s

    def send_note(self, peer: str, body: bytes) -> None:
        """Send a note to a neighbour. It is dropped if there is no link."""
        link = self.links.get(peer)
        if link is not None:
            link.put(Note(body))

    async def fetch(
        self,
        peer: str,
        scope: str,
        stream: str,
        version: int,
        *,
        check: Callable[[Offer], None],
        progress: Progress = lambda received, size: None,
        ahead: bool = False,
    ) -> tuple[Offer, memoryview]:
        """Fetch the blob `version` of a stream from a neighbour. `scope` is the stream's owner,
        such as a job. If the link is lost, the transfer continues over the next link.

        `check` raises FetchFailed to reject the sender's offer before any memory is allocated. With
        `ahead`, the blob need not exist yet. Raises FetchFailed.
        """
        assembly = None  # the part of the blob that has arrived before an interruption
        lost = None  # the data link on which the interruption has happened
        while True:
            data = await self._data_link(peer, lost)
            try:
                return await data.fetch(
                    scope,
                    stream,
                    version,
                    check=check,
                    progress=progress,
                    ahead=ahead,
                    interrupted=assembly,
                )
            except Interrupted as interrupted:
                assembly = interrupted.assembly
                lost = data

    async def _data_link(self, peer: str, lost: DataLink | None) -> DataLink:
        """Wait for the data link to a neighbour, and return it. Raises FetchFailed.

        `lost` is the data link on which a transfer was just interrupted, or None. After such a
        loss, this also waits for a new control link, because live peers dial each other again at
        once.
        """
        link = self.links.get(peer)
        data = None if link is None or link.ended.is_set() else link.data
        if lost is None and data is not None and not data.ended.is_set():
            return data  # the usual case, which avoids the cost of a cancel scope
        with trio.move_on_after(DATA_LINK_S if lost is None else RELINK_S):
            if lost is not None:
                await lost.ended.wait()
            while True:
                link = self.links.get(peer)
                if link is not None and not link.ended.is_set():
                    if link.data is None:  # a data link may be opened only on demand
                        link.data_wanted.set()
                        await link.data_ready.wait()
                    if link.data is not None and not link.data.ended.is_set():
                        return link.data
                    # The data link has ended but is not removed yet, or the control link has ended.
                    # Let other tasks run, and check again.
                    await trio.lowlevel.checkpoint()
                elif lost is not None and self.members.is_live(peer):
                    # Check again after the machine's next event, which may be the new link.
                    await self._stepped.wait()
                else:
                    raise FetchFailed("there is no link to this peer")
        raise FetchFailed("the data link is down")

    async def join(self, address: str) -> str:
        """Connect to the peer at `address`; returns its id. Raises JoinFailed. While this peer has
        no link at all, it keeps dialling the address after a failure."""
        return await self._connector.join(address)

    async def leave(self) -> None:
        """Tell all neighbours that this peer leaves, and close the links after the last message."""
        self.step(Leave())
        with trio.move_on_after(self._profile.goodbye_s):
            links = list(self.all_links.values())
            for link in links:
                link.close("leaving")
            for link in links:
                await link.ended.wait()

    def remember(self, members: Iterable[Member]) -> None:
        """Add stored members whose certificates seemed invalid while the clock was wrong."""
        self._machine.remember(members, trio.current_time())
        self.step(Wake())

    def end_lost_connections(self) -> None:
        """End the links whose local address this computer has lost, so that they are redialled."""
        for link in list(self.all_links.values()):
            end = local_end(link.socket.stream)  # (host, port)
            if end is not None and not is_local(end[0]):
                link.scope.cancel()

    def revoke(self, revocation: Revocation) -> None:
        """Exclude a member permanently: end its links and tell all members."""
        self._live.revoke(revocation)

    def set_topology(self, choice: Choice) -> None:
        """Set the topology of the first job."""
        self._perform(self._machine.set_topology(choice, trio.current_time()))

    def set_job(self, job: str, choice: Choice, members: frozenset[str]) -> None:
        """Set the mixing graph and the members of an added job. Empty `members` remove the job."""
        self._perform(self._machine.set_job(job, choice, members, trio.current_time()))

    def limit_job(self, members: frozenset[str] | None, job: str = "") -> None:
        """Let only these members into a job's mixing graph. None lifts the limit."""
        self._perform(self._machine.limit_job(job, members, trio.current_time()))

    def average_exactly(self, but: frozenset[str] | None, job: str = "") -> None:
        """Also keep the links for a job's merge (`graph.exact`), among its members except those in
        `but`. None drops these links. The job '' is the first job.
        """
        self._perform(self._machine.average_exactly(but, trio.current_time(), job))

    def describe_me(self, **changes: Any) -> None:
        """Change this peer's own entry and tell all members."""
        self._perform(self._machine.describe_me(trio.current_time(), **changes))

    # The machine.

    def step(self, event: Event) -> None:
        self._perform(self._machine.handle(event, trio.current_time()))

    def _perform(self, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Send():
                    if (link := self.all_links.get(effect.peer)) is not None:
                        link.put(effect.message)
                case Dial():
                    self._nursery.start_soon(self._connector.dial, effect)
                case DialBack():
                    self._nursery.start_soon(self._connector.dial_back, effect)
                case CloseLink():
                    if (link := self._live.remove(effect.peer)) is not None:
                        link.close(effect.reason)
                case Found():
                    log.info("no reachable peer has a network: founding a new one")
                    self._live.adopt(new_id())
                case Report() if self._is_other_relay(effect.data.get("peer", "")):
                    self._on_relay_report(effect)
                case Report():
                    self.host.listener.report(effect.kind, effect.data)
        self._stepped.set()

    def _is_other_relay(self, peer: str) -> bool:
        return peer in self.table.relays and peer != self.my_id

    def _on_relay_report(self, report: Report) -> None:
        """Report a relay-only member's new state. If it is revoked, end the links through it."""
        # A kind is, for example, "member.dead". Reports about a relay's links are dropped.
        subject, _, change = report.kind.partition(".")
        if subject != "member":
            return
        self.host.listener.report("relay.changed", {**report.data, "change": change})
        if change == "revoked":
            for link in self.all_links.values():
                if link.way == "relayed" and split_relayed(link.address)[0] == report.data["peer"]:
                    link.scope.cancel()

    async def run(
        self, network: Network, listen: str, *, task_status: trio.TaskStatus[str]
    ) -> None:
        """Run the overlay's tasks forever."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._live.watch_certificates)
            nursery.start_soon(self._run_timers)
            # Accept the connections that come through a relay.
            nursery.start_soon(self._live.relay.answer_calls, self._acceptor.accept)
            # NOWHERE means that this peer accepts no connections, not even by hole punching.
            if listen == NOWHERE:
                self._live.network.punches = False
                task_status.started(NOWHERE)
            else:
                await network.listen(listen, self._acceptor.accept, task_status)

    async def _run_timers(self) -> None:
        # Every event may change `wake_at()`, so each event restarts the wait.
        while True:
            self._stepped = trio.Event()
            with trio.move_on_at(self._machine.wake_at()) as scope:
                await self._stepped.wait()
            if scope.cancelled_caught:
                self.step(Wake())


@asynccontextmanager
async def open_overlay(
    me: MemberEntry,
    make_host: Callable[[Overlay], H],
    *,
    network_id: str,
    listen: str,
    advertise: tuple[str, ...],
    network: Network,
    profile: Profile,
    rng: random.Random,
    remembered: Iterable[Member] = (),
    former: Iterable[Absent] = (),
    revoked: Iterable[Revocation] = (),
    signer: Signer | None = None,
    resources: Resources | None = None,
) -> AsyncIterator[H]:
    """Listen at `listen` (`host:port`) and take part in the network until the block ends; yields
    the result of `make_host(overlay)`.

    Arguments:
    - `me`: this peer's own entry for the member table;
    - `network_id`: the id of its network; '' if it has yet to join one;
    - `advertise`: the addresses to announce; by default, the address at which it listens;
    - `remembered`, `former`, `revoked`: the members, the former members and the revocations
      that were stored before a restart;
    - `signer`: signs and verifies statements; by default, nothing is signed;
    - `resources`: the limits and the memory for data links.

    Raises OSError if it cannot listen at the address.
    """
    now = trio.current_time()
    machine = OverlayMachine(
        me, network_id=network_id, profile=profile, rng=rng, now=now, signer=signer
    )
    machine.remember(remembered, now, former=former)
    for revocation in revoked:
        machine.revoke(revocation, now)
    async with open_unwrapping_nursery() as nursery:
        own_signer = signer or NoSigner(me.peer_id)
        link_resources = resources or Resources()
        overlay = Overlay(machine, network, profile, nursery, own_signer, link_resources, make_host)
        overlay.address = await nursery.start(overlay.run, network, listen)
        overlay.describe_me(addresses=advertise or (overlay.address,))
        yield cast("H", overlay.host)
        nursery.cancel_scope.cancel()
