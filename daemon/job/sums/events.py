"""What goes into the agreement on a group (`Agreement`), and what comes out of it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum

from daemon.job.state.approved_members import ApprovedMembers
from daemon.job.state.sum_notes import GroupTerms, Joint, Ready, SumState

# Events at this peer.


@dataclass(frozen=True, slots=True)
class Holds:
    """This peer has got a joint model in another way than by its own sum: at the start, or from a
    donor. An update that it offered is forgotten."""

    joint: Joint


@dataclass(frozen=True, slots=True)
class TakesPart:
    """Whether the others are to wait for this peer: not before its first round, in a pause or after
    its last round. If not, an offered update is given up."""

    does: bool


@dataclass(frozen=True, slots=True)
class Approved:
    """This peer's approved members have changed."""

    approved: ApprovedMembers


@dataclass(frozen=True, slots=True)
class Offered:
    """The learner has a new update of the model `joint`, and a new key. Training anew `repeats` the
    update, or does not. `Mask` or `GiveUp` follows, at once or later."""

    joint: Joint
    ready: Ready
    repeats: bool = False


@dataclass(frozen=True, slots=True)
class Summed:
    """The learner has added the sum, which gave `joint`."""

    joint: Joint


@dataclass(frozen=True, slots=True)
class Failed:
    """The sum cannot be completed: the transfers from `peers` have stalled or were invalid. Without
    peers, no member is to blame: the masks did not cancel, or the learner refused the group."""

    peers: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Tick:
    """`Agreement.wake_at` has come. Unless this peer `works`, because its learner or its script is
    stuck, the others go on without it."""

    works: bool = True


# Events that concern other members.


@dataclass(frozen=True, slots=True)
class Received:
    """A note of this run, from a member whose model fits this peer's."""

    peer: str
    note: GroupTerms | SumState


@dataclass(frozen=True, slots=True)
class Expected:
    """These members train this run, as their states say. Once, the group waits a while for each
    of them that it does not have yet."""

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
class Tell:
    """Send a note to one member, or to all linked ones."""

    note: GroupTerms | SumState
    to: str | None = None


@dataclass(frozen=True, slots=True)
class Mask:
    """Mask the offered update for these `members`, sorted by id, and exchange shares and slices.
    `group` is their digest, which no other sum has. Answer `Summed` or `Failed`, unless `GiveUp`
    comes first."""

    group: str
    joint: Joint
    members: Mapping[str, Ready]


class Cause(Enum):
    """Why an update is given up. The values are for the owner; {} are the members concerned."""

    BEHIND = "{} had a later joint model"
    WITHDRAWN = "this peer has stopped taking part"
    GONE = "{} left, restarted or lost the connection"
    SILENT = "{} stopped answering"
    STALLED = "the data from {} did not arrive"
    GAVE_UP = "{} could not complete the sum"
    DISAGREED = "{} did not mask for the same group"
    INVALID = "the sum was not valid"


@dataclass(frozen=True, slots=True)
class GiveUp:
    """Stop the transfers, discard the update and its key, and return to the joint model. Then fetch
    from `Agreement.donors` if there are any, and train on new batches."""

    cause: Cause
    peers: tuple[str, ...] = ()
    was_masked: bool = False


Effect = Tell | Mask | GiveUp


# What the agreement says when it is asked.


class Awaited(Enum):
    """Why this peer waits for a member. The values follow the member's name."""

    TRAINS = "is still training"
    CATCHES_UP = "is still receiving the joint model"
    UNLINKED = "has lost its connection"
    STARTS = "is starting"
    AGREES = "has not agreed to the group yet"
    SENDS = "is still sending"


@dataclass(frozen=True, slots=True)
class Waiting:
    """For whom this peer waits. If it has no group, `reason` tells its owner why, with {} for the
    members `missing`. If training `is_in_vain` until that changes, it need not begin."""

    awaited: Mapping[str, Awaited]
    reason: str = ""
    missing: tuple[str, ...] = ()
    is_in_vain: bool = False
