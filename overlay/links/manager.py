"""Runs the links after their handshakes: reads and checks their messages, and passes them on.

Messages about membership go to the machine. Notes go to the `Listener`, the program above the
overlay.

Rules kept here:
- received messages are decoded, counted (`rate_limits`) and verified
  (`overlay.membership.verification`) before they reach the machine;
- malformed messages, forged signatures and too many messages end the link, and do no other harm.
  The peer is told the reason, and is refused for a while (`penalties`);
- the link to a member ends when the member's certificate expires;
- the listener is not told of a link to a relay-only member (`is_relay`). That member's notes are
  dropped, and it gets no data link.
"""

from __future__ import annotations

import logging
import math
import secrets
import time
from collections.abc import Callable
from typing import Any, Protocol

import trio

from overlay.addresses import NOWHERE, Way, relayed_address
from overlay.identity.certificates import is_relay, read_chain
from overlay.identity.ids import short
from overlay.links.data_links import DataLinks
from overlay.links.link import Link
from overlay.links.penalties import Penalties, PenaltySettings
from overlay.links.rate_limits import PUNCH, Limits, RateTable
from overlay.links.relays import Relay, RelayedNetwork
from overlay.machine.events import Event, LinkDown, Received, Wake, link_up
from overlay.machine.machine import OverlayMachine
from overlay.machine.versions import VersionConflict, VersionConflicts, common_version
from overlay.membership.clocks import CLOCK_INTERVAL_S, read_clock
from overlay.membership.signatures import Forged, Signer
from overlay.membership.verification import believed
from overlay.timing import Profile
from overlay.transfer.data_link import Blob
from overlay.transport.resources import Resources
from overlay.transport.traffic import Meter
from overlay.transport.websocket import ConnectionLost, Network, WebSocket
from overlay.wire.codec import WireError
from overlay.wire.entries import MemberEntry
from overlay.wire.messages import (
    CONTROL,
    Clock,
    Hello,
    Note,
    Refuse,
    Ring,
    Want,
    Welcome,
)
from overlay.wire.revocation import Revocation

log = logging.getLogger("gossipd.overlay")

# How often the neighbours' certificates are checked for expiry.
CERTIFICATES_S = 30.0


