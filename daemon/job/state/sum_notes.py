"""The notes with which members agree on a sum group (`daemon.job.exchange.sums.agreement`).

The masks cancel only in the sum of the whole group, so all members must agree on exactly who is in
it.

Each note tells a state, not a change, and replaces the sender's last note of its kind. So a note
that was lost with a link is simply sent again. `GroupTerms` change rarely; a `SumState` changes
with each step of a round, and is small.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from learner.job.damping import UNKNOWN
from learner.job.sections.plan import MAX_FIXED_ROUNDS
from learner.protocol.sums import KEY_BYTES, MAX_TENSOR_EXPONENTS
from overlay.wire.codec import Packed

MAX_HEARD = 32  # the most members in `GroupTerms.hears`, from which a peer chooses a group
MAX_EXPONENTS = 16
MAX_EXPONENT = 2048  # beyond the exponents of float64
MAX_TEXT = 128
MAX_TIME_S = 1e6
ANY_SPAN = 0  # in a standing: the sender takes the span of the others

Ids = Annotated[tuple[str, ...], msgspec.Meta(max_length=MAX_HEARD)]
TensorExponents = Annotated[tuple[int, ...], msgspec.Meta(max_length=MAX_TENSOR_EXPONENTS)]


class Joint(Packed, frozen=True, order=True):
    """Identifies a joint model. If members have different joint models, the one that compares
    greater wins.

    - `round`: the number of rounds that it has completed in this run.
    - `earlier`: the number of rounds in which earlier runs trained it.
    - `digest`: '' while it is not known.
    """

    round: int = 0
    earlier: int = 0
    digest: str = ""

    def __post_init__(self) -> None:
        _check_numbers(self.round, self.earlier)
        _check_texts(self.digest)


class Ready(Packed, frozen=True):
    """What the other members must know about a member's update before they can mask their own.

    - `key`: the member's new public key, from which the masks are derived.
    - `weight`: its weight in the mean.
    - `exponents`: one for each kind of value, such as parameters or buffers. These values are below
      2**exponent in magnitude, which sets the scale for adding them as integers.
    - `counts`: false if the update has only zeros, which hide no other update.
    - `damping`: see `learner.job.damping`. It follows from earlier sums, and from the rounding of
      the member's own gradient in them. So it has only two decimals.
    - `max_span`: the most rounds that the member's turns may have.
    - `steps_s`, `sum_s`: its usual times for a round's steps and for a sum; 0 if they are unknown,
      or the run has no plan (`daemon.job.exchange.sums.planner`).
    - `tensor_exponents`: the same as `exponents` for each large tensor
      (`learner.exchange.sums.words`); None in an average.
    """

    key: bytes
    weight: float
    exponents: Annotated[tuple[int, ...], msgspec.Meta(max_length=MAX_EXPONENTS)]
    counts: bool = True
    damping: Annotated[float, msgspec.Meta(ge=0)] = UNKNOWN
    max_span: Annotated[int, msgspec.Meta(ge=1, le=MAX_FIXED_ROUNDS)] = 1
    steps_s: Annotated[float, msgspec.Meta(ge=0, le=MAX_TIME_S)] = 0.0
    sum_s: Annotated[float, msgspec.Meta(ge=0, le=MAX_TIME_S)] = 0.0
    tensor_exponents: TensorExponents | None = None

    def __post_init__(self) -> None:
        if len(self.key) != KEY_BYTES:
            raise ValueError("key of the wrong form")
        if not 0 <= self.weight < 2**64:  # also refuses NaN
            raise ValueError("number out of range")
        if len(self.exponents) > MAX_EXPONENTS or any(
            abs(exponent) > MAX_EXPONENT for exponent in self.exponents
        ):
            raise ValueError("number out of range")

    @property
    def summand(self) -> tuple[bytes, float, tuple[int, ...], bool]:
        """The fields that enter the sum's digest."""
        return self.key, self.weight, self.exponents, self.counts


class GroupTerms(Packed, frozen=True, tag="terms"):
    """The sender's conditions for a group.

    - `session`: a random number, which changes when the sender's learner restarts.
    - `hears`: the members whose notes keep arriving at the sender, and the sender itself.
    - `approved`: the members in `hears` that the sender's owner has approved.
    - `sit_out`: the members in `hears` that should be left out, because they have made sums fail.
    - `smallest`: the minimum number of approved members in a group.
    - `whole`: normally 0. If the sender's update repeats, it accepts only the group of all its
      approved members, and this is their number.
    """

    run: str
    session: int
    hears: Ids
    approved: Ids
    sit_out: Ids
    smallest: int
    whole: int = 0

    def __post_init__(self) -> None:
        _check_numbers(self.session, self.smallest, self.whole)
        _check_texts(self.run, *self.hears)
        if max(map(len, (self.hears, self.approved, self.sit_out))) > MAX_HEARD:
            raise ValueError("too many members")
        if not {*self.approved, *self.sit_out}.issubset(self.hears):
            raise ValueError("names a member that it does not hear")


class SumState(Packed, frozen=True, tag="standing"):
    """How far the sender has got in a round.

    - `joint`: the model that the sender has.
    - `takes_part`: false if the sender joins no sum, and only gives that model to others.
    - `ready`: None while the sender trains.
    - `ids_digest`: a digest of the members' ids in the group that it proposes; '' if it finds none.
    - `sum_digest`: a digest of these ids, their `Ready` values and the joint model; '' until the
      sender has them all.
    - `has_masked`: whether the sender has masked its update for that sum.
    - `summed`: the `sum_digest` of its last complete sum, whose slice it still serves.
    - `span`: the rounds of its turn that begins with `joint`, or ANY_SPAN.
    """

    run: str
    joint: Joint
    takes_part: bool = True
    ready: Ready | None = None
    ids_digest: str = ""
    sum_digest: str = ""
    has_masked: bool = False
    summed: str = ""
    span: Annotated[int, msgspec.Meta(ge=0, le=MAX_FIXED_ROUNDS)] = 1

    def __post_init__(self) -> None:
        _check_texts(self.run, self.ids_digest, self.sum_digest, self.summed)
        if self.has_masked and (self.ready is None or not self.sum_digest):
            raise ValueError("masked without a key or a group")


def _check_numbers(*numbers: int) -> None:
    if min(numbers) < 0 or max(numbers) >= 2**53:
        raise ValueError("number out of range")


def _check_texts(*texts: str) -> None:
    if max(map(len, texts)) > MAX_TEXT:
        raise ValueError("text too long")
