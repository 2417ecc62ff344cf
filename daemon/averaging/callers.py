"""Find the members that call with the same key, and run the agreement on a group with them.

The agreement is that of secure aggregation (`daemon.job.sums.agreement`), for a run of one round.
The mean stands for its joint model, so a member that has the mean is a *donor* to the others.

Rules kept here:
- only members that the call admits get its notes, and only their notes count;
- a member with another layout gets this peer's description, so both can name the difference;
- the first attempt waits for `min_peers` callers, for the grace period unless all have called, and
  until the callers hear each other. Otherwise the fastest two would agree without the others.
"""

from __future__ import annotations

import hashlib
import secrets
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace

import msgspec
import trio

from daemon.averaging.layout import Layout
from daemon.averaging.partners import LINKING_S, Partners
from daemon.averaging.request import AverageFailed, Request
from daemon.job.state.approved_members import ApprovedMembers
from daemon.job.state.average_notes import AverageDiffers, AverageNote, AverageOver, AverageStep
from daemon.job.state.messages import MAX_NOTE_BYTES
from daemon.job.state.sum_notes import GroupTerms, SumState
from daemon.job.sums import events
from daemon.job.sums.agreement import Agreement
from daemon.job.sums.members import Member
from gossipd.printable import printable
from overlay.identity.ids import short

Description = tuple[tuple[str, str], ...]


def digest(value: object) -> str:
    """Return 32 hex digits that are equal for equal values."""
    return hashlib.sha256(msgspec.msgpack.encode(value)).hexdigest()[:32]


