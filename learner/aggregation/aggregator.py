"""The base class of the aggregators and pre-aggregators."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from torch import Tensor

from learner.errors import LearnerError
from learner.job.byzantine.aggregators import (
    AGGREGATORS,
    PRE_AGGREGATORS,
    check_number,
    check_whole,
)

# Bucketing's bucket size s must be at least 1. All other integer parameters may be 0.
MIN_VALUES = {"s": 1}


class TooFew(LearnerError):
    """There are too few vectors for a rule's f."""

    def __init__(self, message: str) -> None:
        super().__init__("job", message)


@dataclass(frozen=True)
class Aggregator:
    """A rule for finite vectors, float32 [n, d]. An aggregator returns [d]; a pre-aggregator
    returns [m, d].

    The fields of a subclass are ByzFL's parameters. A rule has no state. Its result is a new
    tensor, unless the caller allows `overwrite`.
    """

    needs_majority: ClassVar[bool] = False
    """Whether it requires f < n/2."""
    is_in_place: ClassVar[bool] = False
    """Whether `of` changes its input."""

    def __post_init__(self) -> None:
        """Raises LearnerError (job) for a parameter that is out of range."""
        name = type(self).__name__
        for parameter, kind in (AGGREGATORS | PRE_AGGREGATORS)[name].items():
            value = getattr(self, parameter)
            if kind is int:
                check_whole(name, parameter, value, least=MIN_VALUES.get(parameter, 0))
            elif kind is float:
                check_number(name, parameter, value)

    def __call__(self, vectors: Tensor, *, round: int = 0, overwrite: bool = False) -> Tensor:
        """Apply the rule. `round` seeds rules that are random. If `overwrite` is true, the input
        may be changed, which saves memory. Raises LearnerError (job) for a parameter that does not
        fit the vectors.
        """
        if self.needs_majority:
            check_minority(type(self).__name__, getattr(self, "f", 0), len(vectors))
        copied = self.is_in_place and not overwrite
        return self.of(vectors.clone() if copied else vectors, round)

    def of(self, vectors: Tensor, round: int) -> Tensor:
        """Compute the rule's result. Subclasses implement this."""
        raise NotImplementedError


def check_minority(rule: str, f: int, count: int) -> None:
    """Raises TooFew unless f is less than half of `count` vectors."""
    if 2 * f >= count:
        raise TooFew(
            f"{rule}: f = {f} of {count} vectors is half or more; it needs at least {2 * f + 1}"
            f" vectors, or f ≤ {(count - 1) // 2}"
        )
