"""What members send each other in a sliced exchange, and what they keep of it.

The structs come from other machines, so their types have limits. A payload is the learner's, and
is not read here.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from learner.job.damping import UNKNOWN
from learner.job.plans import MAX_OWNERS, Turn
from learner.job.sections.plan import MAX_BITS, MAX_FRAGMENTS
from learner.job.streaming import WHOLE, Fragment, Stream
from learner.protocol.channel import Buffer

# The model has up to so many *parts* of equal size, and a slice consists of some of them. Most
# numbers of owners divide this one. Parts have at least MIN_PART_WEIGHTS, or else their headers
# would outweigh their values.
MAX_PARTS = 96
MIN_PART_WEIGHTS = 1024
MAX_MEMBERS = 2 * MAX_OWNERS  # more may join during the exchange that ends a history
MAX_ENTRIES = 16  # the most entries that a member keeps, for each fragment
MIN_SPEED = 1e-100  # far below any real `Report.speed`; a plan's quotients are still finite

Name = Annotated[str, Meta(max_length=64)]  # of a member; or a digest
Count = Annotated[int, Meta(ge=0, lt=2**53)]
Seconds = Annotated[float, Meta(ge=0, lt=1e9)]
Bits = Annotated[float, Meta(ge=0, le=MAX_BITS)]
SliceNumber = Annotated[int, Meta(ge=0, lt=MAX_OWNERS)]
Slices = Annotated[frozenset[SliceNumber], Meta(max_length=MAX_OWNERS)]


class _Struct(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Encoded as an array of its fields."""


