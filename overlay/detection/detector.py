"""Decides from signed accusations whether a member is alive, suspect or dead.

Theory of operation. An observer floods an accusation if a member is silent or its port refuses
connections. The accusation asks the other observers to check the member too, and asks the member to
respond (SWIM's indirect probe). Every peer keeps the accusations against each member as a set. The
state of the member follows from this set and the clock, so peers with equal sets agree without
sending their conclusions. A member entry with a higher incarnation refutes and clears the set.

Example, with a single ring A-B-C-D-E-A. The observers of C are B and D. If C fails, both accuse it,
and C becomes suspect and then dead. If B and C fail together, each has only one observer left,
which is not enough. So A, which misses B, goes on to observe C, and D goes on to observe B. Then A
and D both miss B and C, and each counts the other's accusations against both.

Rules kept here:
- an accusation counts if its author and its subject are adjacent among the live members of some
  ring. Member tables can differ for a moment, so an accusation is also kept and forwarded if its
  author is at most REACH positions away;
- if this peer misses the subject, an accusation also counts if this peer misses all members between
  its author and the subject (`missed`). So a member is found dead even if its observers have died
  with it;
- a single accusation changes nothing, unless this peer misses all members. It is forgotten after a
  while, except by the accused member;
- two accusations make the member suspect. The member is dead after Lifeguard's suspicion timeout,
  which is shorter if more observers agree, and longer if this peer itself is slow (`local_health`);
- the member is dead at once if its port refuses the dials of a majority of its observers. Observers
  that seem to have failed too are not needed for that majority (`_is_proven_dead`);
- this peer does not declare a member dead while it has a live link to that member;
- accusations that come with another peer's table may be old, so a refused dial among them counts
  only as silence. If that table has a member as dead, and the accusations do not prove the death
  here, this peer checks it by a dial (`disputes`);
- timeouts do not count the time in which this process was stalled or received nothing from any
  neighbour.

Sources: SWIM (Das et al., DSN 2002), Lifeguard (Dadgar et al., DSN-W 2018); observers by their
position in the graph as in Rapid (Suresh et al., USENIX ATC 2018, section 4).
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
from overlay.wire.entries import AGREEING, MAX_VOTES, Fate, State, Vote
from overlay.wire.messages import Accusation

REACH = 3  # in positions on a ring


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
        """`known` has the member table, the rings (`graph`), and the news to flood (`outbox`).
        `is_linked(peer)` tells whether there is a live link to a member.
        """
        self._signer: Signer = signer or NoSigner(known.table.my_id)
        self._known = known
        self._table = known.table
        self._profile = profile
        self._is_linked = is_linked
        # The stored accusations: `_against[subject][author]`. See `_counted` for which count.
        self._against: dict[str, dict[str, Accusation]] = {}
        # By subject: the authors whose accusations are known only from other peers' tables.
        self._authors_from_tables: dict[str, set[str]] = {}
        # By subject: when its suspicion timeout began, which is as soon as enough observers had
        # accused it. A subject with too few accusers has no entry.
        self._timeout_began_at: dict[str, float] = {}
        self._judge_at: dict[str, float] = {}  # by subject: when to compute its state again
        self._last_accused_at: dict[str, float] = {}  # by subject: when it was accused last
        self._to_judge: set[str] = set()  # accused members that the next `run` judges again
        self._last_message_at = now  # when the last message of any neighbour arrived
        # Suspects that would be dead, if this peer had no link to them (`take_unheard`).
        self._unrefuted: list[str] = []
        self._next_refutation_at = now  # the earliest time for this peer's next refutation
        self.health = LocalHealth(profile.heartbeat_s, profile.silence_longest_s)
        self.missed = MissedMembers(known.table, known.graph, wait_s=profile.hard_wait_s)
        self.disputes = Disputes(known, profile)
        known.listen(self._follow)

    # Making and receiving accusations.

    def accuse(self, peer: str, *, refused: bool, now: float) -> None:
        """Accuse a member of silence or of a refused dial, if this peer is one of its observers."""
        if self._table.has_expired(self._table.me):  # all peers refuse an expired certificate
            return
        entry = self._table.live_entry(peer)
        if entry is None or peer not in self.missed.observed:
            return
        signature = self._signer.accusation(peer, entry.incarnation, refused)
        accusation = Accusation(peer, entry.incarnation, self._table.my_id, refused, signature)
        was_alone = self.missed.is_alone
        self.missed.add(accusation, now)
        self.hear([accusation], source="", now=now)
        # This accusation may have been against the last member that this peer could reach.
        if not was_alone:
            self._judge_alone(now)

    def _judge_alone(self, now: float) -> None:
        """If this peer is alone, count its own accusations again."""
        if self.missed.is_alone:
            own_accusations = self.missed.accusations
            self._keep(own_accusations, now, from_table=False)  # `beat` may have forgotten them
            self._to_judge.update(accusation.subject for accusation in own_accusations)

    def is_news(self, accusation: Accusation, *, from_table: bool = False) -> bool:
        """Check whether an accusation is new, and about the member's current incarnation."""
        entry = self._table.live_entry(accusation.subject)
        if entry is None or accusation.incarnation != entry.incarnation:
            return False
        held = self._against.get(accusation.subject, {}).get(accusation.observer)
        # A second accusation by the same author is news only if it is stronger: a fresh refused
        # dial, where the stored accusation counts only as silence.
        return held is None or (
            accusation.refused and not from_table and not self._is_refusal(held)
        )

    def is_accused(self, peer: str) -> bool:
        return bool(self._against.get(peer))

    def is_refusing(self, peer: str) -> bool:
        """Whether an observer has accused a member of a refused dial.

        A peer that has never reached the member cannot tell a crash from a wrong address. This
        observer had reached it, so such a peer may now count its own refused dials too.
        """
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
        news = self._keep(incoming, now, from_table=False)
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
                # The member has signed this itself, so the table takes it as it is.
                self._known.judge([fate], source, now)
            elif peer == me:
                # The other table has this peer as suspect or dead. Refute that only if enough
                # observers have signed it, and if this peer has not refuted it already.
                accusation_by_author = {vote.observer: _accusation(me, vote) for vote in votes}
                if (
                    len(accusation_by_author) >= AGREEING
                    and fate.incarnation >= self._table.me.incarnation
                ):
                    self._refute(accusation_by_author, now)
            else:
                # Do not copy the other table's conclusion, but derive the state from its votes.
                if self._keep([_accusation(peer, vote) for vote in votes], now, from_table=True):
                    self._known.outbox.add_fates([fate], source)
                    self._judge(peer, now)
                    accused.append(peer)
                if state is State.DEAD:
                    self.disputes.dead_elsewhere(fate, now)
        return accused

    def take_unheard(self) -> list[Fate]:
        """Return the suspicions that linked members have not refuted, to send them again. A fate
        that they could not verify is left out.
        """
        fates = [self._table.fate(peer) for peer in self._unrefuted]
        self._unrefuted = []
        return [fate for fate in fates if fate is not None and fate.can_be_told]

    def meet(self, peer: str, now: float) -> tuple[tuple[Fate, ...], tuple[Accusation, ...]]:
        """Handle a new link to a member: withdraw this peer's accusation against it.

        Returns two things to send to the member: the member's fate, if it has one to refute, and
        this peer's accusations against other members.
        """
        me = self._table.my_id
        fate = self.disputes.found(peer, now)  # None unless the member has a fate to refute
        self.missed.discard(peer)
        self._against.get(peer, {}).pop(me, None)
        fates = (fate,) if fate is not None and fate.can_be_told else ()
        # If this peer observes a member that is no ring neighbour (`watched`), it misses all
        # members between them, like A and D in the example. That member may miss them too, so it
        # gets the accusations against all missed members.
        if peer in self.missed.observed and peer not in self._known.graph.watched:
            return fates, tuple(self.missed.accusations)
        return fates, tuple(
            by_author[me] for by_author in self._against.values() if me in by_author
        )

    def _keep(
        self, incoming: Iterable[Accusation], now: float, *, from_table: bool
    ) -> list[Accusation]:
        """Store the accusations that are new and whose authors are near enough, and return them."""
        news = []
        for accusation in incoming:
            subject = accusation.subject
            observer = accusation.observer
            if self.is_news(accusation, from_table=from_table) and self._is_near(observer, subject):
                self._against.setdefault(subject, {})[observer] = accusation
                if from_table:
                    self._authors_from_tables.setdefault(subject, set()).add(observer)
                elif subject in self._authors_from_tables:
                    self._authors_from_tables[subject].discard(observer)
                self._last_accused_at[subject] = now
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
        if now - self._last_message_at > self._max_quiet_s:
            self._extend_timeouts(now - self._last_message_at, now)
        self._last_message_at = now

    @property
    def _max_quiet_s(self) -> float:
        """The longest normal pause between two messages from any of the neighbours."""
        return self._profile.heartbeat_s + 2 * self._profile.trip_s

    def _mark_around(self, peer: str) -> None:
        """Mark the accused members that `peer` observes, so that `run` computes their state again.
        Call this when `peer` was accused, has died or has returned.
        """
        # The test saves the search on the rings if no other member is accused.
        if any(subject != peer for subject in self._against):
            self._to_judge |= self._known.graph.nearby(peer) & self._against.keys()

    def run(self, now: float) -> None:
        """Compute the state of the members whose timeout has passed or whose observers changed."""
        # A member's death gives its ring neighbours new observers, so judging one member can mark
        # further members.
        while self._to_judge:
            changed = sorted(self._to_judge)
            self._to_judge = set()
            for subject in changed:
                self._judge(subject, now)
        if self._judge_at and now >= self.wake_at():
            for subject in [peer for peer, due in self._judge_at.items() if now >= due]:
                self._judge(subject, now)

    def wake_at(self) -> float:
        """When the next timeout ends; infinity if no member is suspected."""
        return min(self._judge_at.values(), default=math.inf)

    def beat(self, now: float) -> None:
        """Call this once in each heartbeat interval. It forgets old, unconfirmed accusations."""
        memory_s = self._profile.suspicion_longest_s
        for peer in [p for p, at in self._last_accused_at.items() if now - at > memory_s]:
            is_confirmed = peer in self._timeout_began_at
            if not is_confirmed and peer != self._table.my_id:
                self._drop(peer)
        self.missed.beat(now)
        self._judge_alone(now)
        self.health.beat()
        # If this peer had to refute a suspicion, it may be slow itself.
        if self._known.take_doubted():
            self.health.doubted()

    def excuse(self, stalled_s: float, now: float) -> None:
        """This process did not run for `stalled_s`, and so could not receive refutations."""
        self.health.lagged(stalled_s)
        self._extend_timeouts(stalled_s, now)

    def reconnected(self, now: float) -> None:
        """This peer was cut off and has a link again. Restart the suspicion timeouts, because the
        refutations that it missed arrive only now."""
        self._timeout_began_at = dict.fromkeys(self._timeout_began_at, now)

    def _extend_timeouts(self, pause_s: float, now: float) -> None:
        """Take a pause that ends now out of the timeouts. One that began in the pause restarts.

        `_judge_at` need not move: if it is due before the timeout ends, `_suspect` sets it again.
        """
        self._timeout_began_at = {
            peer: min(since + pause_s, now) for peer, since in self._timeout_began_at.items()
        }

    def _follow(self, changes: list[Change], now: float) -> None:
        """The table changed: drop the accusations against earlier incarnations, and against members
        that are no longer live."""
        self.missed.follow(changes)
        self.disputes.follow(changes)
        if not self._against:
            return
        for entry, state, before in changes:
            peer = entry.peer_id
            # A member that joins, dies or returns changes who observes its ring neighbours. A
            # suspicion does not, because a suspect is still live.
            if State.SUSPECT not in (state, before):
                self._mark_around(peer)
            accusations = self._against.get(peer)
            if accusations is None or state is State.SUSPECT:
                continue
            # Keep accusations only against a member that is alive and has not refuted them.
            is_alive = state is State.ALIVE
            remaining = {
                o: a
                for o, a in accusations.items()
                if is_alive and a.incarnation >= entry.incarnation
            }
            if remaining:
                self._against[peer] = remaining
            else:
                self._drop(peer)

    def _is_refusal(self, held: Accusation) -> bool:
        """Whether a stored accusation counts as a refused dial, and not only as silence."""
        return held.refused and held.observer not in self._authors_from_tables.get(held.subject, ())

    def _judge(self, subject: str, now: float) -> None:
        """Derive a member's state from the accusations that count now and the clock."""
        me = self._table.my_id
        observers = self._known.graph.observers(subject)
        stored = self._against.get(subject, {})
        # A peer that is alone cannot wait for a second observer. Nor can a network of two members.
        is_alone = me in stored and subject in self.missed and self.missed.is_alone
        min_accusers = 1 if is_alone else min(AGREEING, max(1, len(observers)))
        counted = dict(stored) if is_alone else self._counted(subject, observers)

        if len(counted) < min_accusers:
            self._timeout_began_at.pop(subject, None)
            self._judge_at.pop(subject, None)
            if self._table.state(subject) is State.SUSPECT:
                self._known.acquit(subject, now)
        elif subject == me:
            self._refute(counted, now)
        elif self._is_proven_dead(subject, counted, observers, min_accusers):
            self._declare(subject, counted, State.DEAD, now)
        else:
            self._suspect(subject, counted, len(observers), now, is_alone=is_alone)

    def _counted(self, subject: str, observers: frozenset[str]) -> dict[str, Accusation]:
        """Return the stored accusations against `subject` that count now, by author."""
        stored = self._against.get(subject, {})
        # Against this peer itself, every accusation counts. Other peers may have a different table,
        # in which the author is an observer.
        if subject == self._table.my_id:
            return dict(stored)
        counted = {author: a for author, a in stored.items() if author in observers}
        has_distant_authors = len(counted) < len(stored)
        if has_distant_authors and len(stored) >= AGREEING and subject in self.missed:
            # These include the authors beyond members that this peer misses.
            extended_observers = self.missed.observers(subject)
            return {author: a for author, a in stored.items() if author in extended_observers}
        return counted

    def _is_proven_dead(
        self,
        subject: str,
        counted: dict[str, Accusation],
        observers: frozenset[str],
        min_accusers: int,
    ) -> bool:
        """Whether the subject's port has refused the dials of a majority of `observers`. The
        refused dials of more distant authors prove nothing.
        """
        refusals = sum(
            self._is_refusal(accusation)
            for author, accusation in self._against[subject].items()
            if author in observers and self._table.is_live(author)
        )
        # A failed observer cannot report, so take the majority of the working ones. An observer
        # works if it has accused the subject, or if it is not accused itself. Accusations against
        # it by `other_accusers` are ignored. Otherwise two Byzantine observers could accuse the
        # subject and all its remaining observers, and so become the majority.
        other_accusers = counted.keys() - {self._table.my_id}
        working_count = sum(
            observer in counted or self._against.get(observer, {}).keys() <= other_accusers
            for observer in observers
        )
        return refusals >= max(min_accusers, quorum(working_count))

    def _suspect(
        self,
        subject: str,
        counted: dict[str, Accusation],
        observer_count: int,
        now: float,
        *,
        is_alone: bool,
    ) -> None:
        """Make a member suspect, and declare it dead if its suspicion timeout has ended."""
        began_at = self._timeout_began_at.setdefault(subject, now)
        if self._table.state(subject) is State.ALIVE:
            all_refused = all(map(self._is_refusal, counted.values()))
            # More refusals may still arrive and prove the death at once, so wait a little.
            suspect_at = began_at + (self._profile.hard_wait_s if all_refused else 0.0)
            if now < suspect_at:
                self._judge_at[subject] = suspect_at
                return
            self._declare(subject, counted, State.SUSPECT, now)
        dead_at = began_at + self._suspicion_timeout_s(counted, observer_count)
        self._judge_at[subject] = dead_at
        if now < dead_at:
            return
        # If this peer has heard nothing for a while, it may be cut off itself, and may have missed
        # the refutation. So it judges again later.
        if not is_alone and now - self._last_message_at > self._max_quiet_s:
            self._judge_at[subject] = now + self._max_quiet_s
        else:
            self._declare(subject, counted, State.DEAD, now)

    def _suspicion_timeout_s(self, accusers: Iterable[str], observer_count: int) -> float:
        """How long a member with these accusers may stay suspect before it is dead."""
        # Each live accuser after the first is a confirmation, and a majority of the observers gives
        # the shortest timeout.
        wait_s = timeout_s(
            max(0, sum(map(self._table.is_live, accusers)) - 1),
            wanted=min(quorum(observer_count), observer_count) - 1,
            shortest_s=self._profile.suspicion_shortest_s,
            longest_s=self._profile.suspicion_longest_s,
        )
        # A slow peer receives refutations late, so it stretches the timeout: by Lifeguard's
        # multiplier (`patience`), or by the ratio of its own round-trip time to the profile's,
        # whichever is larger.
        slowness = self._profile.observed(self.health.trip_s).trip_s / self._profile.trip_s
        return wait_s * max(self.health.patience, slowness)

    def _refute(self, accusers: dict[str, Accusation], now: float) -> None:
        """Refute the accusations against this peer with a new incarnation. Each refutation floods
        the network, so at most one is sent per half of the shortest suspicion timeout."""
        if now < self._next_refutation_at:
            self._judge_at[self._table.my_id] = self._next_refutation_at
            return
        self._next_refutation_at = now + self._profile.suspicion_shortest_s / 2
        # The table never stores a suspicion of this peer itself. It answers one by raising this
        # peer's incarnation, and the new entry is then flooded.
        self._declare(self._table.my_id, accusers, State.SUSPECT, now)

    def _declare(
        self, subject: str, counted: dict[str, Accusation], state: State, now: float
    ) -> None:
        """Enter a member's state into the table."""
        if state is State.DEAD and self._is_linked(subject):
            # The member is alive but has not refuted: the accusations may not have reached it.
            self._judge_at[subject] = now + self._profile.suspicion_longest_s
            self._unrefuted.append(subject)
            return
        # The table ignores a fate with an outdated incarnation, so use the highest known one.
        fate = self._table.fate(subject)
        entry = self._table.live_entry(subject)
        fate_incarnations = [fate.incarnation] if fate else []
        incarnation = max([*fate_incarnations, entry.incarnation if entry else 0])
        votes = tuple(accusation.vote for accusation in counted.values())[:MAX_VOTES]
        # The source '' is this peer. The fate is not forwarded, because the other peers derive it
        # from the same accusations.
        self._known.judge([Fate(subject, incarnation, state, votes)], "", now, tell=False)
        if state is State.DEAD or subject == self._table.my_id:
            self._drop(subject)

    def _drop(self, subject: str) -> None:
        for held in (
            self._against,
            self._timeout_began_at,
            self._judge_at,
            self._last_accused_at,
            self._authors_from_tables,
        ):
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
    fraction = min(1.0, math.log(confirmations + 1) / math.log(wanted + 1))
    return longest_s - (longest_s - shortest_s) * fraction
