"""Turns the machine's effects into the learner's commands, and their replies into events."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise

from learner.job.settings import Job
from learner.job.sizes import weighs_records
from learner.job.streaming import Leg
from learner.protocol.channel import Buffer
from learner.protocol.rounds import Contribution, Mix
from learner.protocol.shared_memory import Payload
from learner.protocol.slices import (
    EncodeSlices,
    EntryLayout,
    ReduceSlice,
    SlicesEncoded,
    TakeJointState,
)
from learner.slices import events, training
from learner.slices.history import Contributor, Entry, Head, Result, ResultHeader
from learner.slices.succession import joined, report_in


def leg_of(head: Head, job: Job) -> Leg | None:
    """Return the steps for `Train`; None if they are the whole turn."""
    if head.stream is None:
        return None
    steps = job.training.local_steps
    later_rounds = job.training.rounds - head.next_round
    return head.stream.leg(turn_steps=head.turn.span * steps, later_steps=later_rounds * steps)


def encode_command(effect: events.Encode, job: Job, *, me: str) -> EncodeSlices:
    """Return the command for `Encode`."""
    head = effect.head
    is_last = head.next_round >= job.training.rounds if head.stream is None else head.stream.is_last
    return EncodeSlices(head.parts, head.bits_of(me), is_last, head.fragment)


def encoded_event(reply: SlicesEncoded, payload: Buffer) -> events.Encoded:
    """Return the answer to `Encode`."""
    view = memoryview(payload)
    spans = pairwise(accumulate(reply.sizes, initial=0))
    return events.Encoded(tuple(view[start:stop] for start, stop in spans))


def take_command(effect: events.Take) -> TakeJointState:
    """Return the command for `Take`."""
    return TakeJointState(effect.state.head.state, effect.keeps_turn, effect.own_share)


@dataclass(frozen=True, slots=True)
class Reduction:
    """The command for `Reduce`, and what its result will say."""

    effect: events.Reduce
    command: ReduceSlice
    senders: Sequence[str]  # of the changes in the command

    @classmethod
    def of(
        cls, effect: events.Reduce, job: Job, *, me: str, records_of: Callable[[str], int]
    ) -> Reduction:
        """A missing member keeps its weight for one exchange. So when its change comes late, it
        counts as much as it would have in time."""
        head = effect.head
        changes = effect.changes
        senders = [sender for sender, change in changes.items() if len(change.payload)]
        absent = head.members.keys() - changes.keys()
        command = ReduceSlice(
            head.parts,
            head.reducers.index(me),
            head.bits,
            sizes=tuple(len(changes[sender].payload) for sender in senders),
            weights=tuple(records_of(sender) if weighs_records(job) else 1 for sender in senders),
            absent_weight=sum(head.members[member].weight for member in absent),
            fragment=head.fragment,
        )
        return cls(effect, command, senders)

    @property
    def payload(self) -> list[Payload]:
        """That of the command."""
        return [self.effect.changes[sender].payload for sender in self.senders]

    def result(
        self, payload: Buffer, *, rejected: Sequence[int], rates: Mapping[str, float]
    ) -> Result:
        """Return the unsigned result. A sender whose change was `rejected` has the weight 0."""
        weights = dict(zip(self.senders, self.command.weights, strict=True))
        for position in rejected:
            del weights[self.senders[position]]
        headers = {sender: change.header for sender, change in self.effect.changes.items()}
        contributors = tuple(
            Contributor(sender, weights.get(sender, 0), header.reach, round(rates.get(sender, 0)))
            for sender, header in headers.items()
        )
        report = joined([header.report for header in headers.values()])
        return Result(ResultHeader(contributors, report, hashlib.sha256(payload).digest()), payload)


def mix_command(
    entry: Entry,
    *,
    me: str,
    name_of: Callable[[str], str] = str,
    judged: str = "",
    judged_changes: Sequence[Payload] = (),
) -> tuple[Mix, list[Payload]]:
    """Return the command for `Commit`, and its payload. `judged_changes` has the change of each
    slice from the partner `judged`. `name_of` gives the entry's name for that partner or `me`."""
    head = entry.head
    payloads = {number: result.payload for number, result in sorted(entry.results.items())}
    payloads = {number: payload for number, payload in payloads.items() if len(payload)}
    layout = EntryLayout(
        head.parts,
        slices=tuple(payloads),
        counted=entry.slices_counting(name_of(me)),
        judged_sizes=tuple(map(len, judged_changes)),
        judged_share=entry.shares().get(name_of(judged), 0.0),
        fragment=head.fragment,
    )
    reducers = tuple(
        Contribution(head.reducers[number], 0.0, size_bytes=len(payload))
        for number, payload in payloads.items()
    )
    command = Mix(
        entry.round,
        Contribution(me, 0.0),
        reducers,
        judged=judged,
        damping=report_in(entry).damping,
        entry=layout,
        training=training.after_entry(entry),
    )
    return command, [*payloads.values(), *judged_changes]


def applied_event(head: Head, *, state: str, rejected: Sequence[str]) -> events.Applied:
    """Return the answer to `Commit`. `rejected` has the reducers of invalid results."""
    return events.Applied(state, frozenset(map(head.reducers.index, rejected)))
