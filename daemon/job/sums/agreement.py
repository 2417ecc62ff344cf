"""Defines `Agreement`, the state machine with which members agree on the group for a secure sum,
and detect that a sum has failed.

With secure aggregation, all members share one *joint* model. In each round a *group* of them adds
up their updates, which each has *masked* so that only the sum can be read (`exchange`).

Without I/O: `Agreement.handle` takes an event and the time in seconds, and returns effects.

Each member tells all others whom it hears (`GroupTerms`). From these, each finds the best group
(`choice`), and proposes it while it still trains. After training, it tells its new key (`Ready`).
It masks when all members of its group are ready with the same joint model and propose the same
group. So an undisturbed round needs one message from each member before the shares travel, and one
message after the sum. A member announces that it has masked only if another member might not mask
without that news.

Terms:
- the *learner* is the daemon's child process that holds the model and runs PyTorch;
- each member cuts its masked update into *shares*, one for each member of the group. A member adds
  up the shares that it gets, and the result is its *slice* of the sum;
- a *note* is a small message to another member. A member's *terms* are its last `GroupTerms`, and
  its *standing* is its last `SumState`;
- a member is *heard* while its notes keep arriving;
- a *donor* is a member that can give this peer a later joint model;
- a member that *sits out* is left out of the sums for some rounds, because it has caused failures;
- this peer's *approval* lists the members that its user accepts as partners in a sum.

Rules kept here:
- an update is masked once. `Mask` follows `Offered` at most once; then only a new update helps;
- a peer masks only for a group that its own approval admits, with keys that it got directly.
  Members that disagree lose a round, but reveal nothing, so they need no consensus;
- members that work, catch up or have a slow line are waited for, silent members are not
  (`members`);
- a sum has failed when a member whose slice is missing is no longer heard, or has given the sum up;
- if members have different joint models, the model with more rounds wins. With equal rounds, the
  higher digest wins.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import assert_never

import msgspec

from daemon.job.state.approved_members import ApprovedMembers
from daemon.job.state.sum_notes import MAX_HEARD, GroupTerms, Joint, Ready, SumState
from daemon.job.state.waiting import REPORT_S, SILENT_S
from daemon.job.sums import events
from daemon.job.sums.choice import best_group
from daemon.job.sums.events import Awaited, Cause, Effect, Event, GiveUp, Mask, Send, Waiting
from daemon.job.sums.members import Member
from daemon.job.sums.reasons import why_left_out, why_no_group
from daemon.job.sums.sitting_out import SittingOut
from learner.job.secure_sums import MAX_MEMBERS

# A member masks as soon as it sees that another member has masked. If it has not done so after a
# note's round trip, it must have other keys than this peer.
FOLLOW_S = 2 * SILENT_S


@dataclass(slots=True)
class _Sum:
    """A sum for which this peer has masked."""

    mask: Mask
    began_s: float
    missing: set[str]  # the members whose slices have not arrived
    # The session number of each other member when the sum began; it changes with a restart.
    sessions: dict[str, int]
    # The members that seem to have caused the sum's failure.
    blamed: set[str] = field(default_factory=set)

    @property
    def culprits(self) -> set[str]:
        """The members to blame for the failure. It is empty if most of the group seems to be at
        fault, because then this peer itself was cut off or stalled.
        """
        return set() if 2 * len(self.blamed) > len(self.sessions) else self.blamed


class Agreement:
    """One peer's side of the agreement. It lasts as long as the peer's learner."""

    def __init__(
        self, me: str, *, run: str, rounds: int, session: int, approved: ApprovedMembers
    ) -> None:
        """`rounds` is the job's number of rounds. `session` is a random number below 2**53."""
        self._me = me
        self._run = run
        self._rounds = rounds
        self._session = session
        self._approved = approved
        self._repeats = False
        self._takes_part = False
        self._works = True
        self._members: dict[str, Member] = {}
        # By member: the time until which this peer waits for it to get into a group.
        self._expected: dict[str, float] = {}
        self._sitting_out = SittingOut()
        self.joint = Joint()
        # The group that this peer proposes; () if it finds no group.
        self.proposed: tuple[str, ...] = ()
        self._ready: Ready | None = None
        # The groups that this peer has proposed for its current update, by their digests.
        self._proposals: dict[str, tuple[str, ...]] = {}
        self._sum: _Sum | None = None
        self._failed: _Sum | None = None  # the last failed sum, until the blame for it is assigned
        self._summed = ""
        self._terms = GroupTerms(run, session, (), (), (), 0)
        self._last_sent: tuple[GroupTerms | None, SumState | None] = None, None
        self._chosen_from: object = None
        self._now = 0.0
        self._report_at = -math.inf

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Handle an event. Returns its effects, in the order in which they are to be performed."""
        return self.handle_all([event], now)

    def handle_all(self, happened: Sequence[Event], now: float) -> list[Effect]:
        """Handle several events that happen at once. No decision is made on the states between
        them.
        """
        happened = [event for event in happened if not self._take_quietly(event, now)]
        if not happened:
            return []
        self._now = now
        effects = [effect for event in happened for effect in self._apply(event)]
        effects += self._check_update()
        self._note_culprits()
        self._propose()
        mask = self._mask()
        return [*effects, *self._changed_notes(), *mask]

    @property
    def wake_at(self) -> float:
        """When the next `Tick` is due."""
        times = [*self._expected.values()]
        times += [
            until
            for member in self._members.values()
            for until in (member.heard_until, member.avoided_until)
        ]
        if self._sum is not None:
            times.append(self._sum.began_s + FOLLOW_S)
        report_at = self._report_at if self._takes_part else math.inf
        return min([report_at, *(time for time in times if time > self._now)])

    @property
    def members(self) -> Mapping[str, Member]:
        """The other members that have sent notes, and are not gone."""
        return self._members

    @property
    def donors(self) -> tuple[str, ...]:
        """The members that have the best joint model, if it wins over this peer's."""
        later = {
            peer: joint
            for peer, member in self._members.items()
            if (joint := member.later_model(self.joint)) and member.can_give(self._now)
        }
        best = max(later.values(), default=None)
        return tuple(sorted(peer for peer, joint in later.items() if joint == best))

    def waiting(self) -> Waiting:
        """Return for whom this peer waits, or would wait if it had finished training."""
        if self._sum is not None:
            return Waiting(dict.fromkeys(sorted(self._sum.missing), Awaited.SENDS))
        awaited = dict.fromkeys(self._starting(), Awaited.STARTS)
        terms, idle = self._candidates()
        if not self.proposed:
            reason, missing = why_no_group(self._me, self._approved, terms, idle)
            return Waiting(awaited, reason, missing, is_in_vain=not idle)
        members = _digest(self.proposed)
        standings = self._standings(self.proposed)
        # The members that propose another group, except those that only still count on a member
        # that this peer has lost.
        elsewhere = [
            peer
            for peer, standing in standings.items()
            if standing.members not in ("", members, _digest(terms[peer].hears))
        ]
        if left_out := why_left_out(self._me, terms, elsewhere):
            return Waiting(awaited, *left_out, is_in_vain=True)
        for peer, standing in standings.items():
            if not self._members[peer].is_linked:
                awaited[peer] = Awaited.UNLINKED
            elif standing.has_masked or standing.joint.round < self.joint.round:
                awaited[peer] = Awaited.CATCHES_UP
            elif standing.members != members:
                awaited[peer] = Awaited.AGREES
            elif standing.ready is None:
                awaited[peer] = Awaited.TRAINS
            elif standing.joint < self.joint:
                awaited[peer] = Awaited.CATCHES_UP
        return Waiting(awaited)

    # Events.

    def _take_quietly(self, event: Event, now: float) -> bool:
        """Record an event that cannot have any effects. Returns whether `event` was such
        an event.
        """
        match event:
            case events.Received(peer, note) if peer in self._members:
                return self._members[peer].take_report(note, now)
            case events.Arrived():
                self._apply(event)
                return True
        return False

    def _apply(self, event: Event) -> list[Effect]:
        """Change the state by one event. Returns the effects that follow directly from it."""
        now = self._now
        match event:
            case events.Received(peer, note):
                return self._on_note(peer, note)
            case events.Holds(joint):
                self._hold(joint)
            case events.TakesPart(does):
                self._takes_part = does
            case events.Approved(approved):
                self._approved = approved
            case events.Offered(joint, ready, repeats):
                assert self._ready is None, "the last update is neither summed nor given up"
                self.joint = joint
                self._ready = ready
                self._repeats = repeats
                self._works = True
            case events.Summed(joint):
                if self._sum is not None:
                    self._summed = self._sum.mask.group
                    self._sitting_out.on_sum(self._sum.mask.members)
                self._hold(joint)
            case events.Failed(peers):
                if self._sum is not None:
                    self._sum.blamed.update(self._sum.sessions.keys() & peers)
                    return self._give_up(Cause.STALLED if peers else Cause.INVALID, peers)
            case events.Tick(works):
                self._works = works
                if now >= self._report_at:
                    self._report_at = now + REPORT_S
                    if works and self._takes_part:
                        self._last_sent = None, None
            case events.Expected(peers):
                for peer in sorted(peers - {self._me}):
                    self._expected.setdefault(peer, now + SILENT_S)
            case events.Linked(peer):
                return self._repeat(peer)
            case events.Unlinked(peer):
                if peer in self._members:
                    self._members[peer].on_unlinked(now)
            case events.Gone(peer):
                self._members.pop(peer, None)
                self._expected[peer] = now
            case events.Arrived(peer):
                if self._sum is not None:
                    self._sum.missing.discard(peer)
            case events.NotGiven(peer):
                if peer in self._members:
                    self._members[peer].avoid(now)
            case _:
                assert_never(event)
        return []

    def _on_note(self, peer: str, note: GroupTerms | SumState) -> list[Effect]:
        member = self._members.get(peer)
        if isinstance(note, SumState):
            # A round beyond the job's last one would end the job at all members.
            if member is not None and note.joint.round <= self._rounds:
                member.on_standing(note, self._now)
            return []
        if member is not None and member.terms.session == note.session:
            member.terms = note
            return []
        self._members[peer] = Member(note)
        # The member is new or has restarted, so it has missed this peer's notes.
        return self._repeat(peer)

    def _hold(self, joint: Joint) -> None:
        self._judge_failure()
        self.joint = joint
        self._ready = None
        self._sum = None
        self._proposals = {}

    # Giving up.

    def _check_update(self) -> list[Effect]:
        """Give the update up if it can no longer be summed."""
        if self._ready is None:
            return []
        if not self._takes_part:
            return self._give_up(Cause.WITHDRAWN, ())
        if self._sum is None:
            return self._give_up(Cause.BEHIND, donors) if (donors := self.donors) else []
        causes = {peer: self._why_failed(peer, self._sum) for peer in sorted(self._sum.missing)}
        for cause in (Cause.GONE, Cause.SILENT, Cause.GAVE_UP, Cause.DISAGREED):
            if peers := tuple(peer for peer in causes if causes[peer] is cause):
                return self._give_up(cause, peers)
        return []

    def _why_failed(self, peer: str, current: _Sum) -> Cause | None:
        """Return why a member's slice will not arrive; None if it may still arrive."""
        member = self._members.get(peer)
        mask = current.mask
        if member is None or member.standing is None:
            return Cause.GONE
        standing = member.standing
        if member.terms.session != current.sessions[peer]:
            return Cause.GONE
        if standing.summed == mask.group and member.is_linked and not standing.takes_part:
            return None  # the member has finished or paused, so its silence is normal
        if self._now >= member.heard_until:
            return Cause.SILENT if member.is_linked else Cause.GONE
        if standing.summed == mask.group or (standing.has_masked and standing.group == mask.group):
            return None
        if standing.ready != mask.members[peer]:
            return Cause.GAVE_UP
        can_follow = not standing.has_masked and mask.members.keys() <= set(member.terms.hears)
        return None if can_follow and self._now < current.began_s + FOLLOW_S else Cause.DISAGREED

    def _give_up(self, cause: Cause, peers: tuple[str, ...]) -> list[Effect]:
        failed = self._sum
        self._sum = None
        self._ready = None
        self._proposals = {}
        self._failed = failed or self._failed
        return [GiveUp(cause, peers, was_masked=failed is not None)]

    def _note_culprits(self) -> None:
        """Blame the members of the failed sum that have gone silent since.

        The first member that gives up makes all others give up, before they can see why. So each
        peer goes on watching the members of the failed sum until the next sum begins.
        """
        if (failed := self._failed) is None:
            return
        for peer in failed.missing:
            if self._why_failed(peer, failed) in (Cause.GONE, Cause.SILENT):
                failed.blamed.add(peer)

    def _judge_failure(self, group: Iterable[str] | None = None) -> None:
        """Count the last failure against the members that are to blame.

        If the next `group` is known, a member is blamed too if that group leaves it out, and it has
        not even noticed the failure.
        """
        if (failed := self._failed) is None:
            return
        for peer, standing in self._standings(failed.missing.difference(group or ())).items():
            if group is not None and standing.ready == failed.mask.members[peer]:
                failed.blamed.add(peer)
        self._failed = None
        self._sitting_out.on_failure(failed.culprits, round=self.joint.round)

    # The group.

    def _propose(self) -> None:
        """Renew this peer's terms, and choose again if any member's terms have changed."""
        if self.joint.round >= self._rounds and not self._takes_part:
            return  # the job has no rounds left
        approved = self._approved
        now = self._now
        reachable = [
            peer
            for peer, member in self._members.items()
            if (member.is_heard(now) or self._has_completed(member))
            and not (now < member.avoided_until and member.later_model(self.joint))
        ]
        if len(reachable) >= MAX_HEARD:
            reachable.sort(key=lambda peer: (peer not in approved.members, peer))
        hears = tuple(sorted([self._me, *reachable[: MAX_HEARD - 1]]))
        counted = tuple(peer for peer in hears if peer in approved.members)
        sitting_out = self._sitting_out.after(
            self.joint.round, self._failed.culprits if self._failed else ()
        )
        sit_out = tuple(peer for peer in hears if peer in sitting_out)
        whole = len(approved.members) if self._repeats else 0
        terms = hears, counted, sit_out, approved.smallest, whole
        if terms != msgspec.structs.astuple(self._terms)[2:]:
            self._terms = GroupTerms(self._run, self._session, *terms)
        if (candidates := self._candidates()) != self._chosen_from:
            self._chosen_from = candidates
            self.proposed = best_group(self._me, *candidates)
        self._expected.update(dict.fromkeys(self.proposed, now))

    def _has_completed(self, member: Member) -> bool:
        """Whether a member has completed the sum that is still open at this peer.

        Such a member stays in this peer's terms even if it stops taking part. So the terms change
        only once, after that sum.
        """
        if self._sum is None or member.standing is None:
            return False
        return member.standing.summed == self._sum.mask.group

    def _candidates(self) -> tuple[dict[str, GroupTerms], set[str]]:
        """Return the terms of this peer and of the members that it hears, and which of these
        members add only zeros.
        """
        terms = {self._me: self._terms}
        idle = set()
        if self._ready is not None and not self._ready.counts:
            idle.add(self._me)
        for peer, standing in self._standings(self._terms.hears).items():
            terms[peer] = self._members[peer].terms
            if standing.ready and not standing.ready.counts and standing.joint == self.joint:
                idle.add(peer)
        return terms, idle

    def _mask(self) -> list[Effect]:
        """Mask this peer's update if all members of the proposed group agree.

        Also mask if a member has already masked for a group that this peer proposed earlier,
        because that member cannot change its mind.
        """
        if self._ready is None or self._sum is not None:
            return []
        standings = self._standings(self._terms.hears)
        for standing in standings.values():
            if standing.has_masked and standing.members in self._proposals:
                mask = self._admitted(self._proposals[standing.members])
                if mask is not None and mask.group == standing.group:
                    return self._begin(mask)
        members = _digest(self.proposed)
        others = [standings[peer] for peer in self.proposed if peer != self._me]
        do_all_agree = all(other.members == members and not other.has_masked for other in others)
        if self._starting() or not do_all_agree:
            return []
        mask = self._admitted(self.proposed)
        # After a failure, a member's note may be older than the failed sum, and its key may have
        # been deleted. So wait until all name the same keys.
        if mask is None or (self._failed and any(other.group != mask.group for other in others)):
            return []
        return self._begin(mask)

    def _admitted(self, group: tuple[str, ...]) -> Mask | None:
        """Return the `Mask` effect for a group, if all its members are ready and this peer's
        approval admits it; otherwise None.
        """
        if self._ready is None or self._me not in group or len(group) > MAX_MEMBERS:
            return None
        members = dict.fromkeys(group, self._ready)
        for peer in group:
            if peer == self._me:
                continue
            member = self._members.get(peer)
            if member is None or not member.is_linked or not member.is_heard(self._now):
                return None
            standing = member.standing
            if standing is None or standing.ready is None or standing.joint != self.joint:
                return None
            members[peer] = standing.ready
        counting = [peer for peer, ready in members.items() if ready.counts]
        if counting and not self._approved.admits(group, counting, repeats=self._repeats):
            return None
        return Mask(_digest((self._run, self.joint, members)), self.joint, members)

    def _begin(self, mask: Mask) -> list[Effect]:
        self._judge_failure(mask.members)
        others = mask.members.keys() - {self._me}
        sessions = {peer: self._members[peer].terms.session for peer in others}
        self._sum = _Sum(mask, self._now, others, sessions)
        return [mask]

    def _starting(self) -> list[str]:
        """The expected members that are still waited for."""
        return [peer for peer, until in self._expected.items() if self._now < until]

    def _standings(self, peers: Iterable[str]) -> Mapping[str, SumState]:
        """Return the last `SumState` of each of these members, where one is known."""
        known = ((peer, self._members.get(peer)) for peer in peers)
        return {
            peer: member.standing
            for peer, member in known
            if member and member.standing is not None
        }

    # Sending notes.

    def _changed_notes(self) -> list[Effect]:
        """Return an effect for each of this peer's notes that has changed since it was last
        sent."""
        mask: Mask | None
        if self._sum is not None:
            ids = tuple(self._sum.mask.members)
            mask = self._sum.mask
        else:
            ids = () if self._starting() else self.proposed
            mask = self._admitted(ids)
        members = _digest(ids) if ids else ""
        if ids and self._ready is not None:
            self._proposals[members] = ids
            if len(self._proposals) > MAX_HEARD:  # drop the oldest proposal
                del self._proposals[next(iter(self._proposals))]
        standing = SumState(
            self._run,
            self.joint,
            self._takes_part and self._works,
            self._ready,
            members,
            group="" if mask is None else mask.group,
            has_masked=self._sum is not None,
            summed=self._summed,
        )
        sent_before = self._last_sent
        terms_before, standing_before = sent_before
        if terms_before == self._terms and self._is_announcement_unneeded(standing_before):
            return []
        self._last_sent = (self._terms, standing)
        notes = [note for note in self._last_sent if note is not None and note not in sent_before]
        # Send the state before the terms in these cases. With the terms first, a member that has
        # sat out would begin to train the old model, and a member in the open sum could conclude
        # that this peer will not mask.
        if standing_before is not None and (standing_before.joint != self.joint or self._sum):
            notes.reverse()
        return [Send(note) for note in notes]

    def _is_announcement_unneeded(self, last_sent: SumState | None) -> bool:
        """Whether this peer need not announce that it has masked.

        That is so if it has masked for the group that it last proposed, and each other member has
        masked for that group, or will do so by itself.
        """
        if self._sum is None or last_sent is None or not self._works:
            return False
        mask = self._sum.mask
        members = _digest(tuple(mask.members))
        if (last_sent.ready, last_sent.members) != (self._ready, members):
            return False

        def follows(peer: str) -> bool:
            standing = self._members[peer].standing if peer in self._members else None
            if standing is None:
                return False
            if standing.summed == mask.group:
                return True
            # After a failure, a member waits until all name the same keys.
            waits_for_all = bool(standing.group) and not standing.has_masked
            is_same = (standing.ready, standing.members) == (mask.members[peer], members)
            return is_same and not waits_for_all

        return all(map(follows, self._sum.sessions))

    def _repeat(self, peer: str) -> list[Effect]:
        """Send this peer's last notes to one member again."""
        return [Send(note, peer) for note in self._last_sent if note is not None]


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.msgpack.encode(value)).hexdigest()[:32]