class Listener(Protocol):
    """The program above the overlay: it gets events and provides blobs. Only `provide` may wait."""

    def report(self, kind: str, data: dict[str, Any]) -> None:
        """Take an event for the log and the control API."""

    def note(self, peer: str, body: bytes) -> None:
        """Take a note that a neighbour has sent."""

    def linked(self, peer: str) -> None:
        """A control link to `peer` is up."""

    def may_change_network(self) -> bool:
        """Whether this peer may leave its network for the network of a peer that it dials."""

    def network_adopted(self, network_id: str) -> None:
        """This peer now belongs to a network."""

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return the blob that a neighbour requests. Raises FetchFailed with the reason."""


class LiveLinks:
    """The links of one overlay by peer id, and the state that handshakes need."""

    def __init__(
        self,
        machine: OverlayMachine,
        signer: Signer,
        network: Network,
        listener: Listener,
        step: Callable[[Event], None],
        profile: Profile,
        resources: Resources,
    ) -> None:
        """`step` passes an event to the machine."""
        self.by_peer: dict[str, Link] = {}
        # The same links, except those to members that only relay.
        self.without_relays: dict[str, Link] = {}
        self.machine = machine
        self.signer = signer
        # `transport` makes direct connections. `network` adds relayed and hole-punched connections.
        self.transport = network
        self.network = RelayedNetwork(network, self._addresses, machine.table.my_id, self._ring)
        self.step = step
        self.instance = secrets.token_bytes(16)  # changes when this process restarts
        self.adopting = 0  # handshakes in progress in which this peer may change its network
        self.meter = Meter()  # counts the bytes of all links
        # Joins other members' connections, and answers the rings of other relays.
        self.relay = Relay(self.network, self.by_peer, self._may_call, resources)
        self.data = DataLinks(self, listener.provide, profile.dial_timeout_s, resources)
        self._listener = listener
        self.conflicts = VersionConflicts()  # the peers without a common protocol version
        self._rates = RateTable(Limits())
        self._penalties = Penalties(PenaltySettings())
        # A cache: the version of the member table, and the ids of the issuers in that version.
        self._issuers: tuple[int, list[str]] = (-1, [])

    def _addresses(self, peer: str, only_reached: bool) -> tuple[str, ...]:
        """Return a member's direct addresses, for `network`.

        If this peer has dialled the current link directly, return only that address. With
        `only_reached`, return none for a member that this peer has never dialled with success.
        """
        link = self.by_peer.get(peer)
        entry = self.machine.table.live_entry(peer)
        if link is not None and link.address and link.way == "direct":
            return (link.address,)
        if entry is None or (only_reached and not self.machine.reach.is_reached(peer)):
            return ()
        return entry.own_addresses

    async def _ring(self, peer: str) -> trio.abc.Stream:
        """Ask a neighbour to dial this peer, and return that connection. This method exists because
        `network` is created before `relay`.
        """
        return await self.relay.ring(peer)

    def ways_to(self, peer: str) -> list[str]:
        """Return the direct and relayed addresses for a further connection to a member, the best
        first.
        """
        entry = self.machine.table.get(peer)
        if entry is None:
            return []
        ways = []
        link = self.by_peer.get(peer)
        if link is not None and link.address:
            ways.append(link.address)
        elif link is not None and link.way == "direct" and self.transport.secured:
            # The neighbour has dialled this peer, so this peer can ring it. An address with this
            # peer itself as the relay makes `network` do that (`_ring`).
            ways.append(relayed_address(self.machine.table.my_id, peer))
        ways += self.machine.reach.ways_to(peer, entry.addresses)
        # NOWHERE is the address of a member that accepts no connections.
        return [way for way in dict.fromkeys(ways) if way != NOWHERE]

    def ways_to_issuers(self) -> list[str]:
        """Return the addresses of the other live issuers, founders first."""
        table = self.machine.table
        cached_version, issuers = self._issuers
        # The list is cached, because strangers can trigger this call, and reading all certificates
        # is slow.
        if cached_version != table.version:
            roles = {r.peer_id: read_chain(r.chain).role for r in table.live() if r.chain}
            issuers = [p for p, role in roles.items() if role != "member" and p != table.my_id]
            issuers.sort(key=lambda peer: roles[peer] != "founder")
            self._issuers = (table.version, issuers)
        return [way for peer in issuers for way in self.ways_to(peer)]

    def remove(self, peer: str) -> Link | None:
        self.without_relays.pop(peer, None)
        return self.by_peer.pop(peer, None)

    def _may_call(self, peer: str) -> bool:
        """Whether `peer` may use this peer as a relay."""
        return self.machine.table.is_live(peer) and not self.penalty_s(peer)

    def may_adopt(self) -> bool:
        """Whether this peer may join the network of a peer that it dials."""
        if not self.machine.network_id:
            return True
        # A peer with a certificate belongs to its network for good.
        return not self.transport.secured and self._listener.may_change_network()

    def adopt(self, network_id: str) -> None:
        """Become a peer of this network."""
        self.machine.adopt_network(network_id)
        self._listener.network_adopted(network_id)

    def revoke(self, revocation: Revocation) -> None:
        """Exclude a member permanently: end its links and tell all members."""
        self.machine.revoke(revocation, trio.current_time())
        self.step(Wake())

    def penalty_s(self, peer: str) -> int:
        """How many more seconds this peer refuses `peer`; 0 without a penalty."""
        return math.ceil(self._penalties.remaining_s(peer, trio.current_time()))

    def speaks_otherwise(self, peer: str, name: str, oldest: int, newest: int) -> None:
        """Report a peer that has no protocol version in common with this peer. `oldest` and
        `newest` are its versions. `name` is shown to the user if that peer is not in the member
        table.
        """
        entry = self.machine.table.get(peer)
        name = (entry.name if entry else "") or name or short(peer)
        conflict = VersionConflict(peer, name, oldest, newest, trio.current_time())
        if self.conflicts.add(conflict):
            reason = f"{conflict.found}: {conflict.remedy}"
            self._listener.report(
                "peer.incompatible", {"peer": peer, "name": name, "reason": reason}
            )

    async def run(
        self,
        socket: WebSocket,
        link_id: bytes,
        greeting: Hello | Welcome,
        way: Way,
        *,
        target: str = "",
        address: str = "",
    ) -> None:
        """Run a link after a successful handshake, until it ends. A fault of the other peer never
        raises.

        `greeting` is the other peer's handshake message. `target` and `address` are what this peer
        has dialled; both are empty if the other peer dialled.
        """
        entry = greeting.record
        peer = greeting.record.peer_id
        version = common_version(greeting.version)
        link = Link(
            peer,
            link_id,
            socket,
            self._rates.of(peer),
            address,
            way,
            version,
            is_relay(entry.chain),
        )
        orderly = False  # whether the other peer has closed the link on purpose
        if (older := self.remove(peer)) is not None:
            older.scope.cancel()
        self.by_peer[peer] = link
        if not link.is_relay:
            self.without_relays[peer] = link
        self.conflicts.linked(peer)
        self.meter.opened(link.socket, is_data=False)
        try:
            with link.scope:
                self.step(link_up(greeting, target, way))
                if not link.is_relay:
                    self._listener.linked(peer)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(link.write)
                    nursery.start_soon(_send_clock, link)
                    if self._needs_data_link(link, entry):
                        link.data_wanted.set()
                    if address:  # the peer that has dialled the link also dials its data link
                        nursery.start_soon(self.data.keep_open, link, address)
                    orderly = await self._read(link)
                    nursery.cancel_scope.cancel()
        except Exception:
            log.exception("link to %s dropped: internal error", short(peer))
        finally:
            self.meter.closed(link.socket)
            link.ended.set()
            link.data_ready.set()  # wake the tasks that still wait for a data link
            # Tell the machine, unless the link was replaced or its end is already reported.
            if self.by_peer.get(peer) is link:
                self.remove(peer)
                self.step(LinkDown(peer, orderly))

    def _needs_data_link(self, link: Link, entry: MemberEntry) -> bool:
        """Whether a new link gets a data link at once. `entry` describes the other peer."""
        me = self.machine.table.me
        if link.is_relay or is_relay(me.chain):
            return False
        # One end with a learner is enough, because a job's leader serves the job's base even if it
        # does not train.
        return entry.learner or me.learner

    async def watch_certificates(self) -> None:
        """Regularly end the links whose certificates have expired, and forget expired revocations.
        Never returns.
        """
        while True:
            await trio.sleep(CERTIFICATES_S)
            self.machine.expire(time.time())
            for peer, link in list(self.by_peer.items()):
                entry = self.machine.table.get(peer)
                if entry is not None and self.signer.has_expired(entry):
                    log.warning("link to %s ends: its certificate has expired", short(peer))
                    self._drop(link, "your certificate has expired")

    async def _read(self, link: Link) -> bool:
        """Handle messages until the link ends; returns whether the other side closed it."""
        while True:
            try:
                data = await link.socket.receive()
                if self.by_peer.get(link.peer) is link:  # otherwise it is closing: ignore the rest
                    self._handle_message(link, data)
            except ConnectionLost as error:
                log.debug("link to %s ended: %s", short(link.peer), error)
                return error.orderly
            except (WireError, Forged) as error:
                # The loop goes on until the connection has closed, so that the reason is sent.
                self.drop_misbehaving(link, str(error))

    def _handle_message(self, link: Link, data: bytes) -> None:
        """Raises WireError for a malformed message or an exceeded limit, and Forged for a wrong
        signature.
        """
        message = CONTROL.decode(data)
        if isinstance(message, (Hello, Welcome, Refuse)):
            raise WireError("a handshake message after the handshake")
        now = trio.current_time()
        if exceeded := link.rates.count_message(type(message), len(data), now):
            # A Ring says that a third member wants to connect through this neighbour. Too many of
            # them are that member's fault, so drop the message, but keep the link.
            if isinstance(message, Ring):
                return
            raise WireError(exceeded)
        match message:
            case Ring():
                # A ring that asks for hole punching has a further limit.
                is_over_limit = message.punched and link.rates.count(PUNCH, 1, now)
                if not is_over_limit:
                    self.relay.on_ring(link.peer, message)
            case Note():
                self.machine.heard(link.peer, now)  # a note shows that its sender is alive
                if not link.is_relay:
                    self._listener.note(link.peer, message.body)
            case Clock():
                # The neighbour's time of day, which shows whether one of the two clocks is wrong.
                link.clock = read_clock(message.unix_s, wall_s=time.time(), monotonic_s=now)
            case _:
                # A message about membership. Keep only the parts that can be verified.
                machine = self.machine
                verified = believed(message, self.signer, machine.table, machine.is_news)
                self.step(Received(link.peer, verified))

    def drop_misbehaving(self, link: Link, reason: str) -> None:
        """End the link of a peer that broke the protocol or exceeded a limit."""
        if self.by_peer.get(link.peer) is not link:  # it is already closing, or replaced
            link.scope.cancel()
            return
        wait_s = self._penalties.punish(link.peer, trio.current_time())
        log.warning("link to %s dropped for %.0f s: %s", short(link.peer), wait_s, reason)
        self._listener.report("peer.misbehaved", {"peer": link.peer, "reason": reason})
        self._drop(link, reason)

    def _drop(self, link: Link, reason: str) -> None:
        self.remove(link.peer)
        link.close(reason)
        self.step(LinkDown(link.peer, orderly=False))


async def _send_clock(link: Link) -> None:
    while True:
        link.put(Clock(int(time.time())))
        await trio.sleep(CLOCK_INTERVAL_S)
