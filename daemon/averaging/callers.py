"""Finds the members that call with the same key, and agrees with them on the sum group.

The agreement is that of secure aggregation (`daemon.job.exchange.sums.agreement`), for a run of one
round. The mean takes the place of the joint model. So `Joint()` stands for "no mean yet", `Joint(1,
...)` for "has the mean", and a donor is a member that has the mean.

The agreement is a state machine: `handle` gives it events, and performs its effects. It sends two
kinds of notes. `GroupTerms` says which members the sender hears from and approves. `SumState` (a
member's `standing`) says how far the sender is; it has `ready`, with a new public key for masking,
once the sender's values wait for a group. When all members of a group are ready and propose that
same group, the agreement has the effect `MaskForGroup`, which means "sum with this group", even
without masks. The effect `GiveUp` ends an attempt.

The main events are:
- `TakesPart(True)` begins the agreement; `TakesPart(False)` tells the others not to wait for this
  peer;
- `Offered` says that this peer's values are ready. It has nothing to do with the offers below;
- `Linked` makes the agreement send its notes to a member again.

There is a shortcut. A call that expects only the kept group sends one note to each member: its
offer (`AverageAgain`). A member that has the offers of the whole group begins the sum. It withdraws
its offer and begins the agreement if a member outside of the group calls, if a link changes, or if
the *grace period* ends. That is the time for which a call waits for further callers once it has
`min_peers`.

Rules kept here:
- only members that the call admits get its notes, and only their notes count;
- a member with another layout gets a description of this peer's tensors, so both can name the
  difference;
- the first attempt waits for `min_peers` callers, for the grace period unless all who are expected
  have called, and until the callers hear each other. Otherwise the fastest two would agree without
  the others.
"""

from __future__ import annotations

import hashlib
import math
import secrets
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial

import msgspec
import trio

from daemon.averaging.description import describe, difference, shortened
from daemon.averaging.layout import Layout
from daemon.averaging.partners import LINKING_S, Partners
from daemon.averaging.request import AverageFailed, Request
from daemon.averaging.used_key import UsedKey
from daemon.job.exchange.sums import events
from daemon.job.exchange.sums.agreement import Agreement
from daemon.job.exchange.sums.members import Member
from daemon.job.state.approved_members import ApprovedMembers
from daemon.job.state.average_notes import (
    MAX_NAMED,
    AverageAgain,
    AverageDiffers,
    AverageOver,
    AverageStep,
    CallNote,
    Named,
)
from daemon.job.state.sum_notes import GroupTerms, Joint, Ready, SumState


def digest(value: object) -> str:
    """Return 32 hex digits that are equal for equal values."""
    return hashlib.sha256(msgspec.msgpack.encode(value)).hexdigest()[:32]


