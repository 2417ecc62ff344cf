"""The failure detector: SWIM with Lifeguard, on signed accusations.

Terms:
- a member's *record* is its signed entry in the *member table*, which every peer keeps;
- a member's *incarnation* is a counter in its record, which it raises to refute accusations;
- a member's *fate* is its state (suspect, dead or left), with the accusations that prove that
  state. Inside a fate, an accusation is called a *vote*;
- the *rings* are several cyclic orders of all members (`overlay.topology.rings`);
- this peer *misses* a member if it has accused that member itself, and still has no link to it.

Theory of operation. The observers of a member are its neighbours on the membership rings. An
observer floods a signed accusation if the member is silent or its port refuses connections. The
accusation asks the other observers to check the member too, and asks the member to respond (SWIM's
indirect probe). Every peer keeps the accusations against each member as a set. The state of the
member follows from this set and the clock, so peers with equal sets agree without sending their
conclusions. A record of the member with a higher incarnation (a refutation) clears the set.

Rules kept here:
- an accusation counts if its author and the accused member (its *subject*) are adjacent among the
  live members of some ring. Member tables can differ for a moment, so an accusation is also kept
  and forwarded if its author is at most REACH positions away;
- if this peer misses the subject, an accusation also counts if this peer misses all members between
  its author and the subject (`missed`). So a member is found dead even if its observers have died
  with it;
- a single accusation changes nothing, unless this peer misses all members. It is forgotten after a
  while, except by the accused member;
- two accusations make the member suspect. The member is dead after Lifeguard's suspicion timeout,
  which is shorter if more observers agree, and longer if this peer itself is slow (`local_health`);
- the member is dead at once if its port refuses the dials of a majority of its observers. An
  observer is left out of that majority if it has not accused the member, and is itself accused by
  this peer or by a member other than the accusers;
- this peer does not declare a member dead while it has a live link to that member;
- accusations that come with another peer's table may be old, so a refused dial among them counts
  only as silence. If that table has a member as dead, and the accusations do not prove the death
  here, this peer checks it by a dial (`disputes`);
- timeouts do not count the time in which this process was stalled or received nothing from any
  neighbour.

Sources: SWIM (Das et al., DSN 2002), Lifeguard (Dadgar et al., DSN-W 2018); observers by their
position in the graph as in Rapid (Suresh et al., USENIX ATC 2018, section 4).

Pure: time is an argument.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable

from overlay.detection.disputes import Disputes
from overlay.detection.local_health import LocalHealth
from overlay.detection.missed import MissedMembers
from overlay.membership.signatures import NoSigner, Signer
from overlay.membership.table import Change
from overlay.membership.view import Knowledge
from overlay.timing import Profile
from overlay.wire.messages import Accusation
from overlay.wire.records import AGREEING, MAX_VOTES, Fate, State, Vote

REACH = 3


class Detector:
    """The accusations that one peer knows, including those that it makes itself."""

    def __init__(
        self,
        known: Knowledge,
        profile: Profile,
        now: float,
        *,
        signer: Signer | None = None,
        is_linked: Callable[[str], bool] = lambda peer: False,
    ) -> None:
        """`known` has the member table, the rings and the outbox for news. `profile` has the time
        constants. `is_linked(peer)` tells whether there is a live link to a member.
        """
        self._signer: Signer = signer or NoSigner(known.table.my_id)
        self._known = known
        self._table = known.table
        self._profile = profile
        self._is_linked = is_linked
        self._against: dict[str, dict[str, Accusation]] = {}  # by subject and author
        # By subject: the authors of accusations known only from other peers' tables
        self._old: dict[str, set[str]] = {}
        # By subject: since when enough observers have accused it.
        self._since: dict[str, float] = {}
        self._due: dict[str, float] = {}  # by subject: when to compute its state again
        self._accused_at: dict[str, float] = {}  # by subject: when it was accused last
        self._changed: set[str] = set()  # accused members whose observers changed
        self._heard_at = now  # when the last message of any neighbour arrived
        self._unheard: list[str] = []  # linked members that have not refuted their suspicion
        self._answer_at = now  # the earliest time for this peer's next refutation
        self.health = LocalHealth(profile.heartbeat_s, profile.silence_longest_s)
        self.missed = MissedMembers(known.table, known.graph, wait_s=profile.hard_wait_s)
        self.disputes = Disputes(known, profile)
        known.listen(self._follow)

    # Making and receiving accusations.

    def accuse(self, peer: str, *, refused: bool, now: float) -> None:
        """Accuse a member of silence or of a refused dial, if this peer is one of its observers."""
        if self._table.has_expired(self._table.me):  # all peers refuse an expired certificate
            return
        record = self._table.live_record(peer)
        if record is None or peer not in self.missed.observed:
            return
        signature = self._signer.accusation(peer, record.incarnation, refused)
        accusation = Accusation(peer, record.incarnation, self._table.my_id, refused, signature)
        was_alone = self.missed.is_alone
        self.missed.add(accusation, now)
        self.hear([accusation], "", now)
        if not was_alone:
            self._judge_alone(now)

    def _judge_alone(self, now: float) -> None:
        """If this peer misses all members, its own accusations are enough: count them again."""
        if self.missed.is_alone:
            own_accusations = self.missed.accusations
            self._keep(own_accusations, now, old=False)
            self._changed.update(accusation.subject for accusation in own_accusations)

    def is_news(self, accusation: Accusation, *, old: bool = False) -> bool:
        """Check whether an accusation is about the member's current incarnation, and is not known
        yet. `old` is true if it comes from another peer's table.
        """
        record = self._table.live_record(accusation.subject)
        if record is None or accusation.incarnation != record.incarnation:
            return False
        held = self._against.get(accusation.subject, {}).get(accusation.observer)
        return held is None or (accusation.refused and not old and not self._is_refusal(held))

    def is_accused(self, peer: str) -> bool:
        """Whether any accusation against a member is known."""
        return bool(self._against.get(peer))

    def is_refusing(self, peer: str) -> bool:
        """Whether an observer has accused a member of a refused dial. That observer had reached the
        address before, so refused dials now also count for observers that never reached it."""
        return any(map(self._is_refusal, self._against.get(peer, {}).values()))

    def hear(self, accusations: Iterable[Accusation], source: str, now: float) -> list[str]:
        """Process fresh accusations from the neighbour `source` ('' for this peer). Returns the
        members to probe: the newly accused members that this peer observes, and this peer itself if
        it is accused.
        """
        me = self._table.my_id
        incoming = list(accusations)
        # Respond even to a known accusation: the others may have forgotten it and see it as new.
        to_probe = [me] if any(accusation.subject == me for accusation in incoming) else []
        news = self._keep(incoming, now, old=False)
        if not news:
            return to_probe
        self._known.outbox.add_accusations(news, source)
        subjects = list(dict.fromkeys(a.subject for a in news))
        for subject in subjects:
            self._judge(subject, now)
        return to_probe + [subject for subject in subjects if subject in self.missed.observed]

    def read(self, fates: Iterable[Fate], source: str, now: float) -> list[str]:
        """Process fates from another peer's table: members that left, and members that are suspect
        or dead, with the accusations against them. Returns the newly accused members."""
        me = self._table.my_id
        accused = []
        for fate in fates:
            peer = fate.peer_id
            state = fate.state
            votes = fate.votes
            if state is State.LEFT:
                self._known.judge([fate], source, now)
            elif peer == me:
                accusers = {vote.observer: _accusation(me, vote) for vote in votes}
                if len(accusers) >= AGREEING and fate.incarnation >= self._table.me.incarnation:
                    self._refute(accusers, now)
            else:
                if self._keep([_accusation(peer, vote) for vote in votes], now, old=True):
                    self._known.outbox.add_fates([fate], source)
                    self._judge(peer, now)
                    accused.append(peer)
                if state is State.DEAD:
                    self.disputes.dead_elsewhere(fate, now)
        return accused

    def take_unheard(self) -> list[Fate]:
        """The suspicions to send again to linked members that have not refuted them."""
        fates = [self._table.fate(peer) for peer in self._unheard]
        self._unheard = []
        return [fate for fate in fates if fate is not None and fate.can_be_told]

    def meet(self, peer: str, now: float) -> tuple[tuple[Fate, ...], tuple[Accusation, ...]]:
        """A link to a member is up: withdraw this peer's accusation. Returns what to send to the
        member: its own fate, so that it can refute it, and this peer's accusations against
        others."""
        me = self._table.my_id
        fate = self.disputes.found(peer, now)
        self.missed.discard(peer)
        self._against.get(peer, {}).pop(me, None)
        fates = (fate,) if fate is not None and fate.can_be_told else ()
        if peer in self.missed.observed and peer not in self._known.graph.watched:
            # This member is not a direct ring neighbour, so this peer has reached it by passing
            # over missed members. It may miss the same members, so send it all these accusations.
            return fates, tuple(self.missed.accusations)
        return fates, tuple(by[me] for by in self._against.values() if me in by)

    def _keep(self, incoming: Iterable[Accusation], now: float, *, old: bool) -> list[Accusation]:
        """Store the accusations that are new, and return them. `old` is true if they come from
        another peer's table.
        """
        news = []
        for accusation in incoming:
            subject = accusation.subject
            observer = accusation.observer
            if self.is_news(accusation, old=old) and self._is_near(observer, subject):
                self._against.setdefault(subject, {})[observer] = accusation
                if old:
                    self._old.setdefault(subject, set()).add(observer)
                elif subject in self._old:
                    self._old[subject].discard(observer)
                self._accused_at[subject] = now
                news.append(accusation)
                self._mark_around(subject)
        return news

    def _is_near(self, observer: str, subject: str) -> bool:
        """Check whether to keep an accusation by `observer` against `subject`: it counts at this
        peer, or may count at a peer with a slightly different table.
        """
        if observer == self._table.my_id and subject in self.missed:
            return True
        if observer in self._known.graph.nearby(subject, REACH):
            return True
        return subject in self.missed and observer in self.missed.observers(subject)

    # Deriving the state of members.

    def lost(self, peer: str, now: float) -> None:
        """Judge a member again after its link has ended. While the link was up, accusations could
        not make the member dead.
        """
        if peer in self._against:
            self._judge(peer, now)

    def listen(self, now: float) -> None:
        """Note that a message has arrived from a neighbour. If no message had arrived for a long
        time, extend the suspicion timeouts by that time, because this peer may have been cut off.
        """
        if now - self._heard_at > self._max_quiet_s:
            self._extend_timeouts(now - self._heard_at)
        self._heard_at = now

    @property
    def _max_quiet_s(self) -> float:
        return self._profile.heartbeat_s + 2 * self._profile.trip_s

    def _mark_around(self, peer: str) -> None:
        """Mark the accused members that `peer` observes, so that `run` computes their state again.
        Call this when `peer` was accused, has died or has returned.
        """
        if any(subject != peer for subject in self._against):
            self._changed |= self._known.graph.nearby(peer) & self._against.keys()

    def run(self, now: float) -> None:
        """Compute the state of the members whose timeout has passed or whose observers changed."""
        while self._changed:
            changed = sorted(self._changed)
            self._changed = set()
            for subject in changed:
                self._judge(subject, now)
        if self._due and now >= self.wake_at():
            for subject in [peer for peer, due in self._due.items() if now >= due]:
                self._judge(subject, now)

    def wake_at(self) -> float:
        """When the next timeout ends; infinity if no member is suspected."""
        return min(self._due.values(), default=math.inf)

    def beat(self, now: float) -> None:
        """A heartbeat interval has passed: forget accusations that no second observer confirmed."""
        memory_s = self._profile.suspicion_longest_s
        for peer in [p for p, at in self._accused_at.items() if now - at > memory_s]:
            if peer not in self._since and peer != self._table.my_id:
                self._drop(peer)
        self.missed.beat(now)
        self._judge_alone(now)
        self.health.beat()
        if self._known.take_doubted():
            self.health.doubted()

    def excuse(self, stalled_s: float) -> None:
        """This process was stalled for `stalled_s` and could not receive refutations: extend the
        suspicion timeouts by that time."""
        self.health.lagged(stalled_s)
        self._extend_timeouts(stalled_s)

    def reconnected(self, now: float) -> None:
        """This peer was cut off and has a link again. Restart the suspicion timeouts, because the
        refutations that it missed arrive only now."""
        self._since = dict.fromkeys(self._since, now)

    def _extend_timeouts(self, more_s: float) -> None:
        self._since = {peer: since + more_s for peer, since in self._since.items()}
        self._due = {peer: due + more_s for peer, due in self._due.items()}

    def _follow(self, changes: list[Change], now: float) -> None:
        """The table changed: drop the accusations against earlier incarnations, and against members
        that are no longer live."""
        self.missed.follow(changes)
        self.disputes.follow(changes)
        for record, state, before in changes if self._against else ():
            peer = record.peer_id
            if State.SUSPECT not in (state, before):
                self._mark_around(peer)
            accusations = self._against.get(peer)
            if accusations is None or state is State.SUSPECT:
                continue
            is_alive = state is State.ALIVE
            remaining = {
                o: a
                for o, a in accusations.items()
                if is_alive and a.incarnation >= record.incarnation
            }
            if remaining:
                self._against[peer] = remaining
            else:
                self._drop(peer)

    def _is_refusal(self, held: Accusation) -> bool:
        return held.refused and held.observer not in self._old.get(held.subject, ())

    def _judge(self, subject: str, now: float) -> None:
        """Derive a member's state from the accusations that count now and the clock."""
        table = self._table
        me = self._table.my_id
        against = self._against
        observers = self._known.graph.observers(subject)
        accusers = against.get(subject, {})
        # If this peer itself is the subject, every accusation counts. Other peers may have a
        # different table, in which the author is an observer.
        counted = {o: a for o, a in accusers.items() if subject == me or o in observers}
        refusals = sum(self._is_refusal(a) for o, a in counted.items() if table.is_live(o))
        is_alone = me in accusers and subject in self.missed and self.missed.is_alone
        if is_alone:
            counted = dict(accusers)
        elif len(counted) < len(accusers) and len(accusers) >= AGREEING and subject in self.missed:
            further = self.missed.observers(subject)
            counted = {o: a for o, a in accusers.items() if o in further}
        min_accusers = 1 if is_alone else min(AGREEING, max(1, len(observers)))
        if len(counted) < min_accusers:
            self._since.pop(subject, None)
            self._due.pop(subject, None)
            if table.state(subject) is State.SUSPECT:
                self._known.acquit(subject, now)
            return
        # `standing` is the number of observers from which the majority is computed. An observer is
        # left out only if a member other than the subject's accusers accuses it. So the accusers
        # cannot lower the majority by accusing the other observers too.
        authors = counted.keys() - {me}
        standing = sum(o in counted or against.get(o, {}).keys() <= authors for o in observers)
        if subject != me and refusals >= max(min_accusers, quorum(standing)):
            self._declare(subject, counted, State.DEAD, now)
            return
        if subject == me:
            self._refute(counted, now)
            return
        since = self._since.setdefault(subject, now)
        if table.state(subject) is State.ALIVE:
            all_refused = all(map(self._is_refusal, counted.values()))
            # If all accusations are refused dials, wait a little before declaring a suspicion. A
            # majority of refusals may still arrive and prove the death at once.
            due = since + (self._profile.hard_wait_s if all_refused else 0.0)
            if now < due:
                self._due[subject] = due
                return
            self._declare(subject, counted, State.SUSPECT, now)
        wait_s = timeout_s(
            max(0, sum(map(table.is_live, counted)) - 1),
            wanted=min(quorum(len(observers)), len(observers)) - 1,
            shortest_s=self._profile.suspicion_shortest_s,
            longest_s=self._profile.suspicion_longest_s,
        )
        slowness = self._profile.observed(self.health.trip_s).trip_s / self._profile.trip_s
        self._due[subject] = due = since + wait_s * max(self.health.patience, slowness)
        # If this peer has heard nothing for a while, it may be cut off itself, so it postpones the
        # verdict.
        if now >= due and not is_alone and now - self._heard_at > self._max_quiet_s:
            self._due[subject] = now + self._max_quiet_s  # check again later
        elif now >= due:
            self._declare(subject, counted, State.DEAD, now)

    def _refute(self, accusers: dict[str, Accusation], now: float) -> None:
        """Refute the accusations against this peer with a new incarnation. Each refutation floods
        the network, so at most one is sent per half of the shortest suspicion timeout."""
        if now < self._answer_at:
            self._due[self._table.my_id] = self._answer_at
            return
        self._answer_at = now + self._profile.suspicion_shortest_s / 2
        self._declare(self._table.my_id, accusers, State.SUSPECT, now)

    def _declare(
        self, subject: str, counted: dict[str, Accusation], state: State, now: float
    ) -> None:
        """Enter a member's state into the table."""
        if state is State.DEAD and self._is_linked(subject):
            # The member is alive but has not refuted: the accusations may not have reached it.
            self._due[subject] = now + self._profile.suspicion_longest_s
            self._unheard.append(subject)
            return
        fate = self._table.fate(subject)
        record = self._table.live_record(subject)
        held = [fate.incarnation] if fate else []
        incarnation = max([*held, record.incarnation if record else 0])
        votes = tuple(accusation.vote for accusation in counted.values())[:MAX_VOTES]
        self._known.judge([Fate(subject, incarnation, state, votes)], "", now, tell=False)
        if state is State.DEAD or subject == self._table.my_id:
            self._drop(subject)

    def _drop(self, subject: str) -> None:
        for held in (self._against, self._since, self._due, self._accused_at, self._old):
            held.pop(subject, None)


def _accusation(subject: str, vote: Vote) -> Accusation:
    return Accusation(subject, vote.incarnation, vote.observer, vote.refused, vote.signature)


def quorum(observers: int) -> int:
    """How many observers must report a refused dial to make a member dead at once: a majority."""
    return observers // 2 + 1


def timeout_s(confirmations: int, *, wanted: int, shortest_s: float, longest_s: float) -> float:
    """Return the suspicion timeout: how long a member has to refute, after `confirmations` further
    observers have agreed with the first accuser.

    The timeout is longest − (longest − shortest) · log(c + 1) / log(k + 1), where c is
    `confirmations` and k is `wanted`, as in Lifeguard (Dadgar, Phillips & Currey, DSN-W 2018,
    section IV-B). If there is no further observer to ask (k = 0), the timeout is the shortest.
    """
    if wanted <= 0:
        return shortest_s
    share = min(1.0, math.log(confirmations + 1) / math.log(wanted + 1))
    return longest_s - (longest_s - shortest_s) * share
