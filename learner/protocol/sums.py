"""The commands of secure aggregation, and their replies. `learner.exchange.sums.masked_sum` has the
theory.

A round begins with RunLocal, which takes its steps. Then come OfferSum, Mask, AddShares and
OpenSum. A final Mix with `counts=True` makes the sum the joint model.

Rules kept here:
- an update never leaves the learner unmasked. So RunLocal's reply has no payload, and snapshots,
  exports and checkpoints have the joint model, also in the middle of a round;
- a Mix has no payload. With `counts=False`, it may come at any point after RunLocal. It discards
  the update, and the next RunLocal trains the joint model on new batches;
- bad data from other members never cause the reply Failed. The reply has a `problem` instead, a
  sentence for the owner. After a problem, only the discarding Mix is allowed;
- commands for other exchanges fail, as does Import. Judge has no neighbour's model to compare.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, cast

KEY_BYTES = 32  # X25519, RFC 7748
MAX_WEIGHT = 2**40  # the largest weight of a member in a sum; the smallest is 1
# An update of zeros has the minimum exponent. Up to the maximum, no sum can overflow a float32.
MIN_EXPONENT = -64
MAX_EXPONENT = 64
MAX_TENSOR_EXPONENTS = 1024  # of an update, so that they fit into a note
# Each slice ends with eight zeros of 32 bits. If the masks do not cancel, these are not zero.
CHECK_BYTES = 32


def slice_bytes(message_bytes: int, members: int) -> int:
    """Return the bytes of each share and each slice of a message: a multiple of 4."""
    return 4 * -(-message_bytes // (4 * members)) + CHECK_BYTES


@dataclass(frozen=True, slots=True)
class Term:
    """What a sum group knows about one of its members."""

    member: str  # the member's id
    key: bytes  # its public key for this update
    weight: float  # its weight in the mean
    # No value of its update reaches 2**exponent. There is one exponent for the parameters, one for
    # averaged buffers, and with scaffold one for the gradients.
    exponents: tuple[int, ...]
    tensor_exponents: tuple[int, ...] | None = None  # the same for each large tensor


@dataclass(frozen=True, slots=True)
class DescribeJoint:
    """Return the digest of the joint model. Answered by JointDescribed."""


@dataclass(frozen=True, slots=True)
class JointDescribed:
    """The reply to DescribeJoint."""

    round: int  # the number of completed rounds
    digest: str  # SHA-256 of the model's exchanged values, 64 hex digits


@dataclass(frozen=True, slots=True)
class OfferSum:
    """After RunLocal, return what the other members need to know about this peer's update. Answered
    by SumOffered. A repeated command gives the same key.
    """

    round: int


@dataclass(frozen=True, slots=True)
class SumOffered:
    """The reply to OfferSum."""

    key: bytes  # a public key, for this update only
    exponents: tuple[int, ...]  # see Term
    digest: str  # of the joint model
    # Whether the update counts towards the smallest group. An empty one does not, because it hides
    # no other update. It is empty if this peer rests or its script has ended.
    counts: bool
    # For the owner: why training the round again would give about the same update. Else ''.
    repeats: str = ""
    # True if the update is empty because the guard has discarded it. Training again may then help.
    is_held_back: bool = False
    max_span: int = 1  # the most rounds that a plan may give this peer's turns
    tensor_exponents: tuple[int, ...] | None = None  # see Term


@dataclass(frozen=True, slots=True)
class Mask:
    """Mask the update. Answered by Masked.

    The masks cancel only if all members have the same joint model, `round`, `run` and `group`, in
    the same order. The update's private key is deleted, also if there is a problem.
    """

    round: int
    run: str
    group: tuple[Term, ...]

    def __post_init__(self) -> None:
        terms = cast("tuple[Any, ...]", self.group)  # dictionaries, as they are decoded
        group = tuple(Term(**term) if isinstance(term, dict) else term for term in terms)
        object.__setattr__(self, "group", group)


@dataclass(frozen=True, slots=True)
class Masked:
    """The reply to Mask. Payload: one share of `slice_bytes` for each member, in the group's order
    and including this peer. There is no payload if there is a problem.
    """

    # Set if a `Term` is invalid, or if nearly the same update was already in a sum with other
    # members.
    problem: str = ""


@dataclass(frozen=True, slots=True)
class AddShares:
    """Add up the shares of this peer's slice. Payload: the other members' shares, in the group's
    order. Answered by SharesAdded.
    """

    round: int


@dataclass(frozen=True, slots=True)
class SharesAdded:
    """The reply to AddShares. Payload: this peer's slice of the sum, unless there is a problem."""

    problem: str = ""  # set if the masks do not cancel, or if a share has a wrong size


@dataclass(frozen=True, slots=True)
class OpenSum:
    """Check the slices, and keep them for the Mix that follows. Payload: the other members' slices,
    in the group's order. The model does not change yet. Answered by SumOpened.
    """

    round: int


@dataclass(frozen=True, slots=True)
class SumOpened:
    """The reply to OpenSum."""

    problem: str = ""


SumCommand = DescribeJoint | OfferSum | Mask | AddShares | OpenSum
SumReply = JointDescribed | SumOffered | Masked | SharesAdded | SumOpened
