"""The learner's commands for a masked sum (`privacy.secure_aggregation`). No torch.

Each of n members masks its update and cuts it into n *shares*. Member j adds the j-th share of all
members, where the masks cancel. The result is its *slice*, and the n slices together are the sum.

The *joint model* is the result of the last sum. An *update* is the algorithm's message minus the
joint model. It never leaves the learner, so LocalDone has no payload. A round is:

    RunLocal, OfferSum, Mask, AddShares, OpenSum, Mix(round, 1.0, (), counts=True)

Rules kept here:
- `Mix(round, 1.0, (), counts=False)` may follow at any point after RunLocal. It discards the update
  and returns to the joint model; the next RunLocal trains on new batches. Mix has no payload;
- what other members have sent never gives Failed. It gives a `problem`, a sentence for the owner,
  after which only that discarding Mix is left;
- Snapshot, Export and SaveCheckpoint give the joint model, also in the middle of a round. Meet,
  OfferMerge, Merge, RunAhead and Import fail, and Judge has nothing to compare.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, cast

KEY_BYTES = 32  # X25519, RFC 7748
MAX_WEIGHT = 2**40  # the minimum is 1
# An update of zeros has the minimum exponent. Up to the maximum, no sum can overflow a float32.
MIN_EXPONENT = -64
MAX_EXPONENT = 64
CHECK_BYTES = 32  # eight zeros of 32 bits end each slice: masks that do not cancel show there


def slice_bytes(message_bytes: int, members: int) -> int:
    """The size of each share and each slice in a group, from `Configured.message_bytes`."""
    return 4 * -(-message_bytes // (4 * members)) + CHECK_BYTES


@dataclass(frozen=True, slots=True)
class Term:
    """A member of a sum: its id, its `key` and `exponents` (see SumOffered), and its weight."""

    member: str
    key: bytes
    weight: float
    exponents: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class DescribeJoint:
    """Name the joint model, between two rounds or during one. Answered by JointDescribed."""


@dataclass(frozen=True, slots=True)
class JointDescribed:
    """The joint model after `round` rounds. `digest` is the SHA-256 of the values that are
    exchanged, 64 hex digits; it is computed once for each model."""

    round: int
    digest: str


@dataclass(frozen=True, slots=True)
class OfferSum:
    """After RunLocal, say what the others need to know of the update. Answered by SumOffered; asked
    again, it gives the same key."""

    round: int


@dataclass(frozen=True, slots=True)
class SumOffered:
    """The description of this peer's update that the group needs before masking."""

    key: bytes  # a public key, for this update only
    # No value of the update reaches 2**exponent. There is one for the weights, one for averaged
    # buffers, and with scaffold one for the gradients.
    exponents: tuple[int, ...]
    digest: str  # of the joint model
    # Whether the update comes from steps on this peer's records. The empty update of a resting peer
    # or an ended script hides no other member's.
    counts: bool
    # For the owner: why training the round again would give about the same update. Else ''.
    repeats: str = ""
    is_held_back: bool = False  # it does not count, but training the round again may help


@dataclass(frozen=True, slots=True)
class Mask:
    """Mask the update for `group`, which all members give in the same order, and delete the key,
    also if there is a problem. The masks depend on `run`, `round`, the group and the digest of the
    joint model. Answered by Masked."""

    round: int
    run: str
    group: tuple[Term, ...]

    def __post_init__(self) -> None:
        terms = cast("tuple[Any, ...]", self.group)  # dictionaries, as they are decoded
        group = tuple(Term(**term) if isinstance(term, dict) else term for term in terms)
        object.__setattr__(self, "group", group)


@dataclass(frozen=True, slots=True)
class Masked:
    """Payload: a share of `slice_bytes` for each member of the group, in its order, this peer's own
    among them. None after a `problem`: a term is invalid, or nearly the same update was in a sum of
    other members."""

    problem: str = ""


@dataclass(frozen=True, slots=True)
class AddShares:
    """Add the shares of this peer's slice. Payload: those of the other members, in the group's
    order. Answered by SharesAdded."""

    round: int


@dataclass(frozen=True, slots=True)
class SharesAdded:
    """Payload: this peer's slice of the sum, `slice_bytes`. None after a `problem`: the masks do
    not cancel, or a share has another size."""

    problem: str = ""


@dataclass(frozen=True, slots=True)
class OpenSum:
    """Check the slices, and keep them for the Mix that follows. Payload: those of the other
    members, in the group's order. The model does not change yet. Answered by SumOpened."""

    round: int


@dataclass(frozen=True, slots=True)
class SumOpened:
    """Without a `problem`, a Mix that counts makes the next joint model."""

    problem: str = ""


SumCommand = DescribeJoint | OfferSum | Mask | AddShares | OpenSum
SumReply = JointDescribed | SumOffered | Masked | SharesAdded | SumOpened
