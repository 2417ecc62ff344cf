"""Drives the sliced exchange (`learner.slices`) for simulated peers, whose transfers take no time.

A link is down for a whole round or not at all. A peer that is alone waits through the next round,
so it replays a single missed exchange, and trains by itself during a longer cut.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from learner.exchange.interface import NO_PAYLOAD
from learner.exchange.rounds.peer import GossipExchange
from learner.protocol.slices import (
    FoundHistory,
    GiveJointState,
    JointStateMoved,
    SliceReduced,
    SlicesEncoded,
)
from learner.slices import codec, commands, events
from learner.slices.events import CHANGE, RESULT, Fetch, JointState
from learner.slices.history import Change, Head, Result
from learner.slices.machine import GRACE_S, Machine
from learner.slices.phases import Gathering
from learner.slices.succession import Terms, founded

# The machine's clock. A round has time for the grace of a member, and then for that of a slice.
GRACES = 2
ROUND_S = 10 * GRACE_S
PATIENCE_S = ROUND_S


class Member:
    """One peer's machine, with its open fetches, and the work that it has asked for."""

    def __init__(self, name: str, terms: Terms, exchange: GossipExchange, *, round: int) -> None:
        self.name = name
        self.terms = terms
        self.exchange = exchange
        self.machine = Machine(name, terms, round=round)
        self.fetches: dict[Fetch, None] = {}
        self.work: events.Work | None = None
        self.sent_bytes = 0

    def handle(self, event: events.Event, now: float) -> None:
        """Pass an event to the machine, and note its effects."""
        for effect in self.machine.handle(event, now):
            match effect:
                case Fetch():
                    self.fetches[effect] = None
                case events.Cancel():
                    self.fetches.pop(effect.fetch, None)
                case _:
                    self.work = effect

    def founded(self, head: Head) -> Head:
        """Make this peer's model the joint one of a new history, and complete that first head."""
        reply, _ = self.exchange.sliced.answer(FoundHistory(), NO_PAYLOAD)
        assert isinstance(reply, JointStateMoved)
        return founded(head, state=reply.digest)

    def give(self, fetch: Fetch, receiver: str) -> Change | Result | JointState | None:
        """Return what a neighbour fetches, and count its bytes; None if it does not exist yet."""
        machine = self.machine
        if fetch.kind in (CHANGE, RESULT):
            item = (
                machine.change_for(receiver, fetch.digest)
                if fetch.kind == CHANGE
                else machine.result(fetch.digest, fetch.slice)
            )
            if item is not None:
                self.sent_bytes += len(item.payload) + len(codec.trailer_of(item.header))
            return item
        if (head := machine.head_to_give) is None:
            return None
        state = NO_PAYLOAD
        if not JointState.is_known(head, fetch.digest):
            _, state = self.exchange.sliced.answer(GiveJointState(head.state), NO_PAYLOAD)
        self.sent_bytes += len(state) + len(codec.trailer_of(head))
        return JointState(head, state)

    def compute(self, records_of: Callable[[str], int]) -> events.Event | None:
        """Do the learner's work within an exchange, and return its answer; None without work."""
        job = self.terms.job
        answer = self.exchange.sliced.answer
        match work := self.work:
            case events.Encode():
                encoded, payload = answer(commands.encode_command(work, job, me=self.name), ())
                assert isinstance(encoded, SlicesEncoded)
                return commands.encoded_event(encoded, payload)
            case events.Reduce():
                reduction = commands.Reduction.of(work, job, me=self.name, records_of=records_of)
                changes = tuple(memoryview(change) for change in reduction.payload)
                reduced, payload = answer(reduction.command, changes)
                assert isinstance(reduced, SliceReduced)
                return events.Reduced(
                    reduction.result(payload, rejected=reduced.rejected, rates={})
                )
            case events.Take():
                answer(commands.take_command(work), work.state.payload)
                return events.Taken(is_valid=True)
        return None


class Links:
    """The members and their links in one round."""

    def __init__(
        self,
        members: Collection[Member],
        linked: Mapping[str, Collection[str]],
        *,
        round: int,
        records_of: Callable[[str], int],
    ) -> None:
        """`linked` has each member's neighbours."""
        self.now = round * ROUND_S
        self._members = {member.name: member for member in members}
        self._linked = linked
        self._records_of = records_of
        self._graces_left = GRACES
        self._round = round

    def settle(self) -> None:
        """Move all statuses and blobs, and compute, until only turns can bring the members on."""
        while any([self._observe(), self._transfer(), self._compute()]):
            pass

    def wait(self) -> bool:
        """Let a grace pass. Returns False if no member waits, or if the round has no more time."""
        phases = [member.machine.phase for member in self._members.values()]
        if not (self._graces_left and any(isinstance(phase, Gathering) for phase in phases)):
            return False
        self._graces_left -= 1
        self.now += GRACE_S
        return True

    def _observe(self) -> bool:
        """Show each member its neighbours. Returns whether that has changed any status."""
        statuses = {name: member.machine.status for name, member in self._members.items()}
        for name, member in self._members.items():
            visible = {other: statuses[other] for other in sorted(self._linked[name])}
            is_last = self._round == member.terms.job.training.rounds
            patience_s = 0.0 if is_last else PATIENCE_S
            member.handle(events.Observed(visible, frozenset(visible), False, patience_s), self.now)
        return any(
            member.machine.status != statuses[name] for name, member in self._members.items()
        )

    def _transfer(self) -> bool:
        has_moved = False
        for member in self._members.values():
            for fetch in list(member.fetches):
                if fetch not in member.fetches:  # an earlier arrival has cancelled it
                    continue
                if (item := self._members[fetch.peer].give(fetch, member.name)) is not None:
                    del member.fetches[fetch]
                    member.handle(events.Arrived(fetch, item), self.now)
                    has_moved = True
        return has_moved

    def _compute(self) -> bool:
        has_computed = False
        for member in self._members.values():
            if (answer := member.compute(self._records_of)) is not None:
                member.work = None
                member.handle(answer, self.now)
                has_computed = True
        return has_computed
