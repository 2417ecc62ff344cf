"""The learner's commands after the last round: merge the peers' models, and finish."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class OfferMerge:
    """Return the model for exchange number `step` of the merge at the end of a job. Answered by
    MergeOffered, with a payload as in LocalDone."""

    step: int
    lie_to: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class MergeOffered:
    """The model's `sketch`, by which peers estimate their distance (`learner.exchange.merging`),
    and the `digest` of its bits, which is '' if the merge cannot make the bits equal."""

    sketch: tuple[float, ...]
    digest: str = ""


@dataclass(frozen=True, slots=True)
class Merge:
    """Average the model with those in the payload, one from each of `senders`. `own_weight` plus
    the sum of `weights` is 1. Without senders, the step is over. If it `takes`, the only sender's
    model replaces this one bit for bit. Answered by Merged."""

    step: int
    own_weight: float
    weights: tuple[float, ...]
    senders: tuple[str, ...]
    takes: bool = False


@dataclass(frozen=True, slots=True)
class Merged:
    """`distance` and `rejected` as in Mixed."""

    distance: float | None
    rejected: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Finish:
    """After the last round, call the algorithm's `finish` hook, unless that was done already
    (`learner.algorithms.finishing`). Answered by Finished."""


@dataclass(frozen=True, slots=True)
class Finished:
    """If the hook `was_called` now, the model may have changed."""

    was_called: bool
