"""The events and effects of the machine `Agreement`, and its answer to why this peer waits."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum

from daemon.job.state.approved_members import ApprovedMembers
from daemon.job.state.sum_notes import GroupTerms, Joint, Ready, SumState

# Events at this peer.


@dataclass(frozen=True, slots=True)
class Holds:
    """This peer has got a joint model without taking part in its sum: at the start, or from a
    donor. An update that this peer had offered is forgotten.
    """

    joint: Joint


@dataclass(frozen=True, slots=True)
class TakesPart:
    """Says whether the others are to wait for this peer.

    `does` is false before this peer's first round, during a pause, and after its last round. An
    offered update is then given up.
    """

    does: bool


@dataclass(frozen=True, slots=True)
class Approved:
    """The list of approved members has changed."""

    approved: ApprovedMembers


@dataclass(frozen=True, slots=True)
class Offered:
    """The learner has trained a new update of the model `joint`, and *offers* it for a sum.

    `ready` has the update's weight, and a new key for masking it. `repeats` is true if training
    again would give the same update. `span` is the number of rounds in the update. The effect
    `MaskForGroup` or `GiveUp` follows, at once or later.
    """

    joint: Joint
    ready: Ready
    repeats: bool = False
    span: int = 1


@dataclass(frozen=True, slots=True)
class Summed:
    """The learner has added the sum to its model. The result is `joint`. `next_span` is what the
    sum's members plan for their next turn."""

    joint: Joint
    next_span: int = 1


@dataclass(frozen=True, slots=True)
class Failed:
    """The sum cannot be completed, because the transfers from `peers` have stalled or were invalid.

    If `peers` is empty, no member is to blame: the masks did not cancel, or the learner refused the
    group.
    """

    peers: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Tick:
    """The time `Agreement.wake_at` has come. `works` is false if this peer's learner or script is
    stuck; the others then go on without it."""

    works: bool = True


# Events that concern other members.


@dataclass(frozen=True, slots=True)
class Received:
    """A note of this run, from a member whose model can be averaged with this peer's."""

    peer: str
    note: GroupTerms | SumState


@dataclass(frozen=True, slots=True)
class Expected:
    """These members train this run, according to their `TrainState`s. When a member is first named
    here, this peer waits a limited time for it, so that a sum does not begin without it.
    """

    peers: frozenset[str]


@dataclass(frozen=True, slots=True)
class Linked:
    """There is a new link to a member."""

    peer: str


@dataclass(frozen=True, slots=True)
class Unlinked:
    """The link to a member was lost, and may return at once."""

    peer: str


@dataclass(frozen=True, slots=True)
class Gone:
    """A member has left, has died or was blocked, or its learner has restarted."""

    peer: str


@dataclass(frozen=True, slots=True)
class Arrived:
    """This peer has a member's share and its slice, so the sum no longer depends on that member."""

    peer: str


@dataclass(frozen=True, slots=True)
class NotGiven:
    """A donor did not give its later joint model. For a while, this peer goes on without it."""

    peer: str


Event = (
    Holds
    | TakesPart
    | Approved
    | Offered
    | Summed
    | Failed
    | Tick
    | Received
    | Expected
    | Linked
    | Unlinked
    | Gone
    | Arrived
    | NotGiven
)


# Effects.


@dataclass(frozen=True, slots=True)
class Send:
    """Send a note to the member `to`, or to all linked members if `to` is None."""

    note: GroupTerms | SumState
    to: str | None = None


@dataclass(frozen=True, slots=True)
class MaskForGroup:
    """Mask the offered update for a group, and exchange shares and slices with it.

    - `sum_digest`: a digest of the group and its keys, which no other sum has.
    - `joint`: the model that the updates belong to.
    - `members`: each member's key and weight, sorted by id.
    - `span`: the number of rounds in each of the updates.

    The caller must answer with `Summed` or `Failed`, unless the effect `GiveUp` comes first.
    """

    sum_digest: str
    joint: Joint
    members: Mapping[str, Ready]
    span: int = 1


class Cause(Enum):
    """Why an update is given up. The values are texts for the owner, in which {} stands for the
    members concerned.
    """

    BEHIND = "{} had a later joint model"
    WITHDRAWN = "this peer has stopped taking part"
    GONE = "{} left, restarted or lost the connection"
    SILENT = "{} stopped answering"
    STALLED = "the data from {} did not arrive"
    GAVE_UP = "{} could not complete the sum"
    DISAGREED = "{} did not mask for the same group"
    SHORTER_TURN = "{} took a shorter turn"
    INVALID = "the sum was not valid"


@dataclass(frozen=True, slots=True)
class GiveUp:
    """Stop the transfers, discard the update and its key, and return to the joint model. Then fetch
    from `Agreement.donors` if there are any, and train on new batches.

    `peers` are the members that caused it. `was_masked` is true if the sum was open already.
    """

    cause: Cause
    peers: tuple[str, ...] = ()
    was_masked: bool = False


Effect = Send | MaskForGroup | GiveUp


# The result of `Agreement.waiting`.


class Awaited(Enum):
    """Why this peer waits for a member. Each value is a text that follows the member's name."""

    TRAINS = "is still training"
    CATCHES_UP = "is still receiving the joint model"
    UNLINKED = "has lost its connection"
    STARTS = "is starting"
    AGREES = "has not agreed to the group yet"
    SENDS = "is still sending"


@dataclass(frozen=True, slots=True)
class Waiting:
    """For whom this peer waits.

    - `awaited`: the reason for each member, by id.
    - `reason`: if this peer has no group, a text for the owner that says why; otherwise ''.
    - `missing`: the members whose names replace {} in `reason`.
    - `is_in_vain`: true if training would be wasted until this peer has a group.
    """

    awaited: Mapping[str, Awaited]
    reason: str = ""
    missing: tuple[str, ...] = ()
    is_in_vain: bool = False
