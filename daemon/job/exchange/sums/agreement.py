"""The machine with which members agree on a sum group, and detect that a sum has failed.

An undisturbed round of the members A, B and C:
1. All three have sent the terms "I hear A, B and C". So each computes the same best group
   (`best_group`), and *proposes* it in its standing while it still trains.
2. A finishes training, and sends a standing with its new public key (`Ready`). So do B and C.
3. A sees that B and C are ready, have the same joint model and propose the same group. So A masks
   its update (the effect `MaskForGroup`). B and C do the same by themselves, so A need not announce
   this.
4. The members exchange their shares, and then their slices (`transfers`).
5. Each member adds the sum to its model, and sends a standing with the new joint model.

A group is a sorted tuple of ids. Notes name it by two digests. Its `ids_digest` covers only the
ids. Its `sum_digest` also covers the members' keys and the joint model, so it identifies one sum.

Rules kept here:
- an update is masked at most once. If that sum fails, the learner has to train a new update;
- a peer masks only for a group that its own approval admits, with keys that it got directly.
  Members that disagree lose a round, but reveal nothing, so they need no consensus;
- this peer waits for members that train, fetch a later model or have a slow connection. It does not
  wait for *silent* members, which have sent no standing for SILENT_S;
- all updates of a sum have the same span. If a member of the proposed group has a shorter one,
  this peer gives its update up before it masks, and trains that shorter turn;
- an idle member takes part with zeros (`Ready.counts` is false), so that it keeps the joint model;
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

from daemon.job.exchange.sums import events
from daemon.job.exchange.sums.choice import best_group
from daemon.job.exchange.sums.events import (
    Awaited,
    Cause,
    Effect,
    Event,
    GiveUp,
    MaskForGroup,
    Send,
    Waiting,
)
from daemon.job.exchange.sums.members import Member
from daemon.job.exchange.sums.reasons import why_left_out, why_no_group
from daemon.job.exchange.sums.sitting_out import SittingOut
from daemon.job.state.approved_members import ApprovedMembers
from daemon.job.state.sum_notes import ANY_SPAN, MAX_HEARD, GroupTerms, Joint, Ready, SumState
from daemon.job.state.waiting import REPORT_S, SILENT_S
from learner.job.secure_sums import MAX_MEMBERS

# How long this peer waits, after it has masked, for another member to mask too. A member does so at
# the latest when this peer's note arrives. That note and the answer may each take up to SILENT_S.
# If the member has still not masked then, it must have other keys for the group.
FOLLOW_S = 2 * SILENT_S


@dataclass(slots=True)
class _Sum:
    """A sum for which this peer has masked."""

    mask: MaskForGroup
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
        other_count = len(self.sessions)
        return set() if 2 * len(self.blamed) > other_count else self.blamed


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
        self._update_repeats = False  # whether training again would give the same update
        self._takes_part = False  # whether the others are to wait for this peer
        self._makes_progress = True  # false while its learner or script is stuck
        self._members: dict[str, Member] = {}
        # A member that trains this run, but was in no proposed group yet, is *starting*. This peer
        # does not mask without it until the time given here. A time in the past stays here, so that
        # each member is waited for only once.
        self._expected_until: dict[str, float] = {}
        self._sitting_out = SittingOut()
        self.joint = Joint()  # identifies this peer's joint model; a later one compares greater
        self._span = ANY_SPAN  # of this peer's turn that begins with that model
        # The group that this peer proposes; () if it finds no group.
        self.proposed: tuple[str, ...] = ()
        # The key and weight of the update that the learner has offered; None while it trains.
        self._offered: Ready | None = None
        # The groups that this peer has proposed for its current update, by their ids digests.
        self._proposals: dict[str, tuple[str, ...]] = {}
        self._open_sum: _Sum | None = None
        self._failed_sum: _Sum | None = None  # kept until the blame for it is assigned
        self._summed = ""  # the sum digest of the last sum that this peer has completed
        # This peer's own terms.
        self._terms = GroupTerms(run, session, hears=(), approved=(), sit_out=(), smallest=0)
        # The notes that were last sent to all members. (None, None) makes both be sent again.
        self._last_sent: tuple[GroupTerms | None, SumState | None] = None, None
        # The result of `_candidates` from which `proposed` was computed.
        self._last_candidates: object = None
        self._now = 0.0  # the time of the events that are being handled
        # When this peer next repeats its notes as a heartbeat, so that the others still hear it.
        self._report_at = -math.inf

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Handle an event. Returns its effects, in the order in which they are to be performed."""
        return self.handle_all([event], now)

    def handle_all(self, happened: Sequence[Event], now: float) -> list[Effect]:
        """Handle events that happen at once: apply them all, and only then decide."""
        remaining = [event for event in happened if not self._take_on_fast_path(event, now)]
        if not remaining:
            return []
        self._now = now
        effects = [effect for event in remaining for effect in self._apply(event)]
        effects += self._give_up_if_hopeless()
        self._blame_silent_members()
        self._propose()
        effects += self._give_up_longer_turn()
        mask_effects = self._mask_if_agreed()
        return [*effects, *self._changed_notes(), *mask_effects]

    @property
    def wake_at(self) -> float:
        """When the next `Tick` is due: at the next heartbeat, or when the next timeout ends."""
        times = [*self._expected_until.values()]
        times += [
            until
            for member in self._members.values()
            for until in (member.heard_until, member.avoided_until)
        ]
        if self._open_sum is not None:
            times.append(self._open_sum.began_s + FOLLOW_S)
        report_at = self._report_at if self._takes_part else math.inf
        return min([report_at, *(time for time in times if time > self._now)])

    @property
    def members(self) -> Mapping[str, Member]:
        """The other members that have sent notes, and are not gone."""
        return self._members

    @property
    def donors(self) -> tuple[str, ...]:
        """The members that can give the latest joint model, if that model wins over this peer's."""
        later = {
            peer: joint
            for peer, member in self._members.items()
            if (joint := member.later_model(self.joint)) and member.can_give(self._now)
        }
        best = max(later.values(), default=None)
        return tuple(sorted(peer for peer, joint in later.items() if joint == best))

    @property
    def span(self) -> int:
        """The rounds of the turn to train: the fewest that a member of the proposed group names."""
        spans = [self._span, *self._spans_of_others().values()]
        return min((span for span in spans if span != ANY_SPAN), default=1)

    def waiting(self) -> Waiting:
        """Return for whom this peer waits, or would wait if it had finished training."""
        if self._open_sum is not None:
            return Waiting(dict.fromkeys(sorted(self._open_sum.missing), Awaited.SENDS))
        awaited = dict.fromkeys(self._starting(), Awaited.STARTS)
        terms_by_member, idle = self._candidates()
        # Without a group, training is in vain, unless members are idle: their next updates may make
        # a group possible.
        if not self.proposed:
            reason, missing = why_no_group(self._me, self._approved, terms_by_member, idle)
            return Waiting(awaited, reason, missing, is_in_vain=not idle)
        ids_digest = _digest(self.proposed)
        standings = self._standings(self.proposed)
        # Other members may propose a group that leaves this peer out. Ignore a member whose group
        # has all members that it hears. It leaves none out, and its group differs only because it
        # has not noticed yet that a member is lost.
        in_other_groups = [
            peer
            for peer, standing in standings.items()
            if standing.ids_digest not in ("", ids_digest, _digest(terms_by_member[peer].hears))
        ]
        if left_out := why_left_out(self._me, terms_by_member, in_other_groups):
            return Waiting(awaited, *left_out, is_in_vain=True)
        for peer, standing in standings.items():
            if not self._members[peer].is_linked:
                awaited[peer] = Awaited.UNLINKED
            # The member is still in an earlier sum, or has the model of an earlier round.
            elif standing.has_masked or standing.joint.round < self.joint.round:
                awaited[peer] = Awaited.CATCHES_UP
            elif standing.ids_digest != ids_digest:
                awaited[peer] = Awaited.AGREES
            elif standing.ready is None or standing.span > self.span:
                awaited[peer] = Awaited.TRAINS
            elif standing.joint < self.joint:  # another model of the same round, which loses
                awaited[peer] = Awaited.CATCHES_UP
        return Waiting(awaited)

    # Events.

    def _take_on_fast_path(self, event: Event, now: float) -> bool:
        """Handle a heartbeat or the arrival of a slice, which need no new decision. Returns False
        for any other event.
        """
        match event:
            case events.Received(peer, note) if peer in self._members:
                return self._members[peer].take_report(note, now)  # true if it repeats the last one
            case events.Arrived():
                self._apply(event)
                return True
        return False

    def _apply(self, event: Event) -> list[Effect]:
        """Return the effects that follow directly from an event."""
        now = self._now
        match event:
            case events.Received(peer, note):
                return self._on_note(peer, note)
            case events.Holds(joint):
                self._hold(joint, ANY_SPAN)
            case events.TakesPart(does):
                self._takes_part = does
            case events.Approved(approved):
                self._approved = approved
            case events.Offered(joint, ready, repeats, span):
                assert self._offered is None, "the last update is neither summed nor given up"
                self.joint = joint
                self._span = span
                self._offered = ready
                self._update_repeats = repeats
                self._makes_progress = True
            case events.Summed(joint, next_span):
                if self._open_sum is not None:
                    self._summed = self._open_sum.mask.sum_digest
                    self._sitting_out.on_sum(self._open_sum.mask.members)
                self._hold(joint, next_span)
            case events.Failed(peers):
                if self._open_sum is not None:
                    self._open_sum.blamed.update(self._open_sum.sessions.keys() & peers)
                    return self._give_up(Cause.STALLED if peers else Cause.INVALID, peers)
            case events.Tick(works):
                self._makes_progress = works
                if now >= self._report_at:
                    self._report_at = now + REPORT_S
                    if works and self._takes_part:
                        self._last_sent = None, None  # send both notes again, as a heartbeat
            case events.Expected(peers):
                for peer in sorted(peers - {self._me}):
                    self._expected_until.setdefault(peer, now + SILENT_S)
            case events.Linked(peer):
                return self._resend_notes(peer)
            case events.Unlinked(peer):
                if peer in self._members:
                    self._members[peer].on_unlinked(now)
            case events.Gone(peer):
                self._members.pop(peer, None)
                self._expected_until[peer] = now  # do not wait for this member any longer
            case events.Arrived(peer):  # that member's slice
                if self._open_sum is not None:
                    self._open_sum.missing.discard(peer)
            case events.NotGiven(peer):
                if peer in self._members:
                    self._members[peer].avoid(now)
            case _:
                assert_never(event)
        return []

    def _on_note(self, peer: str, note: GroupTerms | SumState) -> list[Effect]:
        """Store a member's note. A standing is ignored until that member's terms have arrived."""
        member = self._members.get(peer)
        if isinstance(note, SumState):
            # Ignore a round beyond the job's last one, which would end the job at all members.
            if member is not None and note.joint.round <= self._rounds:
                member.on_standing(note, self._now)
            return []
        if member is not None and member.terms.session == note.session:
            member.terms = note
            return []
        self._members[peer] = Member(note)
        # The member is new or has restarted, so it has missed this peer's notes.
        return self._resend_notes(peer)

    def _hold(self, joint: Joint, span: int) -> None:
        """Adopt a joint model. The blame for a failed sum becomes final now."""
        self._count_failure()
        self.joint = joint
        self._span = span
        self._offered = None
        self._open_sum = None
        self._proposals = {}

    # Giving up.

    def _give_up_if_hopeless(self) -> list[Effect]:
        if self._offered is None:
            return []
        if not self._takes_part:
            return self._give_up(Cause.WITHDRAWN, peers=())
        # Before masking: the update is outdated if another member has a later joint model.
        if self._open_sum is None:
            return self._give_up(Cause.BEHIND, donors) if (donors := self.donors) else []
        # After masking: the sum has failed if one slice will never arrive. If there are several
        # causes, report the most basic one: members often give up only because another one is gone.
        causes = {
            peer: self._why_failed(peer, self._open_sum) for peer in sorted(self._open_sum.missing)
        }
        for cause in (Cause.GONE, Cause.SILENT, Cause.GAVE_UP, Cause.DISAGREED):
            if peers := tuple(peer for peer in causes if causes[peer] is cause):
                return self._give_up(cause, peers)
        return []

    def _give_up_longer_turn(self) -> list[Effect]:
        """Give up an unmasked update that has more rounds than a member of the group can have."""
        if self._offered is None or self._open_sum is not None:
            return []
        limits = self._spans_of_others() | {self._me: self._offered.max_span}
        shorter = {peer: span for peer, span in limits.items() if ANY_SPAN != span < self._span}
        if not shorter:
            return []
        self._span = min(shorter.values())
        if self._me in shorter:  # the shorter turn may not repeat; its own offer will tell
            self._update_repeats = False
        effects = self._give_up(Cause.SHORTER_TURN, tuple(sorted(shorter)))
        self._propose()
        return effects

    def _spans_of_others(self) -> dict[str, int]:
        """Return the spans of the proposed members that have this peer's joint model."""
        standings = self._standings(self.proposed)
        return {
            peer: standing.span
            for peer, standing in standings.items()
            if standing.joint == self.joint
        }

    def _why_failed(self, peer: str, current: _Sum) -> Cause | None:
        """Return why the slice of `peer` for this sum will not arrive; None if it still may."""
        member = self._members.get(peer)
        mask = current.mask
        # The member has left, or its learner has restarted (a new session) and so has lost its key.
        if member is None or member.standing is None:
            return Cause.GONE
        standing = member.standing
        if member.terms.session != current.sessions[peer]:
            return Cause.GONE
        # The member has completed this sum, and has then finished or paused. It sends no heartbeats
        # any more, but it still serves its slice.
        if standing.summed == mask.sum_digest and member.is_linked and not standing.takes_part:
            return None
        if self._now >= member.heard_until:
            return Cause.SILENT if member.is_linked else Cause.GONE
        # The member has completed this sum or has masked for it, so its slice is on the way.
        if standing.summed == mask.sum_digest or (
            standing.has_masked and standing.sum_digest == mask.sum_digest
        ):
            return None
        # The member no longer offers the key with which this peer has masked.
        if standing.ready != mask.members[peer]:
            return Cause.GAVE_UP
        # The member still has that key, but has not masked for this sum. It can still do so if it
        # has not masked for another sum, and hears the whole group. It gets FOLLOW_S for that.
        can_still_mask = not standing.has_masked and mask.members.keys() <= set(member.terms.hears)
        has_time_left = self._now < current.began_s + FOLLOW_S
        return None if can_still_mask and has_time_left else Cause.DISAGREED

    def _give_up(self, cause: Cause, peers: tuple[str, ...]) -> list[Effect]:
        failed = self._open_sum
        self._open_sum = None
        self._offered = None
        self._proposals = {}
        self._failed_sum = failed or self._failed_sum
        return [GiveUp(cause, peers, was_masked=failed is not None)]

    def _blame_silent_members(self) -> None:
        """Blame the members of the failed sum that have gone silent since.

        The first member that gives up makes all others give up, before they can see why. So each
        peer goes on watching the members of the failed sum until the next sum begins.
        """
        if (failed := self._failed_sum) is None:
            return
        for peer in failed.missing:
            if self._why_failed(peer, failed) in (Cause.GONE, Cause.SILENT):
                failed.blamed.add(peer)

    def _count_failure(self, group: Iterable[str] | None = None) -> None:
        """Count the last failed sum against the members that are to blame, so that they sit out if
        they cause failures repeatedly.

        `group` has the members of the next sum, if that sum begins now. A member that this group
        leaves out is blamed too, if it has not even noticed the failure: its standing still has the
        key of the failed sum.
        """
        if (failed := self._failed_sum) is None:
            return
        if group is not None:
            for peer, standing in self._standings(failed.missing.difference(group)).items():
                if standing.ready == failed.mask.members[peer]:
                    failed.blamed.add(peer)
        self._failed_sum = None
        self._sitting_out.on_failure(failed.culprits, round=self.joint.round)

    # The group.

    def _propose(self) -> None:
        if self.joint.round >= self._rounds and not self._takes_part:
            return  # the job has no rounds left
        approved = self._approved
        now = self._now
        # Leave out a member that has a later model, but has recently failed to give it: this peer
        # can neither sum nor catch up with it.
        heard_peers = [
            peer
            for peer, member in self._members.items()
            if (member.is_heard(now) or self._has_completed(member))
            and not (now < member.avoided_until and member.later_model(self.joint))
        ]
        # A note has room for MAX_HEARD ids, including this peer's. Prefer approved members.
        if len(heard_peers) >= MAX_HEARD:
            heard_peers.sort(key=lambda peer: (peer not in approved.members, peer))
        hears = tuple(sorted([self._me, *heard_peers[: MAX_HEARD - 1]]))
        heard_and_approved = tuple(peer for peer in hears if peer in approved.members)
        sitting_out = self._sitting_out.after(
            self.joint.round, self._failed_sum.culprits if self._failed_sum else ()
        )
        sit_out = tuple(peer for peer in hears if peer in sitting_out)
        # If this peer's update would repeat, it accepts only the group of all its approved members.
        # The terms have that size in their field `whole`.
        required_size = len(approved.members) if self._update_repeats else 0
        min_size = approved.smallest
        old = self._terms
        conditions = hears, heard_and_approved, sit_out, min_size, required_size
        if conditions != (old.hears, old.approved, old.sit_out, old.smallest, old.whole):
            self._terms = GroupTerms(self._run, self._session, *conditions)
        if (candidates := self._candidates()) != self._last_candidates:
            self._last_candidates = candidates
            self.proposed = best_group(self._me, *candidates)
        # The members of the proposed group have arrived, so the wait for their start ends now.
        self._expected_until.update(dict.fromkeys(self.proposed, now))

    def _has_completed(self, member: Member) -> bool:
        """Whether a member has completed the sum that is still open at this peer.

        Such a member stays in this peer's terms even if it stops taking part. So the terms change
        only once, after that sum.
        """
        if self._open_sum is None or member.standing is None:
            return False
        return member.standing.summed == self._open_sum.mask.sum_digest

    def _candidates(self) -> tuple[dict[str, GroupTerms], set[str]]:
        """Return the arguments for `best_group`: the terms of this peer and of the members that it
        hears, by id, and the ids of the idle members among them.
        """
        terms = {self._me: self._terms}
        idle = set()
        if self._offered is not None and not self._offered.counts:
            idle.add(self._me)
        for peer, standing in self._standings(self._terms.hears).items():
            terms[peer] = self._members[peer].terms
            # An offer of zeros that belongs to another joint model says nothing about this round.
            if standing.ready and not standing.ready.counts and standing.joint == self.joint:
                idle.add(peer)
        return terms, idle

    def _mask_if_agreed(self) -> list[Effect]:
        """Open a sum and return its `MaskForGroup`, if it is time to mask."""
        if self._offered is None or self._open_sum is not None:
            return []
        standings = self._standings(self._terms.hears)
        # A member may have masked for a group that this peer has proposed, perhaps earlier. It
        # cannot change its mind, so join it if this peer has the same keys for that group.
        for standing in standings.values():
            if standing.has_masked and standing.ids_digest in self._proposals:
                mask = self._admitted_mask(self._proposals[standing.ids_digest])
                if mask is not None and mask.sum_digest == standing.sum_digest:
                    return self._begin(mask)
        # Otherwise all members must propose this peer's group.
        ids_digest = _digest(self.proposed)
        others = [standings[peer] for peer in self.proposed if peer != self._me]
        do_all_agree = all(
            other.ids_digest == ids_digest and not other.has_masked for other in others
        )
        if self._starting() or not do_all_agree:
            return []
        mask = self._admitted_mask(self.proposed)
        if mask is None:
            return []
        # After a failure, a member's standing may be older than the failed sum, and the key in it
        # may have been deleted. So wait until all members report the same sum digest, which shows
        # that all have the same keys.
        if self._failed_sum and any(other.sum_digest != mask.sum_digest for other in others):
            return []
        return self._begin(mask)

    def _admitted_mask(self, group: tuple[str, ...]) -> MaskForGroup | None:
        """Return the `MaskForGroup` effect for a group, if all its members are ready and this
        peer's approval admits it; otherwise None.
        """
        if self._offered is None or self._me not in group or len(group) > MAX_MEMBERS:
            return None
        ready_by_member: dict[str, Ready] = {}
        for peer in group:
            if peer == self._me:
                ready_by_member[peer] = self._offered
                continue
            member = self._members.get(peer)
            if member is None or not member.is_linked or not member.is_heard(self._now):
                return None
            standing = member.standing
            if standing is None or standing.ready is None:
                return None
            if (standing.joint, standing.span) != (self.joint, self._span):
                return None
            ready_by_member[peer] = standing.ready
        not_idle = [peer for peer, ready in ready_by_member.items() if ready.counts]
        # A sum of only zeros reveals nothing, so it needs no approval.
        if not_idle and not self._approved.admits(group, not_idle, repeats=self._update_repeats):
            return None
        summands = {peer: ready.summand for peer, ready in ready_by_member.items()}
        return MaskForGroup(
            sum_digest=_digest((self._run, self.joint, summands)),
            joint=self.joint,
            members=ready_by_member,
            span=self._span,
        )

    def _begin(self, mask: MaskForGroup) -> list[Effect]:
        self._count_failure(mask.members)
        others = mask.members.keys() - {self._me}
        sessions = {peer: self._members[peer].terms.session for peer in others}
        self._open_sum = _Sum(mask, began_s=self._now, missing=others, sessions=sessions)
        return [mask]

    def _starting(self) -> list[str]:
        return [peer for peer, until in self._expected_until.items() if self._now < until]

    def _standings(self, peers: Iterable[str]) -> Mapping[str, SumState]:
        known = ((peer, self._members.get(peer)) for peer in peers)
        return {
            peer: member.standing
            for peer, member in known
            if member and member.standing is not None
        }

    # Sending notes.

    def _changed_notes(self) -> list[Effect]:
        """Return a `Send` for this peer's terms and its standing, each only if it has changed."""
        mask: MaskForGroup | None  # None until the keys of the whole group are known
        if self._open_sum is not None:
            ids = tuple(self._open_sum.mask.members)
            mask = self._open_sum.mask
        else:
            ids = () if self._starting() else self.proposed
            mask = self._admitted_mask(ids)
        ids_digest = _digest(ids) if ids else ""
        # Remember the proposal: a member may mask for it after this peer has proposed another
        # group, and `_mask_if_agreed` then has to look up its ids.
        if ids and self._offered is not None:
            self._proposals[ids_digest] = ids
            if len(self._proposals) > MAX_HEARD:  # drop the oldest proposal
                del self._proposals[next(iter(self._proposals))]
        # A peer that is stuck reports that it takes no part, so that the others go on without it.
        standing = SumState(
            run=self._run,
            joint=self.joint,
            takes_part=self._takes_part and self._makes_progress,
            ready=self._offered,
            ids_digest=ids_digest,
            sum_digest="" if mask is None else mask.sum_digest,
            has_masked=self._open_sum is not None,
            summed=self._summed,
            span=self._span,
        )
        sent_before = self._last_sent
        terms_before, standing_before = sent_before
        # Send nothing if the others will mask by themselves. That saves one note to each member.
        if terms_before == self._terms and self._can_mask_silently(standing_before):
            return []
        self._last_sent = (self._terms, standing)
        notes = [note for note in self._last_sent if note is not None and note not in sent_before]
        # Normally the terms go first. The standing goes first in two cases:
        # - the joint model has changed. A member that has sat out would otherwise see from the
        #   terms that it is back in the group, and begin to train the old model;
        # - a sum is open. A member of that sum could otherwise conclude from the new terms that
        #   this peer will not mask.
        if standing_before is not None and (standing_before.joint != self.joint or self._open_sum):
            notes.reverse()
        return [Send(note) for note in notes]

    def _can_mask_silently(self, last_sent: SumState | None) -> bool:
        """Whether this peer has masked, and all members of its sum will mask without being told."""
        if self._open_sum is None or last_sent is None or not self._makes_progress:
            return False
        mask = self._open_sum.mask
        ids_digest = _digest(tuple(mask.members))
        # The others can mask without a note only if they already know this peer's key and group.
        if (last_sent.ready, last_sent.ids_digest) != (self._offered, ids_digest):
            return False

        def follows(peer: str) -> bool:
            standing = self._members[peer].standing if peer in self._members else None
            if standing is None:
                return False
            if standing.summed == mask.sum_digest:
                return True
            if (standing.ready, standing.ids_digest) != (mask.members[peer], ids_digest):
                return False
            # A member that lacks keys masks by itself when they arrive. One that has all keys and
            # has not masked needs this peer's note: after a failed sum, it waits until all members
            # report its sum digest (see the end of `_mask_if_agreed`).
            lacks_keys = not standing.sum_digest
            return lacks_keys or standing.has_masked

        other_members = self._open_sum.sessions.keys()
        return all(map(follows, other_members))

    def _resend_notes(self, peer: str) -> list[Effect]:
        return [Send(note, peer) for note in self._last_sent if note is not None]


def _digest(value: object) -> str:
    return hashlib.sha256(msgspec.msgpack.encode(value)).hexdigest()[:32]
