"""The learner's commands for differential privacy, and for the membership inference attack."""

from __future__ import annotations

from dataclasses import dataclass

from gossipd.messages import NO_MESSAGE
from gossipd.messages import Message as OwnerMessage


@dataclass(frozen=True, slots=True)
class PlanPrivacy:
    """Choose the noise of a private job's steps from round `round` on. Answered by PrivacyPlanned.

    `taken` are the private steps on this peer's data so far: whether of this run, the noise, the
    rate, and their number. `epsilon` and `delta` are the owner's limit over all jobs; with
    `epsilon` 0 there is none. `declared` is an ε that this run has spent besides.
    """

    round: int
    taken: tuple[tuple[bool, float, float, int], ...]
    epsilon: float
    delta: float
    declared: float = 0.0


@dataclass(frozen=True, slots=True)
class PrivacyPlanned:
    """The plan for private training. `noise` is a standard deviation, relative to the clipping
    norm. `rate` is the probability of a record to be in a step. A round has `steps` steps, and the
    limits allow `rounds` more rounds. If that is 0 although no ε was spent, `reason` tells the
    owner why."""

    noise: float
    rate: float
    steps: int
    rounds: int
    reason: OwnerMessage = NO_MESSAGE


@dataclass(frozen=True, slots=True)
class CountPrivacy:
    """The ε of `steps` (noise, rate, number) at the job's δ. Answered by PrivacyCounted."""

    steps: tuple[tuple[float, float, int], ...]


@dataclass(frozen=True, slots=True)
class PrivacyCounted:
    """See CountPrivacy."""

    epsilon: float


@dataclass(frozen=True, slots=True)
class Attack:
    """Run a membership inference attack on this peer's own model, to measure what it leaks. It is
    sent twice: when the round's message is ready, and after the mixing (`is_mixed`). Answered by
    Attacked."""

    is_mixed: bool = False


@dataclass(frozen=True, slots=True)
class Attacked:
    """After the mixing, as in `learner.privacy.meter.Guesses`; `right` is None before it, and if
    there is nothing to compare."""

    right: float | None = None
    error: float = 0.0
    members: int = 0
    others: int = 0
    messages: int = 0
