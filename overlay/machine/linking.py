"""Reacts when a link opens, ends or falls silent, and decides which links to dial or close.

A lost link is dialled again at once. If that fails, this peer accuses the member: at once if its
address is known to work, and otherwise only after it has had time to dial this peer.

Observers are neighbours on *hash rings*, circular orders of all members. While this peer *misses* a
member (has accused it, and cannot reach it), it also observes and dials the next one on the ring.
"""

from __future__ import annotations

from collections.abc import Iterable

from overlay.detection.detector import Detector
from overlay.identity.ids import is_id
from overlay.machine.dialer import Dialler
from overlay.machine.events import (
    CloseLink,
    DialFailed,
    Effect,
    LinkDown,
    LinkUp,
    Send,
)
from overlay.machine.founding import Founding
from overlay.machine.link_states import Links, LinkState
from overlay.machine.reach import Reach
from overlay.membership.anti_entropy import AntiEntropy
from overlay.membership.broadcast import pages
from overlay.membership.view import Knowledge
from overlay.timing import Profile
from overlay.wire.messages import (
    LinkMessage,
    Revoked,
)
from overlay.wire.revocation import Revocation


class Linking:
    """The part of an `OverlayMachine` that keeps its links. It adds to the machine's `effects`."""

    def __init__(
        self,
        known: Knowledge,
        links: Links,
        *,
        detector: Detector,
        dialler: Dialler,
        founding: Founding,
        reach: Reach,
        tables: AntiEntropy,
        profile: Profile,
        effects: list[Effect],
    ) -> None:
        self._known = known  # changes the member table, and makes reports for the user
        self._table = known.table
        # `graph.watched` has the neighbours on the rings, and `graph.all_wanted` all wanted links.
        self._graph = known.graph
        self._links = links
        self._detector = detector
        # `missed.observed` and `missed.sought` extend these two sets beyond the missed members.
        self._missed = detector.missed
        self._dialler = dialler
        self._founding = founding  # decides which homeless peer founds a network
        self._reach = reach  # `reach.others` times the absence of observed members without a link
        self._anti_entropy = tables
        self._profile = profile
        self._effects = effects
        self._last_sought: frozenset[str] | None = None  # `sought` at the last `reconcile`

    def look_again(self) -> None:
        """Let the next `reconcile` compare the links, even if the neighbours are the same."""
        self._last_sought = None

    def on_link_up(self, event: LinkUp, now: float) -> None:
        """Tell each part of the machine of a new link, and send what the other peer must know."""
        peer = event.entry.peer_id
        was_not_live = not self._table.is_live(peer)
        # This peer has dialled one member, and another member has answered at that address. For the
        # dialled member, that is a failed dial.
        if is_id(event.target) and event.target != peer:
            self.on_dial_failed(DialFailed(event.target, "unreachable", "another answers"), now)
        wanted = self._graph.all_wanted
        # If this peer had fewer than half of its wanted links, it was probably cut off, and has
        # missed refutations. So the detector restarts its timeouts.
        if 2 * (len(self._links) - self._links.guests(wanted)) < len(wanted):
            self._detector.reconnected(now)
        self._links.up(
            peer,
            now,
            dialled=bool(event.target),
            instance=event.instance,
            way=event.way,
            relays=event.relays,
        )
        self._dialler.linked(peer, event.target, is_direct=event.way == "direct")
        self._known.learn(event.entry, peer, now)
        self._reach.linked(event, now)
        self._known.report("link.up", peer)
        revocation = self._table.revocations.get(peer)
        if revocation is not None:
            self.tell_revoked(peer, revocation, now)
            return
        held = self._table.get(peer)
        # The table may hold a newer entry of the peer, from before its restart or from another
        # daemon with the same key. Send it, so that the peer can refute it.
        entries = (held,) if held is not None and held != event.entry else ()
        # Also send the peer's fate, for it to refute, and this peer's accusations against others.
        fates, accusations = self._detector.meet(peer, now)
        if entries or fates or accusations:
            self.send(peer, *pages(entries, fates, accusations))
        if was_not_live and event.digest != self._table.digest:
            # A new or returning member may know much that this peer does not, so compare the tables
            # at once. For other members, differing digests in the heartbeats cause that later.
            self.ask_for_table(peer, now)

    def on_link_down(self, event: LinkDown, now: float) -> None:
        link = self._remove(event.peer, lost=not event.orderly, now=now)
        if link is None:
            return
        # A link that has ended right after it opened is dialled after a pause. After any other
        # orderly close, `reconcile` decides whether to dial.
        if self._table.is_live(event.peer):
            if now - link.up_since < self._profile.heartbeat_s:
                self._dialler.broken(event.peer, now)
            elif not event.orderly:
                self._dialler.lost(event.peer, now)

    def on_dial_failed(self, event: DialFailed, now: float) -> None:
        """Schedule the next attempt, and accuse the member if the failure is evidence."""
        target = event.target
        is_retry = self._dialler.is_retry(target)
        is_first_after_loss = self._dialler.failed(target, now, crossed=event.crossed)
        if not is_id(target):
            self._on_seed_failed(event, is_retry=is_retry)
            return
        # The first dial after a lost link has a short timeout, so "unreachable" proves nothing
        # then.
        is_inconclusive = is_first_after_loss and event.outcome == "unreachable"
        is_evidently_alive = target in self._links or event.outcome == "declined"
        if not is_evidently_alive and not is_inconclusive:
            self._not_found(target, refused=event.outcome == "refused", now=now)

    def _on_seed_failed(self, event: DialFailed, *, is_retry: bool) -> None:
        """`is_retry` marks the rare dials of a peer with links."""
        seed = event.target
        has_answered = event.outcome == "declined"
        # No peer founds a network while a seed does not answer, because that seed may have one.
        if has_answered:
            self._founding.reached(seed)
        else:
            self._founding.missed(seed)
        # Tell the user, unless the seed is dialling this peer too (`crossed`): that makes the link.
        if not event.crossed and not is_retry:
            self._known.report("dial.failed", "", address=seed, reason=event.reason)

    def _not_found(self, peer: str, *, refused: bool, now: float) -> None:
        """Handle a member that has not answered a dial. `refused`: no process listens there."""
        # If a neighbour's table has the member as dead, this failure may confirm that.
        self._detector.disputes.not_found(peer, now)
        entry = self._table.live_entry(peer)
        if entry is None:
            return
        others = self._reach.others
        # Call this first, because it starts the timer of the member's absence. `others.refused` and
        # `others.hurry` shorten that timer.
        self.accuse_absent(now)
        if refused:
            others.refused(peer)
        others.missed(peer, entry.incarnation)
        # A failed dial is evidence only if the address is known to work: this peer has reached it
        # before, or an observer that has reached it now reports a refusal. Otherwise the member may
        # be behind a router, and gets time to dial this peer (`accuse_absent`).
        if self._reach.is_reached(peer) or self._detector.is_refusing(peer):
            self._detector.accuse(peer, refused=refused, now=now)
        # A member that is no neighbour on a ring has no reason to dial this peer, so do not wait.
        elif peer not in self._graph.watched:
            others.hurry(peer, wait_s=0.0)
            self.accuse_absent(now)

    def on_silence(self, peer: str, now: float) -> None:
        """Close a silent link and accuse its peer, unless the fault is elsewhere."""
        link = self._links.get(peer)
        if link is not None and link.way == "relayed":  # the relay may be silent, not the peer
            self._close(peer, "silent", lost=True, now=now)
            self._dialler.lost(peer, now)
            return
        # If most neighbours have fallen silent together, the fault is probably at this peer.
        if self._detector.health.is_it_me(len(self._links), now):
            return
        self._close(peer, "silent", lost=True, now=now)
        if self._table.is_live(peer):
            self._dialler.lost(peer, now)
            self._detector.accuse(peer, refused=False, now=now)

    def accuse_absent(self, now: float) -> None:
        """Accuse the observed members that have had no link to this peer for too long."""
        missing = sorted(self._missed.observed.difference(self._links))
        incarnations = {p: r.incarnation for p in missing if (r := self._table.live_entry(p))}
        for peer in self._reach.others.absent(incarnations, now):
            # `reconcile` dials only the members in `sought`.
            if peer not in self._missed.sought:
                self.look_for([peer])
            self._detector.accuse(peer, refused=False, now=now)

    def confirm(self, accused: Iterable[str], now: float) -> None:
        """Repeat this peer's own accusations against members that others have just accused. A
        suspicion needs two accusations at the same time, and a single one is soon forgotten.
        """
        for peer in accused:
            if peer in self._missed or self._reach.others.was_accused(peer):
                self._detector.accuse(peer, refused=False, now=now)

    def look_for(self, peers: Iterable[str]) -> None:
        """Dial members once, to verify that they have failed."""
        for peer in (peer for peer in peers if peer not in self._links):
            self._dialler.look(peer)
            self.look_again()

    def reconcile(self, now: float, *, is_timer_due: bool) -> None:
        """Dial the wanted links that are missing, and close those that have long been unwanted."""
        if self._table.has_left:
            return
        wanted = self._missed.sought
        # `sought` returns the same object for as long as it has not changed.
        if wanted is self._last_sought and not is_timer_due:
            return
        for peer in self._links.drained(wanted, now):
            self._close(peer, "not a neighbour", lost=False, now=now)
        missing = [peer for peer in wanted if peer not in self._links]
        for peer in missing:
            # Usually, one of two neighbours waits for the other to dial. Do not wait for a member
            # that is accused, or that lies beyond a missed one and so will not dial this peer.
            if self._detector.is_accused(peer) or peer not in self._graph.all_wanted:
                self._dialler.hurry(peer, now)
        self._effects += self._dialler.due(missing, alone=not self._links, now=now)
        self._last_sought = wanted

    def tell_revoked(self, peer: str, revocation: Revocation, now: float) -> None:
        """Close a link because one of its ends is revoked, and tell the other end why."""
        self.send(peer, Revoked((revocation,)))
        self._close(peer, "revoked", lost=False, now=now)

    def ask_for_table(self, peer: str, now: float) -> None:
        """Ask a neighbour to compare member tables, if another request is allowed by now."""
        if (request := self._anti_entropy.ask(now)) is not None:
            self.send(peer, request)

    def send(self, peer: str, *messages: LinkMessage) -> None:
        self._effects += [Send(peer, message) for message in messages]

    def _close(self, peer: str, reason: str, *, lost: bool, now: float) -> None:
        """`lost` is true if the link has failed, and false if it is no longer wanted."""
        self._effects.append(CloseLink(peer, reason))
        self._remove(peer, lost=lost, now=now)

    def _remove(self, peer: str, *, lost: bool, now: float) -> LinkState | None:
        """Remove a link that has ended. Returns its last state, or None if there was no link."""
        link = self._links.drop(peer)
        if link is not None:
            self._known.report("link.down", peer, lost=lost)
            self._detector.lost(peer, now)
        return link