class Callers:
    """One call's view of the others. `mask` and `given_up` are what the agreement has decided about
    the last offer."""

    def __init__(self, partners: Partners, request: Request, layout: Layout, number: int) -> None:
        self._partners = partners
        self._request = request
        self._key = digest(request.key)
        self._number = number
        self._description = _describe(request, layout)
        self._layout = digest(self._description)
        self._approved = ApprovedMembers(frozenset({partners.overlay.my_id}), request.min_peers)
        self.agreement = Agreement(
            partners.overlay.my_id,
            run=digest((self._key, number)),
            rounds=1,
            session=secrets.randbits(53),
            approved=self._approved,
        )
        self.mask: events.Mask | None = None
        self.given_up: events.GiveUp | None = None
        self.next_numbers: dict[str, int] = {}  # by the members that say that this mean is over
        self.sent_notes = Counter[str]()  # by member
        self._unsent: dict[str, dict[type, GroupTerms | SumState]] = {}  # by member and kind
        self._differences: dict[str, str] = {}  # by member
        self._linked: set[str] = set()
        self._changed = trio.lowlevel.ParkingLot()

    # Waiting.

    async def gather(self, deadline: float) -> None:
        """Wait until the group can be chosen, or the mean is over. Raises AverageFailed if a caller
        has another layout."""
        request = self._request
        self.handle(events.TakesPart(True))
        self.follow()

        def is_quorum() -> bool:
            return len(self.others()) + 1 >= request.min_peers or bool(self._differences)

        def is_closed() -> bool:
            others = self.others().values()
            has_offer = any(member.standing and member.standing.ready for member in others)
            return has_offer or not self.absent()

        def is_settled() -> bool:
            others = self.others()
            group = {self._partners.overlay.my_id, *others}
            is_linking = trio.current_time() < self._partners.linking_until(request.peers)
            hear_all = all(group <= set(member.terms.hears) for member in others.values())
            return hear_all and not is_linking

        def at_most(seconds: float) -> trio.CancelScope:
            """Leave half of the remaining time to the sum: a smaller mean beats a timeout."""
            now = trio.current_time()
            return trio.move_on_at(min(now + seconds, (now + deadline) / 2))

        while True:
            await self.until(lambda: self.is_over or is_quorum())
            with at_most(request.grace_s):
                await self.until(lambda: self.is_over or is_closed() or not is_quorum())
            if self.is_over or is_quorum():
                break
        if mismatch := self.mismatch():
            raise mismatch
        with at_most(LINKING_S):
            await self.until(lambda: self.is_over or is_settled())

    async def until(self, is_done: Callable[[], object]) -> None:
        """Wait for a condition on the agreement or the transfers."""
        while not is_done():
            await self._changed.park()

    def wake(self) -> None:
        """Make waiting tasks check their conditions."""
        self._changed.unpark_all()

    async def run(self) -> None:
        """Send the agreement's notes, and give it its ticks, until cancelled."""
        while True:
            self._send_notes()
            with trio.move_on_at(self.agreement.wake_at) as timer:
                await self._changed.park()
            if timer.cancel_called:
                self.handle(events.Tick())

    def leave(self) -> None:
        """Tell the others that they need not wait for this peer."""
        self.handle(events.TakesPart(False))
        self._send_notes()

    # What is known.

    @property
    def is_over(self) -> bool:
        """Whether another member has the mean."""
        return bool(self.next_numbers or self.agreement.donors)

    @property
    def ever_called(self) -> frozenset[str]:
        """The other members that have called with this layout, also if they have left since."""
        return self._approved.members - {self._partners.overlay.my_id}

    def others(self) -> dict[str, Member]:
        """Return the members that wait for this mean now."""
        now = trio.current_time()
        members = self.agreement.members.items()
        return {peer: member for peer, member in members if member.is_heard(now)}

    def lost(self, group: Iterable[str]) -> tuple[str, ...]:
        """Return the other members of a group that have no link now."""
        return tuple(sorted({*group} - self._linked - {self._partners.overlay.my_id}))

    def absent(self) -> set[str]:
        """Return the members that could be in the mean, and are not calling."""
        named = self._request.peers
        possible = named or (record.peer_id for record in self._partners.overlay.members.live())
        return self._partners.admitted(possible, named) - {*self.others(), *self._differences}

    def mismatch(self) -> AverageFailed | None:
        """Return the error that names the callers with another layout, if there are any."""
        if not self._differences:
            return None
        text = "; ".join(sorted(self._differences.values()))
        remedy = "all callers of a key need the same names, types, shapes and masking"
        return AverageFailed("shapes", text, remedy, self._differences)

    # Events.

    def handle(self, event: events.Event) -> None:
        """Give the agreement an event, and perform its effects."""
        if isinstance(event, events.Offered):
            self.mask = None
            self.given_up = None
        for effect in self.agreement.handle(event, trio.current_time()):
            match effect:
                case events.Send(note, to):
                    for peer in sorted(self._linked) if to is None else [to]:
                        self._unsent.setdefault(peer, {})[type(note)] = note
                case events.Mask():
                    self.mask = effect
                case events.GiveUp():
                    self.given_up = effect
        self.wake()

    def follow(self, relinked: str = "") -> None:
        """Take over changes of links, members and blocks. `relinked` may have missed notes."""
        partners = self._partners
        named = self._request.peers
        before = self._linked - {relinked}
        admitted = partners.admitted(partners.overlay.links, named)
        self._linked = {peer for peer in admitted if not partners.is_too_old(peer)}
        for peer in sorted(before - self._linked):
            self.handle(events.Unlinked(peer))
        for peer in sorted(self._linked - before):
            self.handle(events.Linked(peer))
        for peer in sorted(self.agreement.members.keys() - self._linked):
            if partners.local.trust.blocks(peer) or not partners.overlay.members.is_live(peer):
                self.handle(events.Gone(peer))
        self.wake()

    def on_note(self, peer: str, note: AverageNote) -> None:
        """Take a member's note with this call's key."""
        if peer not in self._linked or peer not in self._partners.overlay.links:
            return
        if isinstance(note, AverageOver):
            if note.number > self._number:
                self.next_numbers[peer] = note.number
        elif note.number != self._number:
            return
        elif isinstance(note, AverageDiffers):
            if peer not in self._differences:
                self._send_description(peer)
            name = self._partners.local.name_of(peer)
            self._differences[peer] = _difference(self._description, note.description, name)
        elif note.layout != self._layout:
            if isinstance(note.note, GroupTerms):
                self._send_description(peer)
        else:
            self._differences.pop(peer, None)
            if peer not in self._approved.members:
                self._approved = replace(self._approved, members=self._approved.members | {peer})
                self.handle(events.Approved(self._approved))
            # Peers without learners have no data link by themselves, also after a lost link.
            self._partners.overlay.links[peer].data_wanted.set()
            self.handle(events.Received(peer, note.note))
        self.wake()

    def _send_notes(self) -> None:
        """Send only the newest note of each kind, because it replaces the earlier ones."""
        for peer in sorted(self._unsent.keys() & self._linked):
            notes = self._unsent[peer]
            self.sent_notes[peer] += len(notes)
            for note in filter(None, (notes.get(GroupTerms), notes.get(SumState))):
                self._partners.send(peer, AverageStep(self._key, self._number, self._layout, note))
        self._unsent.clear()

    def _send_description(self, peer: str) -> None:
        note = AverageDiffers(self._key, self._number, _shortened(self._description))
        self._partners.send(peer, note)


def _describe(request: Request, layout: Layout) -> Description:
    """Describe all that must be equal for the callers of one mean."""
    masking = "off"
    if request.is_masked:
        masking = "for the members " + ", ".join(map(short, sorted(request.peers or ())))
    description = [("masking", masking), ("the number of tensors", str(len(layout.entries)))]
    for name, entry in sorted(layout.entries.items()):
        description.append((f"the tensor '{name}'", f"{entry.dtype}{list(entry.shape)}"))
    return tuple(description)


def _shortened(description: Description) -> Description:
    """Return as many of the first entries as fit into a note."""
    left_bytes = MAX_NOTE_BYTES - 100  # for the note's other fields
    for count, entry in enumerate(description):
        left_bytes -= len(msgspec.msgpack.encode(entry))
        if left_bytes < 0:
            return description[:count]
    return description


def _difference(here: Description, there: Description, member: str) -> str:
    """Name the first difference between this peer's description and a member's shortened one."""
    for (name, mine), (their_name, theirs) in zip(here, there, strict=False):
        if name != their_name:
            return printable(f"{member} has {their_name[:200]} in place of {name[:200]}")
        if mine != theirs:
            return printable(f"{name[:200]} is {mine} here and {theirs[:200]} at {member}")
    return f"{member} has other tensors"
