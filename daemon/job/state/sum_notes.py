"""Defines the messages with which members agree on a secure sum (`daemon.job.sums.agreement`). The
*joint* model is the one model that all members of such a job share.

Each note tells a state, not a change, and replaces the sender's last note of its kind. So a note
that was lost with a link is simply sent again. `GroupTerms` change rarely; a `SumState` changes
with each step of a round, and is small. Both exist since protocol version 18.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from learner.protocol.sums import KEY_BYTES
from overlay.wire.codec import Packed

MAX_HEARD = 32  # the members from which a peer chooses a group
MAX_EXPONENTS = 16
MAX_EXPONENT = 2048  # beyond the exponents of float64
MAX_TEXT = 128

Ids = Annotated[tuple[str, ...], msgspec.Meta(max_length=MAX_HEARD)]


class Joint(Packed, frozen=True, order=True):
    """A joint model: the rounds of this run that it has completed, those of `earlier` runs, and
    its digest ('' while it is not known). Of two, the greater one wins."""

    round: int = 0
    earlier: int = 0
    digest: str = ""

    def __post_init__(self) -> None:
        _check_numbers(self.round, self.earlier)
        _check_texts(self.digest)


class Ready(Packed, frozen=True):
    """What the others need of a member's update to mask theirs: its new public key, its weight in
    the mean, and the powers of two above its values. It `counts` unless it has only zeros."""

    key: bytes
    weight: float
    exponents: Annotated[tuple[int, ...], msgspec.Meta(max_length=MAX_EXPONENTS)]
    counts: bool = True

    def __post_init__(self) -> None:
        if len(self.key) != KEY_BYTES:
            raise ValueError("key of the wrong form")
        if not 0 <= self.weight < 2**64:  # also refuses NaN
            raise ValueError("number out of range")
        if len(self.exponents) > MAX_EXPONENTS or any(
            abs(exponent) > MAX_EXPONENT for exponent in self.exponents
        ):
            raise ValueError("number out of range")


class GroupTerms(Packed, frozen=True, tag="terms"):
    """The sender's conditions for a group.

    `hears` lists the members that it hears from, itself included. Its owner has `approved` some of
    them, and it wants some to `sit_out`. A group needs `smallest` approved members. If `whole` is
    not 0, the sender accepts only the group of all its approved members, and `whole` is their
    number. `session` is random, and changes when the sender's learner restarts."""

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
    """Where the sender is in a round. It has the model `joint`, and unless it `takes_part`, it only
    gives that model to others. `ready` is None while it trains.

    `members` is a digest of the ids of the group that it proposes, '' if it finds none. `group` is
    a digest of these ids with their `Ready` and the joint model, '' until it has them all. If it
    `has_masked`, it did so for that group. `summed` is the digest of the last group whose sum it
    completed; it still serves its slice of that."""

    run: str
    joint: Joint
    takes_part: bool = True
    ready: Ready | None = None
    members: str = ""
    group: str = ""
    has_masked: bool = False
    summed: str = ""

    def __post_init__(self) -> None:
        _check_texts(self.run, self.members, self.group, self.summed)
        if self.has_masked and (self.ready is None or not self.group):
            raise ValueError("masked without a key or a group")


def _check_numbers(*numbers: int) -> None:
    if min(numbers) < 0 or max(numbers) >= 2**53:
        raise ValueError("number out of range")


def _check_texts(*texts: str) -> None:
    if max(map(len, texts)) > MAX_TEXT:
        raise ValueError("text too long")
