"""The events and the effects of `learner.slices.machine`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from learner.job.plans import Turn
from learner.protocol.channel import Buffer
from learner.slices.history import Change, Entry, Head, Report, Result, Status

# The kinds of `Fetch`, which are also the first words of their streams.
CHANGE = "change"
RESULT = "result"
STATE = "state"


class Fetch(NamedTuple):
    """Get something from a neighbour, as soon as it has that. Answered by `Arrived` or `Failed`.

    - CHANGE: its change of this peer's slice, for the head `digest`.
    - RESULT: the result of `slice` for the head `digest`.
    - STATE: its head with the joint state, which `JointState.is_known` may leave out.
    """

    peer: str
    kind: str
    digest: str
    slice: int = 0


@dataclass(frozen=True, slots=True)
class JointState:
    """A neighbour's head, and the bytes of its joint state; none if this peer has them already."""

    head: Head
    payload: Buffer

    @staticmethod
    def is_known(head: Head, digest: str) -> bool:
        """Whether a peer whose joint state has this digest needs no bytes. Founders often have the
        same state. Later, a joint state has more than its digest covers."""
        return head.is_first and head.state == digest


# Events.


@dataclass(frozen=True, slots=True)
class Observed:
    """What is known of the neighbours now. A waiting driver repeats it, so that time passes."""

    statuses: Mapping[str, Status]  # of all linked members that could take part
    working: frozenset[str]  # those of them that will take their next step
    # True while no round may go on without the absent members, as in a pause of the whole job.
    is_held: bool = False
    patience_s: float = 0.0  # how long this peer waits for others before it gives up a history


@dataclass(frozen=True, slots=True)
class Begin:
    """The run is ready for a turn. Answered by `Train` or `Commit`."""


@dataclass(frozen=True, slots=True)
class Trained:
    """The turn's steps are done. The machine ends the turn with `Commit` or `Left`.

    A peer without a history founds the one with the head `founded`, or else joins a neighbour's.
    """

    report: Report
    has_steps: bool
    round: int  # the turn's last round
    founded: Head | None = None
    state: str = ""  # the digest of this peer's joint state, if it has one
    span: int = 1  # the number of the turn's rounds
    is_whole: bool = True  # false after a leg, when the learner has only one fragment


@dataclass(frozen=True, slots=True)
class Encoded:
    """The answer to `Encode`: the payload for each slice."""

    payloads: tuple[Buffer, ...]


@dataclass(frozen=True, slots=True)
class Reduced:
    """The answer to `Reduce`."""

    result: Result


@dataclass(frozen=True, slots=True)
class Applied:
    """The answer to `Commit`: the new joint state's digest, and the slices with invalid results."""

    state: str
    rejected: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class Taken:
    """The answer to `Take`."""

    is_valid: bool


@dataclass(frozen=True, slots=True)
class Arrived:
    """A fetch is complete."""

    fetch: Fetch
    item: Change | Result | JointState


@dataclass(frozen=True, slots=True)
class Failed:
    """A fetch was refused, too slow or invalid, or has lost its link."""

    fetch: Fetch


@dataclass(frozen=True, slots=True)
class Quit:
    """Leave the history, at any moment. Its entries stay available for slower members."""


@dataclass(frozen=True, slots=True)
class MixedOutside:
    """This peer has ended a turn outside a history, with these partners or alone."""

    partners: Collection[str]
    round: int
    trained_rounds: int


Event = (
    Observed | Begin | Trained | Encoded | Reduced | Applied | Taken | Arrived | Failed | Quit
    | MixedOutside
)  # fmt: skip

# Effects. Apart from `Fetch` and `Cancel`, there is only one at a time, until it is answered.


@dataclass(frozen=True, slots=True)
class Cancel:
    """End a fetch. It needs no answer."""

    fetch: Fetch


@dataclass(frozen=True, slots=True)
class Train:
    """Take the steps of a turn."""

    turn: Turn


@dataclass(frozen=True, slots=True)
class Encode:
    """Compress the turn's change, with the remainder."""

    head: Head


@dataclass(frozen=True, slots=True)
class Reduce:
    """Make the result of this peer's slice from these changes, by sender."""

    head: Head
    changes: Mapping[str, Change]


@dataclass(frozen=True, slots=True)
class Commit:
    """Apply an entry. What it does not count of this peer's change goes into the remainder."""

    entry: Entry


@dataclass(frozen=True, slots=True)
class Take:
    """Change to another joint state.

    With `keeps_turn`, this peer's model becomes its next change. Otherwise its turn and its
    remainder are dropped, and `own_share` of the way to its own model is sent later.
    """

    state: JointState
    keeps_turn: bool
    own_share: float


@dataclass(frozen=True, slots=True)
class Left:
    """This peer is in no history any more, and its turn ends without an exchange."""


Work = Train | Encode | Reduce | Commit | Take | Left
Effect = Fetch | Cancel | Work
