"""The overlay's decisions: events in, effects out. No sockets, clocks or tasks.

Theory of operation. The machine holds the member table, the state of the links, and the failure
detector. `handle` passes an event to these parts, and `_finish` then runs the timers, sends news
and starts dials. The driver is the runtime or the simulator.

News is forwarded once, on every link except the link that it came from. So it floods the overlay in
as many hops as the graph's diameter. Member tables that stay different are repaired
(`overlay.membership.anti_entropy`). The table determines which links this peer needs; `linking`
dials them, and replaces lost links.

A homeless peer dials its seeds until one of them has a network, or until the homeless peers agree
which of them founds one (`founding`).

Rules kept here:
- `handle(event, now)` never blocks, never fails on what a peer sent, and returns every effect;
- `now` is monotonic seconds; randomness comes from the `random.Random` given;
- after `handle`, `wake_at()` says when the machine wants a `Wake` at the latest.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterable
from typing import Any, assert_never

from overlay.detection.detector import Detector
from overlay.machine.dialer import Dialler
from overlay.machine.events import (
    Arrived,
    DialFailed,
    Effect,
    Event,
    Found,
    Join,
    Leave,
    LinkDown,
    LinkUp,
    MetHomeless,
    Reached,
    Received,
    Wake,
)
from overlay.machine.founding import Founding
from overlay.machine.link_states import Links
from overlay.machine.linking import Linking
from overlay.machine.reach import Reach
from overlay.membership.anti_entropy import AntiEntropy
from overlay.membership.broadcast import pages
from overlay.membership.former import Absent
from overlay.membership.neighbours import Neighbourhood
from overlay.membership.signatures import Signer
from overlay.membership.table import Membership
from overlay.membership.view import Knowledge
from overlay.timing import Profile
from overlay.topology.mixing_graph import Choice
from overlay.topology.rings import Rings
from overlay.wire.entries import Fate, Member, MemberEntry
from overlay.wire.messages import (
    Accusation,
    Candidacy,
    Heartbeat,
    LinkMessage,
    News,
    Revoked,
    SyncPage,
    SyncRequest,
)
from overlay.wire.revocation import Revocation

# The limit for simultaneous guest links. New peers use them for about half a second each, to learn
# their neighbours. So a hundred peers that join at once are admitted within a few seconds.
MAX_GUESTS = 32
# If a second link between two peers opens within this time, both have dialled at once. After this
# time, a second link is taken to replace a broken link.
RACE_S = 2.0


class OverlayMachine:
    """One peer's view of the overlay."""

    def __init__(
        self,
        me: MemberEntry,
        *,
        network_id: str,
        profile: Profile,
        rng: random.Random,
        now: float,
        signer: Signer | None = None,
        table: Membership | None = None,
        rings: Rings | None = None,
    ) -> None:
        """`signer` makes this peer's signatures (default: none). A simulation passes
        `table` and its hash `rings` for a peer that starts in an existing network."""
        self.table = table or Membership(me, signer=signer)
        # Computes from the table to which members this peer needs links.
        self.graph = Neighbourhood(network_id, self.table, rings=rings)
        self.network_id = network_id
        self._profile = profile
        # Changes the table and the graph together. Its `outbox` collects the news to send.
        self._known = Knowledge(self.table, self.graph, profile)
        self._detector = Detector(
            self._known, profile, now, signer=signer, is_linked=lambda peer: peer in self._links
        )
        self._anti_entropy = AntiEntropy(self._known, profile)
        self._founding = Founding(me.peer_id, profile.founding_s)
        self._links = Links(profile, self._detector.health)
        self._dialler = Dialler(self.table, profile, rng, now, links=self._links)
        # Chooses between direct and relayed connections. Relaying needs certificates.
        self.reach = Reach(
            self._known, self._links, self._dialler, profile, rng, is_active=signer is not None
        )
        self._next_heartbeat_at = now
        self._last_heartbeat_at = -math.inf
        self._wake_at = now
        # The effects of the current event. `Linking` appends to this same list, so it is emptied
        # and never replaced.
        self._effects: list[Effect] = []
        self._linking = Linking(
            self._known,
            self._links,
            detector=self._detector,
            dialler=self._dialler,
            founding=self._founding,
            reach=self.reach,
            tables=self._anti_entropy,
            profile=profile,
            effects=self._effects,
        )

    @property
    def links(self) -> frozenset[str]:
        """The peers with an open link."""
        return frozenset(self._links)

    @property
    def health(self) -> int:
        """0 if this peer is healthy; higher if it is slow or was suspected (Lifeguard's score)."""
        return self._detector.health.score

    @property
    def dial_delay_s(self) -> float:
        """How much longer than its timeout a dial may take, because this process is slow."""
        # The profile's times, stretched to the time that this process needs to answer a message.
        observed = self._profile.observed(self._detector.health.trip_s)
        return observed.dial_timeout_s - self._profile.dial_timeout_s

    def prefers_own_dial(self, peer: str, instance: bytes, now: float) -> bool:
        """Whether to refuse an incoming link from `peer` in favour of this peer's own dial. If both
        dial at once, the dial of the lower id wins."""
        if self.table.my_id > peer:
            return False
        link = self._links.get(peer)
        if link is None:
            return self._dialler.has_just_dialled(peer, now)
        # If this peer's own dial has just opened a link to the same process, the two have crossed.
        return link.dialled and link.instance == instance and now - link.up_since < RACE_S

    def yields_own_dial(self, peer: str, instance: bytes, now: float) -> bool:
        """Whether to give up this peer's dial, which `peer` has accepted, in favour of the link
        that `peer` dialled. On a slow connection both dials can be accepted; if each peer then kept
        its own, each would close the other's."""
        link = self._links.get(peer)
        if link is None or link.dialled or link.way == "relayed" or self.table.my_id < peer:
            return False
        return link.instance == instance and now - link.up_since < RACE_S

    def is_news(self, accusation: Accusation) -> bool:
        """Whether an accusation would change anything here."""
        return accusation.subject == self.table.my_id or self._detector.is_news(accusation)

    def admits(self, peer: str) -> bool:
        """Whether to accept a link from `peer`: any wanted link, and at most MAX_GUESTS guests."""
        wanted = self.graph.all_wanted
        if peer in wanted or peer in self._links:
            return True
        return self._links.guests(wanted) < MAX_GUESTS

    @property
    def follows(self) -> bool:
        """Whether this peer is homeless, and would adopt the network of a peer that dials it."""
        return not self.network_id and self._founding.follows

    def candidacy(self, now: float) -> Candidacy:
        """What this peer sends to others while it is homeless, to agree on a founder."""
        return self._founding.says(now)

    def wake_at(self) -> float:
        return self._wake_at

    def handle(self, event: Event, now: float) -> list[Effect]:
        """The driver must perform the returned effects in order."""
        # If this call comes later than the planned wake-up, this process may have been stalled.
        if now >= self._wake_at:
            self._excuse_stall(now - self._wake_at, now)
        # Most events are messages, which seldom change the needed links. After any other event,
        # compare the needed links with the existing links again.
        if not isinstance(event, Received):
            self._linking.look_again()
        match event:
            case Received():
                self._on_received(event.peer, event.message, now)
            case Wake():
                pass  # `_finish` runs the timers
            case LinkUp():
                self._linking.on_link_up(event, now)
            case LinkDown():
                self._linking.on_link_down(event, now)
            case DialFailed():
                self._linking.on_dial_failed(event, now)
            # These two events show who can dial whom: this peer a member, and a member this peer.
            case Reached():
                self.reach.others.reached(event.peer)
            case Arrived():
                self.reach.arrived(event.peer)
            case MetHomeless():
                self._on_homeless(event, now)
            case Join():
                for address in event.addresses:
                    self._dialler.ask(address, now)
            case Leave():
                self._known.leave(now)
                self._flush(now)  # the links are closed next
            case _:
                assert_never(event)
        return self._finish(now)

    def heard(self, peer: str, now: float) -> None:
        """Note that a neighbour has sent a message about training. That proves that the neighbour
        is alive, even if its heartbeat waits behind many such messages. This causes no effects, so
        it is not an event.
        """
        link = self._links.get(peer)
        # Skip this after a stall of this process. The next event adds the stall to the time of each
        # link's last message (`_excuse_stall`), which would move this time into the future.
        if link is not None and not self._detector.health.is_held_up(now - self._wake_at):
            self._links.heard(link, now, beat=False)

    def remember(
        self, members: Iterable[Member], now: float, *, former: Iterable[Absent] = ()
    ) -> None:
        """Load the member table and the former members that were stored before a restart, without
        forwarding them."""
        self._known.remember(members, now)
        self._known.remember_former(former, now)
        self._dialler.remembered()
        self._wake_at = now

    def revoke(self, revocation: Revocation, now: float, *, source: str = "") -> None:
        """Exclude a member. `source` is the neighbour that sent the revocation ('' for this peer).
        The next `handle` returns the effects."""
        revoked_peers = self._known.revoke(revocation, source, now) or []
        if self.table.my_id in revoked_peers:  # this peer itself is excluded, so all links end
            revoked_peers = list(self._links)
        for peer in revoked_peers:
            if peer in self._links:
                self._linking.tell_revoked(peer, revocation, now)

    def expire(self, unix_s: float) -> None:
        """Forget the revocations and the former members for which no certificate is valid now."""
        self.table.expire(unix_s)

    def adopt_network(self, network_id: str) -> None:
        """Join a network. This is allowed only while this peer knows no other member."""
        self.network_id = network_id
        self.graph.rebuild(network_id, self.graph.choice)
        self._dialler.tell_seeds()

    def set_topology(self, choice: Choice, now: float) -> list[Effect]:
        """Set the topology of the first job's mixing graph."""
        if choice != self.graph.choice:
            self.graph.rebuild(self.network_id, choice)
        return self.handle(Wake(), now)

    def set_job(
        self, job: str, choice: Choice, members: frozenset[str], now: float
    ) -> list[Effect]:
        """Set the topology and the members of an added job (`Neighbourhood.set_job`)."""
        self.graph.set_job(job, choice, members)
        return self.handle(Wake(), now)

    def limit_job(self, job: str, members: frozenset[str] | None, now: float) -> list[Effect]:
        """Let only these members take part in a job (`Neighbourhood.limit_job`)."""
        has_changed = self.graph.limit_job(job, members)
        return self.handle(Wake(), now) if has_changed else []

    def average_exactly(
        self, but: frozenset[str] | None, now: float, job: str = ""
    ) -> list[Effect]:
        """Also keep the links for a job's merge, among its members except those in `but`. None
        drops these links. The job '' is the first job.
        """
        self.graph.average_exactly(but, job)
        return self.handle(Wake(), now)

    def describe_me(self, now: float, **changes: Any) -> list[Effect]:
        """Change this peer's own entry (name, own addresses, data part), and broadcast it."""
        if "addresses" in changes:
            changes["addresses"] = self.reach.addresses(changes["addresses"])
        self._known.describe_me(now, **changes)
        return self.handle(Wake(), now)

    # Events.

    def _on_received(self, peer: str, message: LinkMessage, now: float) -> None:
        link = self._links.get(peer)
        if link is None:
            return
        self._links.heard(link, now, beat=isinstance(message, Heartbeat))
        self._detector.listen(now)
        match message:
            case Heartbeat():
                if self._links.differs(link, message.digest, self.table.digest, now):
                    self._linking.ask_for_table(peer, now)
            case News():
                self._on_news(peer, message, now)
            case SyncRequest():
                # Members with expired certificates would keep the two tables different for ever.
                self._anti_entropy.find_expired(message, now)
                self._linking.send(peer, *self._anti_entropy.answer(message))
            case SyncPage():
                self._on_page(peer, message, now)
            case Revoked():
                for revocation in message.revocations:
                    self.revoke(revocation, now, source=peer)
            case _:
                assert_never(message)

    def _on_page(self, peer: str, page: SyncPage, now: float) -> None:
        """Merge a part of a neighbour's member table."""
        disputes = self._detector.disputes
        live = self._anti_entropy.learn(page, peer, now)
        # A member that is live in the neighbour's table and dead in this peer's is in dispute.
        for entry in live:
            disputes.live_elsewhere(entry, now)
        # Tell the neighbour which of them have died or left in a later incarnation.
        self._linking.send(peer, *self._anti_entropy.corrections(live))
        self._on_fates(peer, page.fates, now)
        # Dial the members whose dispute has lasted too long, to see whether they are alive.
        self._linking.look_for(disputes.take_looks())

    def _on_fates(self, peer: str, fates: Iterable[Fate], now: float) -> None:
        newly_accused = self._detector.read(fates, peer, now)
        # If this peer cannot reach such a member either, it repeats its own accusation.
        self._linking.confirm(newly_accused, now)

    def _on_news(self, peer: str, news: News, now: float) -> None:
        for entry in news.records:
            self._known.learn(entry, peer, now)
        if news.fates:
            self._on_fates(peer, news.fates, now)
        if not news.accusations:
            return
        # `hear` returns the accused members that this peer observes, and this peer if it is
        # accused.
        for subject in self._detector.hear(news.accusations, peer, now):
            if subject != self.table.my_id:
                self._probe(subject, now)
            elif now - self._last_heartbeat_at >= self._profile.trip_s:
                # This peer is accused: send a heartbeat on all links now, but at most once in each
                # round-trip time.
                self._next_heartbeat_at = now

    def _probe(self, subject: str, now: float) -> None:
        """Check a member that another observer has accused (SWIM's indirect probe)."""
        # Shorten the time that the member's link may stay silent.
        self._links.ask(subject, now)
        # If the member's port has refused this peer's last dial, a router may have done that. But
        # now that another observer reports a refusal too, this peer's counts.
        if self.reach.others.is_refusing(subject) and self._detector.is_refusing(subject):
            self._detector.accuse(subject, refused=True, now=now)
        self._linking.confirm([subject], now)

    def _on_homeless(self, event: MetHomeless, now: float) -> None:
        self._founding.meet(event.candidacy, now)
        if event.seed:
            self._founding.reached(event.seed)
            self._dialler.homeless(event.seed, now)

    # Time.

    def _finish(self, now: float) -> list[Effect]:
        self._detector.run(now)
        if now >= min(self._wake_at, self._next_heartbeat_at, self._links.look_at):
            self._run_timers(now)
        if now >= self._known.outbox.due_at():
            self._flush(now)
        if not self.network_id and self._founding.take(now):
            self._effects.append(Found())
        self._linking.reconcile(now, is_timer_due=now >= self._wake_at)
        self._wake_at = self._next_wake(now)
        self._effects += self._known.reports
        self._known.reports.clear()
        effects = self._effects.copy()
        self._effects.clear()
        return effects

    def _run_timers(self, now: float) -> None:
        if now >= self._next_heartbeat_at:
            self._beat(now)
        for peer in self._links.silent(now):
            # If most neighbours fall silent together, the fault is probably at this peer.
            # `on_silence` then sets `hold_until`, which spares the remaining links.
            if now >= self._detector.health.hold_until:
                self._linking.on_silence(peer, now)

    def _beat(self, now: float) -> None:
        self._next_heartbeat_at = now + self._profile.heartbeat_s
        self._last_heartbeat_at = now
        self._known.forget(now)  # the members that have been absent for a day
        self._detector.beat(now)
        # Send a suspicion again to a linked suspect that has not refuted it.
        for fate in self._detector.take_unheard():
            if fate.peer_id in self._links:
                self._linking.send(fate.peer_id, *pages((), [fate]))
        self._effects += self.reach.beat(now)
        # Accuse the observed members that have had no link for too long, but only while another
        # observed member is linked. Otherwise this peer may be cut off itself.
        if not self._detector.missed.observed.isdisjoint(self._links):
            self._linking.accuse_absent(now)
        self._links.look_again()  # better local health shortens the timeouts
        heartbeat = Heartbeat(self.table.digest)
        for peer in self._links:
            self._linking.send(peer, heartbeat)

    def _flush(self, now: float) -> None:
        for peer, news in self._known.outbox.flush(self._links, now):
            self._linking.send(peer, news)

    def _next_wake(self, now: float) -> float:
        at = min(self._next_heartbeat_at, self._links.wake_at(now), self._known.outbox.due_at())
        at = min(at, self._detector.wake_at())
        if not self.table.has_left:  # a peer that has left neither dials nor closes unwanted links
            at = min(at, self._dialler.wake_at(), self._links.drain_at)
        if not self.network_id:
            at = min(at, self._founding.due_at())
        return at

    def _excuse_stall(self, late_s: float, now: float) -> None:
        """Do not count the time in which this process was stalled towards the silence and suspicion
        timeouts."""
        if not self._detector.health.is_held_up(late_s):
            # A small delay is no stall. It only updates the estimate of this process's speed.
            self._detector.health.woke(late_s)
            return
        self._detector.excuse(late_s, now)
        self._links.excuse(late_s)
