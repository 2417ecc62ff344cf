"""The commands of a sliced exchange (`learner.slices`), and their replies.

After RunLocal come EncodeSlices, ReduceSlice at a reducer, and Mix with an `EntryLayout`. A Mix
without a RunLocal before it replays an entry. `parts` has the slice of each part of the
`fragment`.
"""

from __future__ import annotations

from dataclasses import dataclass

from learner.job.streaming import WHOLE, Fragment


@dataclass(frozen=True, slots=True)
class FoundHistory:
    """Make the model before this turn the joint one, or the earlier model in the payload, which is
    as `Snapshot` has given it. Answered by JointStateMoved."""


@dataclass(frozen=True, slots=True)
class GiveJointState:
    """Return the joint state with this digest, as the payload of JointStateMoved."""

    digest: str
    trailer: bytes = b""  # is appended, which saves the daemon a copy


@dataclass(frozen=True, slots=True)
class TakeJointState:
    """Change to the joint state in the payload, as `learner.slices.events.Take` describes. Without
    a payload, this learner has it already. Answered by JointStateMoved."""

    digest: str  # the expected digest of that state
    keeps_turn: bool
    own_share: float


@dataclass(frozen=True, slots=True)
class JointStateMoved:
    """The digest of the learner's joint state."""

    digest: str


@dataclass(frozen=True, slots=True)
class EncodeSlices:
    """Compress the turn's change and the remainder. Answered by SlicesEncoded."""

    parts: tuple[int, ...]
    bits: float  # about so many for each weight
    is_last: bool  # whether no steps follow, so that the tracker is left out
    fragment: Fragment = WHOLE


@dataclass(frozen=True, slots=True)
class SlicesEncoded:
    """Payload: the change of each slice, with these numbers of bytes."""

    sizes: tuple[int, ...]
    seconds: float


@dataclass(frozen=True, slots=True)
class ReduceSlice:
    """Average the changes of slice `number` in the payload. Answered by SliceReduced."""

    parts: tuple[int, ...]
    number: int
    bits: float
    sizes: tuple[int, ...]  # of the changes
    weights: tuple[int, ...]  # in the mean, each above 0
    # The weight of the members whose changes are missing. They will send them later.
    absent_weight: int = 0
    fragment: Fragment = WHOLE


@dataclass(frozen=True, slots=True)
class SliceReduced:
    """Payload: the result; empty if all changes are invalid."""

    rejected: tuple[int, ...]  # the positions of the invalid changes
    seconds: float
    unchanged: tuple[int, ...] = ()  # the positions of the changes that are all zeros


@dataclass(frozen=True, slots=True)
class EntryLayout:
    """Describes the payload of a Mix: the results of `slices`, whose reducers are `Mix.others`.
    Then follow all changes of the partner `Mix.judged`."""

    parts: tuple[int, ...]
    slices: tuple[int, ...]
    counted: tuple[int, ...]  # the slices in whose mean this peer's change is
    judged_sizes: tuple[int, ...] = ()
    judged_share: float = 0.0
    fragment: Fragment = WHOLE


SliceCommand = FoundHistory | GiveJointState | TakeJointState | EncodeSlices | ReduceSlice
SliceReply = JointStateMoved | SlicesEncoded | SliceReduced