class Callers:
    """One call's view of the other callers.

    A call (`call.Call`) invokes `begin`, then `agree` for each attempt, and `leave` at its end.
    Meanwhile, `run` sends the notes in the background. `on_note` and `follow` are invoked when a
    note arrives or a link changes.

    `mask` and `given_up` hold the agreement's decision about this peer's current attempt: the group
    to sum with, or why the attempt is over. Both are None until it has decided.
    """

    def __init__(
        self, partners: Partners, request: Request, layout: Layout, used: UsedKey, *, after: int
    ) -> None:
        """`after` is the number of the key's earlier means, by which notes identify this mean."""
        self._partners = partners
        self._request = request
        self._used = used  # what this peer remembers about the key from earlier calls
        self._me = partners.overlay.my_id
        self._key_digest = digest(request.key)  # notes carry this digest in place of the key
        self._after = after
        # The members of the previous mean; None if this peer was not in it.
        self._last_group = used.group if after == used.number else None
        # The agreement's name for this mean, and a random number that identifies this call in it.
        self._run = digest((self._key_digest, self._after))
        self._session = secrets.randbits(53)
        self._description = describe(request, layout)
        self._layout_digest = digest(self._description)  # equal at all callers whose tensors fit
        # The members that this call admits, as its notes list them; None admits all.
        self._admitted = None if request.peers is None else tuple(sorted(request.peers))[:MAX_NAMED]
        # The agreement sums only with approved members. Here, each admitted member is approved as
        # soon as it calls with the same layout.
        self._approved = ApprovedMembers(frozenset({self._me}), request.min_peers)
        self.agreement = Agreement(
            self._me, run=self._run, rounds=1, session=self._session, approved=self._approved
        )
        self.mask: events.MaskForGroup | None = None
        self.given_up: events.GiveUp | None = None
        # For each member that says that this mean is over: the number of its last mean.
        self.last_numbers: dict[str, int] = {}
        # For each member that calls for another mean: the number of that mean.
        self.other_numbers: dict[str, int] = {}
        self.sent_notes = Counter[str]()  # by member
        # The kept group while this call may still sum with it; otherwise ().
        self.kept_group: tuple[str, ...] = ()
        self._offer: AverageAgain | None = None  # this peer's open offer to the kept group
        # The members that have got only this peer's offer, and no note of the agreement.
        self._uninformed: set[str] = set()
        self._admitted_by: dict[str, Named] = {}  # by member: whom its call admits
        self._deadline = math.inf  # the Trio time at which the call times out
        self._is_open = False  # True from `begin` to `leave`
        self._has_gathered = False
        # The notes that wait to be sent, by member and kind.
        self._unsent: dict[str, dict[type, GroupTerms | SumState]] = {}
        self._differences: dict[str, str] = {}  # by member: how its layout differs, in words
        self._linked: set[str] = set()  # the admitted members with a link and a fitting release
        self._changed = trio.lowlevel.ParkingLot()  # the tasks that wait for any change

    # Agreeing.

    def begin(self, deadline: float) -> None:
        """Choose the shortcut, by setting `kept_group`, or else begin the agreement."""
        self._deadline = deadline
        self._is_open = True
        self._linked = self._reachable()
        group = self._last_group or frozenset()
        others = group - {self._me}
        can_offer = others <= self._linked
        # `_used.callers` are the members that have called since the last group was agreed.
        has_newcomers = bool((self._used.callers & self._linked) - group)
        if len(group) >= self._request.min_peers and can_offer and not has_newcomers:
            self.kept_group = tuple(sorted(group))
        else:
            self.handle(events.TakesPart(True))

    async def agree(self, ready: Ready) -> events.MaskForGroup | None:
        """Announce that this peer's values are ready, and return the agreed group.

        Returns None if the mean is over, or if the shortcut or the agreement was given up. Raises
        AverageFailed if a caller has another layout.
        """
        tries_shortcut = bool(self.kept_group)
        if tries_shortcut:
            self._offer_again(ready)  # `mask` is set as soon as all offers are here
        if not self._has_gathered:
            await self._gather()
            self._has_gathered = True
        # After a failed shortcut, `ready` must not go to the agreement: members may already have
        # masked with its public key. So return None, and the next attempt makes a new key.
        if not tries_shortcut and not self.is_over:
            self.handle(events.Offered(Joint(), ready))
            await self.until(lambda: self.mask or self.given_up or self.is_over)
        if self.mask is None:
            self.handle(events.Holds(Joint()))  # tells the agreement that no values are ready
        return self.mask

    async def _gather(self) -> None:
        """Wait for the other callers. Raises AverageFailed if one has another layout."""
        request = self._request

        def has_ended() -> bool:
            return self.mask is not None or self.is_over

        def is_quorum() -> bool:
            """Whether enough members call. A caller with another layout ends the wait too, because
            the call then fails.
            """
            return len(self.others()) + 1 >= request.min_peers or bool(self._differences)

        def expects_no_more() -> bool:
            """Whether waiting for further callers is useless: another caller has already stopped
            waiting (it has sent its public key), or no expected member is missing.
            """
            standings = (member.standing for member in self._heard_callers().values())
            return any(standing and standing.ready for standing in standings) or not self._awaited()

        def is_settled() -> bool:
            """Whether all callers hear each other, no link is still being opened, and no member
            still tries the shortcut.
            """
            callers = self._heard_callers()
            group = {self._me, *callers}
            is_linking = trio.current_time() < self._partners.linking_until(request.peers)
            hear_all = all(group <= set(member.terms.hears) for member in callers.values())
            return hear_all and not is_linking and not self._offers()

        def at_most(seconds: float) -> trio.CancelScope:
            """Limit a wait, so that half of the remaining time is left for the sum. A mean of fewer
            members is better than a timeout.
            """
            now = trio.current_time()
            return trio.move_on_at(min(now + seconds, (now + self._deadline) / 2))

        # Start again if callers leave during the grace period, so that too few remain.
        while True:
            await self.until(lambda: has_ended() or is_quorum())
            with at_most(request.grace_s):
                await self.until(lambda: has_ended() or expects_no_more() or not is_quorum())
            if has_ended() or is_quorum():
                break
        if self.mask is not None:  # the shortcut has succeeded
            return
        self._give_up_shortcut()
        if mismatch := self.mismatch():
            raise mismatch
        # Give the callers time to link with each other, so that all get into the group.
        with at_most(LINKING_S):
            await self.until(lambda: self.is_over or is_settled())

    def _offer_again(self, ready: Ready) -> None:
        """Send the offer to the kept group. The other members get it too, so that two groups with
        one key find each other."""
        self._offer = AverageAgain(
            self._key_digest,
            self._after,
            self._layout_digest,
            group=digest(self.kept_group),
            session=self._session,
            smallest=self._request.min_peers,
            ready=ready,
            peers=self._admitted,
        )
        for peer in sorted(self._linked):
            self._send(peer, self._offer)
        self._compare_offers()

    def _compare_offers(self) -> None:
        """Begin the sum if all members of the kept group have made the same offer as this peer.
        Withdraw the offer if any offer differs.
        """
        own_offer = self._offer
        assert own_offer is not None
        group = self.kept_group
        for offer in self._used.offers.values():
            differs = offer.group != own_offer.group or offer.layout != own_offer.layout
            if offer.number == own_offer.number and differs:
                self._give_up_shortcut()
                return
        offers = self._offers()
        if {self._me, *offers} != set(group):
            return
        # All offers are here. Translate each into the two notes that its sender would have sent in
        # the agreement: "I hear and approve the whole group, and no member sits out", and "I am
        # ready, and propose this group". From these, the agreement decides at once to mask.
        self._approved = replace(self._approved, members=frozenset(group))
        new_events: list[events.Event] = [events.Approved(self._approved), events.TakesPart(True)]
        for peer, offer in offers.items():
            terms = GroupTerms(
                self._run,
                offer.session,
                hears=group,
                approved=group,
                sit_out=(),
                smallest=offer.smallest,
            )
            standing = SumState(self._run, Joint(), ready=offer.ready, ids_digest=offer.group)
            new_events += [events.Received(peer, terms), events.Received(peer, standing)]
            self._admitted_by[peer] = offer.peers
            del self._used.offers[peer]
        self._offer = None
        self.kept_group = ()
        self.handle(*new_events, events.Tick(), events.Offered(Joint(), own_offer.ready))
        self._unsent.clear()  # the offer has already said the same as these notes
        self._uninformed = set(offers)

    def _give_up_shortcut(self) -> None:
        """If this peer still tries the shortcut, begin the agreement instead."""
        if self.kept_group:
            self._offer = None
            self.kept_group = ()
            self.handle(events.TakesPart(True))

    # Waiting.

    async def until(self, is_done: Callable[[], object]) -> None:
        """Wait for a condition on the agreement or the transfers."""
        while not is_done():
            await self._changed.park()

    def wake(self) -> None:
        """Make waiting tasks check their conditions."""
        self._changed.unpark_all()

    async def run(self) -> None:
        """Send the agreement's notes, until cancelled. The agreement has no timer, so also give it
        a `Tick` at the time that it asks for (`wake_at`).
        """
        while True:
            self._send_notes()
            with trio.move_on_at(self.agreement.wake_at) as timer:
                await self._changed.park()
            if timer.cancel_called:
                self.handle(events.Tick())

    def leave(self, *, summed: str = "") -> None:
        """Tell the others that they need not wait for this peer. If this peer has a mean, `summed`
        is the digest of that mean's group.
        """
        if not self._is_open:
            return
        self._offer = None
        self.kept_group = ()
        new_events = [events.Summed(Joint(1, digest=summed))] if summed else []
        self.handle(*new_events, events.TakesPart(False))
        for notes in self._unsent.values():
            notes.pop(GroupTerms, None)  # conditions for a group are of no use any more
        self._send_notes()
        self._is_open = False

    # What is known.

    @property
    def is_over(self) -> bool:
        """Whether another member has the mean."""
        return bool(self.last_numbers or self.agreement.donors)

    @property
    def ever_called(self) -> frozenset[str]:
        """The other members that have called with this layout, also if they have left since."""
        return self._approved.members - {self._me}

    def others(self) -> set[str]:
        """Return the members that wait for this mean now."""
        return {*self._heard_callers(), *self._offers()}

    def lost(self, group: Iterable[str]) -> tuple[str, ...]:
        """Return the other members of a group that have no link now."""
        return tuple(sorted({*group} - self._linked - {self._me}))

    def absent(self) -> set[str]:
        """Return the members that could be in the mean, and are not calling."""
        named = self._request.peers
        possible = named or (entry.peer_id for entry in self._partners.overlay.members.live())
        return self._partners.admitted(possible, named) - {*self.others(), *self._differences}

    def audience(self, group: Iterable[str]) -> frozenset[str] | None:
        """Return the members that every member of `group` admits; None means all members.

        A member whose release does not say whom it admits is taken to admit only the group.
        """
        members = frozenset(group)
        named = [self._admitted_by.get(peer, members) for peer in members - {self._me}]
        limits = [frozenset(peers) for peers in (self._request.peers, *named) if peers is not None]
        return frozenset.intersection(*limits) if limits else None

    def _heard_callers(self) -> dict[str, Member]:
        """Return the other members whose notes of the agreement keep arriving."""
        now = trio.current_time()
        members = self.agreement.members.items()
        return {peer: member for peer, member in members if member.is_heard(now)}

    def _offers(self) -> dict[str, AverageAgain]:
        """Return the members' open offers for this mean."""
        return {
            peer: offer
            for peer, offer in self._used.offers.items()
            if (offer.number, offer.layout) == (self._after, self._layout_digest)
            and peer in self._linked
        }

    def _awaited(self) -> set[str]:
        """Return the absent members for which the grace period is worth waiting."""
        # In a key's first mean, any admitted member may still call. Later, expect only the members
        # of the last mean, and the members that have called since.
        if self._last_group is None:
            return self.absent()
        return self.absent() & (self._last_group | self._used.callers)

    def _reachable(self) -> set[str]:
        partners = self._partners
        return partners.admitted(partners.overlay.links, self._request.peers)

    def mismatch(self) -> AverageFailed | None:
        """Return the error that names the callers with another layout, if there are any."""
        if not self._differences:
            return None
        text = "; ".join(sorted(self._differences.values()))
        remedy = "all callers of a key need the same names, types, shapes and masking"
        return AverageFailed("shapes", text, remedy, self._differences)

    # Events.

    def handle(self, *new_events: events.Event) -> None:
        """Give the agreement some events, and perform its effects."""
        if any(isinstance(event, events.Offered) for event in new_events):  # a new attempt
            self.mask = None
            self.given_up = None
        for effect in self.agreement.handle_all(new_events, trio.current_time()):
            match effect:
                # A note for all members. It replaces an unsent note of the same kind.
                case events.Send(note, None) if self._is_open:
                    for peer in self._linked:
                        self._unsent.setdefault(peer, {})[type(note)] = note
                # A note that is sent again to one member. The agreement repeats its terms before
                # its state. Removing the old entry first keeps that order in the dict.
                case events.Send(note, str(peer)):
                    self._unsent.setdefault(peer, {}).pop(type(note), None)
                    self._unsent[peer][type(note)] = note
                case events.MaskForGroup():
                    self.mask = effect
                    self._used.callers.clear()
                case events.GiveUp():
                    self.given_up = effect
        self.wake()

    def follow(self, relinked: str = "") -> None:
        """Apply changes of links, members and blocks. `relinked` is a member with a new link, which
        may have missed notes.
        """
        partners = self._partners
        # Treat `relinked` as not linked before, so that it gets a `Linked` event and thus the
        # notes.
        before = self._linked - {relinked}
        self._linked = self._reachable()
        new_events: list[events.Event] = [*map(events.Unlinked, sorted(before - self._linked))]
        new_events += map(events.Linked, sorted(self._linked - before))
        # A member without a link may return. It is gone only if it is blocked or no longer alive.
        for peer in sorted(self.agreement.members.keys() - self._linked):
            if partners.local.trust.blocks(peer) or not partners.overlay.members.is_live(peer):
                new_events.append(events.Gone(peer))
        if new_events:
            self._give_up_shortcut()
            self.handle(*new_events)
        self.wake()

    def on_note(self, peer: str, note: CallNote) -> None:
        """Take a member's note with this call's key."""
        if peer not in self._linked or peer not in self._partners.overlay.links:
            return
        if isinstance(note, AverageOver):
            if note.number > self._after:
                self.last_numbers[peer] = note.number
        elif note.number != self._after:  # the member calls for another mean of this key
            self.other_numbers[peer] = note.number + 1
            if peer in self._used.callers and peer not in self.kept_group:
                self._give_up_shortcut()  # it will call again, and then may join the group
        # The member tries the shortcut. `UsedKey` has already stored its offer.
        elif isinstance(note, AverageAgain):
            self._on_offer(peer)
        # The member runs the full agreement or has another layout, so the shortcut is over.
        else:
            self._give_up_shortcut()
            self._on_step(peer, note)
        self.wake()

    def _on_offer(self, peer: str) -> None:
        if self._offer is not None and peer in self.kept_group:
            self._compare_offers()
        else:  # send the agreement's notes, which make the member withdraw its offer
            self._give_up_shortcut()
            self.handle(events.Linked(peer))

    def _on_step(self, peer: str, note: AverageStep | AverageDiffers) -> None:
        """Handle a member's note of the full agreement (`AverageStep`), or its description of a
        different layout (`AverageDiffers`).
        """
        if isinstance(note, AverageDiffers):
            if peer not in self._differences:
                self._send_description(peer)
            name = self._partners.local.name_of(peer)
            self._differences[peer] = difference(self._description, note.description, name)
            return
        # A step has only the digest of the layout. Send this peer's full description; the member
        # answers with its own.
        if note.layout != self._layout_digest:
            if note.is_calling:
                self._send_description(peer)
            return
        self._differences.pop(peer, None)
        new_events: list[events.Event] = []
        if peer not in self._approved.members:
            self._approved = replace(self._approved, members=self._approved.members | {peer})
            new_events.append(events.Approved(self._approved))
        if note.is_calling:
            self._admitted_by[peer] = note.peers
        # This peer began its sum by the shortcut, but that member runs the agreement. So it needs
        # the notes that this peer has skipped.
        if note.is_calling and peer in self._uninformed:
            self._uninformed.remove(peer)
            new_events.append(events.Linked(peer))
        self._partners.open_data_link(peer)
        self.handle(*new_events, events.Received(peer, note.note))

    def _send_notes(self) -> None:
        step = partial(AverageStep, self._key_digest, self._after, self._layout_digest)
        for peer in sorted(self._unsent.keys() & self._linked):
            for kind, note in self._unsent[peer].items():
                self._send(peer, step(note, self._admitted if kind is GroupTerms else None))
        self._unsent.clear()

    def _send(self, peer: str, note: CallNote) -> None:
        self.sent_notes[peer] += 1
        self._partners.send(peer, note)

    def _send_description(self, peer: str) -> None:
        note = AverageDiffers(self._key_digest, self._after, shortened(self._description))
        self._partners.send(peer, note)