def count_parts(weights: int) -> int:
    """Return the number of parts of a model with so many exchanged weights."""
    return max(1, min(MAX_PARTS, weights // MIN_PART_WEIGHTS))


def encode(value: Any) -> bytes:
    """Encode as msgpack. A struct's last fields are left out if they are None. Digests and
    signatures cover these bytes, so they must not change."""
    return msgspec.msgpack.encode(_without_unset(value))


def _without_unset(value: Any) -> Any:
    if isinstance(value, _Struct):
        value = list(msgspec.structs.astuple(value))
        while value[-1] is None:
            value.pop()
    return list(map(_without_unset, value)) if isinstance(value, list | tuple) else value


def digest_of(value: Any) -> str:
    """Hash anything that msgpack can encode."""
    return hashlib.blake2b(encode(value), digest_size=12).hexdigest()


def fragments_in(state: str) -> list[Fragment]:
    """Return the fragments from whose digests that of a joint state is made, as in "8/1f…". So an
    entry needs to hash only its own fragment."""
    counts = (count for count in range(2, MAX_FRAGMENTS + 1) if state.startswith(f"{count}/"))
    count = next(counts, 1)
    return [Fragment(number, count) for number in range(count)]


class Report(_Struct, frozen=True):
    """What the next plan needs to know of a member. In a result, it stands for all contributors."""

    steps_s: Seconds = 0.0  # the three times of `learner.job.planning.Owner`
    work_s: Seconds = 0.0
    whole_work_s: Seconds = 0.0
    damping: Annotated[float, Meta(ge=0, le=1)] = UNKNOWN
    follows_plan: bool = False  # whether its turns can have a span and an overlap
    wants_whole: bool = False  # whether it needs whole models, which ends the history
    lacks_link: bool = False  # whether a link to another member has been missing for long
    # Of its last exchanges: the fewest bits a weight that a member sent, for each second that this
    # member waited. 0 if that is not known.
    speed: Annotated[float, Meta(ge=0, lt=1e9)] = 0.0
    # What an exchange would take without any bytes and work. None if the member cannot stream.
    latency_s: Seconds | None = None
    # The partners whose whole models fit into its memory. None for any, or if it cannot stream.
    max_partners: Count | None = None

    def __post_init__(self) -> None:
        if 0 < self.speed < MIN_SPEED:
            raise ValueError("speed out of range")

    @property
    def longest_s(self) -> float:
        """The longest of its times."""
        return max(self.steps_s, self.work_s, self.whole_work_s, self.latency_s or 0.0)

    def without_times(self) -> Report:
        """Return the report with all times at 0, which stands for unknown."""
        latency_s = None if self.latency_s is None else 0.0
        return msgspec.structs.replace(
            self, steps_s=0.0, work_s=0.0, whole_work_s=0.0, latency_s=latency_s
        )


class ChangeHeader(_Struct, frozen=True):
    """What comes with a member's change of one slice."""

    report: Report
    reach: Count  # the number of other members from which it would get changes as a reducer


@dataclass(frozen=True, slots=True)
class Change:
    """A member's message to one reducer. The payload is empty if it has nothing to add."""

    header: ChangeHeader
    payload: Buffer


class Contributor(_Struct, frozen=True):
    """A member whose change has reached the reducer."""

    name: Name
    weight: Count  # in the mean: 1, or its number of records; 0 if it had nothing to add
    reach: Count
    rate: Count  # `Owner.rate` as this reducer has measured it; 0 if it has not


class ResultHeader(_Struct, frozen=True):
    """A reducer's decision on its slice."""

    contributors: Annotated[tuple[Contributor, ...], Meta(min_length=1, max_length=MAX_MEMBERS)]
    report: Report
    sha256: Annotated[bytes, Meta(max_length=32)]  # of the payload
    # The reducer's, for members that get the result from another member.
    signature: Annotated[bytes, Meta(max_length=64)] = b""


@dataclass(frozen=True, slots=True)
class Result:
    """The payload has the mean change. It is empty if no contributor had anything to add."""

    header: ResultHeader
    payload: Buffer


class Member(_Struct, frozen=True):
    """A contributor of the last entry, or a founder of the history."""

    weight: Count  # as in `Contributor`
    bits: Bits  # for each weight in its next change


class Head(_Struct, frozen=True):
    """The end of a history, and the plan for the exchange that follows it."""

    digest: Name  # of all other fields, and of the last entry
    parent: Name  # the digest of the head before; '' if there is no entry yet
    state: Name  # the digest of the joint state
    round: Count  # the number of completed rounds
    # The training in the joint model, summed over its parts (`learner.slices.training`).
    training: Count
    members: Annotated[dict[Name, Member], Meta(max_length=MAX_MEMBERS)]
    reducers: Annotated[tuple[Name, ...], Meta(max_length=MAX_OWNERS)]  # of each slice
    parts: Annotated[tuple[SliceNumber, ...], Meta(max_length=MAX_PARTS)]  # the slice of each
    bits: Bits  # for each weight in a result; 0 if the history has ended
    turn: Turn
    slowest: Name = ""  # the member whose line is clearly the slowest
    stream: Stream | None = None  # None if one entry has the whole model

    @property
    def is_first(self) -> bool:
        """Whether the history has no entry yet."""
        return not self.parent

    @property
    def is_open(self) -> bool:
        """Whether a sliced exchange follows."""
        return self.bits > 0

    @property
    def next_round(self) -> int:
        """The last round of the next turn, which is the number of its exchange."""
        return self.round + self.turn.span

    @property
    def fragment(self) -> Fragment:
        """What the next entry has of the model."""
        return WHOLE if self.stream is None else self.stream.fragment

    @property
    def ends_turn(self) -> bool:
        """Whether the next entry is the last of its turn."""
        return self.stream is None or self.stream.following() is None

    def share_of(self, training: int) -> int:
        """Return the next entry's share of a turn's `training`. A turn's shares add up to it,
        except that any training counts in each entry, so that a later head has more."""
        if self.stream is None:
            return training
        legs = self.stream.legs
        position = self.stream.position
        share = (position + 1) * training // legs - position * training // legs
        return max(share, min(1, training))

    def bits_of(self, member: str) -> float:
        """Return the bits for each weight in a member's next change."""
        return self.members[member].bits if member in self.members else self.bits


class Step(_Struct, frozen=True):
    """Names an entry."""

    parent: Name  # the digest of the head to which it applies
    skipped: Slices  # the slices without a result
    results: Name  # the digest of the others' results


@dataclass(frozen=True, slots=True)
class Entry:
    """The results of the exchange that follows `head`, by slice."""

    head: Head
    results: Mapping[int, Result]

    @property
    def step(self) -> Step:
        skipped = frozenset(range(len(self.head.reducers))).difference(self.results)
        headers = [(number, self.results[number].header) for number in sorted(self.results)]
        return Step(self.head.digest, skipped, digest_of(headers))

    @property
    def contributors(self) -> list[str]:
        """The members whose change has reached any reducer."""
        headers = (result.header for result in self.results.values())
        return sorted({member.name for header in headers for member in header.contributors})

    @property
    def round(self) -> int:
        """The number of completed rounds after this entry. One without results ends its turn."""
        head = self.head
        return head.next_round if head.ends_turn or not self.results else head.round

    def without(self, slices: Iterable[int]) -> Entry:
        """Return the entry as if these slices had been skipped."""
        kept = sorted(self.results.keys() - set(slices))
        return Entry(self.head, {number: self.results[number] for number in kept})

    def slices_counting(self, member: str) -> tuple[int, ...]:
        """Return the slices in whose mean a member's change is."""
        return tuple(
            number
            for number, result in sorted(self.results.items())
            if any(other.name == member and other.weight for other in result.header.contributors)
        )

    def shares(self) -> dict[str, float]:
        """Return each contributor's share in the changes that were mixed, over the whole model."""
        shares = dict.fromkeys(self.contributors, 0.0)
        for number, result in self.results.items():
            contributors = result.header.contributors
            total = sum(member.weight for member in contributors)
            for member in contributors:
                if member.weight:
                    shares[member.name] += self.head.parts.count(number) * member.weight / total
        mixed_parts = sum(shares.values()) or 1.0
        return {member: share / mixed_parts for member, share in shares.items()}


class Status(_Struct, frozen=True):
    """Where a member is. It is sent when it changes; a healthy exchange does not wait for it."""

    head: Name = ""  # the digest of its head; '' without a history
    is_open: bool = False  # false while it exchanges whole models, and after the run
    next_round: Count = 0
    # `Head.training` as it will be after the next exchange. The history with the most wins.
    outlook: Count = 0
    # The entries that it can give, up to its head.
    steps: Annotated[tuple[Step, ...], Meta(max_length=MAX_ENTRIES * MAX_FRAGMENTS)] = ()
    has_trained: bool = False  # whether its turn is over
    is_downloading: bool = False  # whether it is leaving this head for another history
    unreached: Slices = frozenset()  # the slices whose result it does not expect from the reducer
    held: Slices = frozenset()  # the results that it has, among those that are unreached anywhere

    def has_result(self, digest: str, number: int) -> bool:
        """Whether the member claims to have a slice's result for a head."""
        is_held = self.head == digest and number in self.held
        return is_held or any(step.parent == digest for step in self.steps)

    def steps_needed_by(self, other: Status) -> int:
        """Count the last of `steps` that a neighbour has to know: those that it lacks, and the one
        before, by which it compares its head. While a member is absent, the others keep many."""
        parents = [step.parent for step in self.steps]
        if other.is_downloading:
            return len(parents)
        if other.head in parents:
            return len(parents) - max(0, parents.index(other.head) - 1)
        has_all = self.head in (other.head, *(step.parent for step in other.steps))
        return min(1, len(parents)) if has_all else len(parents)


OUTSIDE = Status()  # that of a member that has sent none
