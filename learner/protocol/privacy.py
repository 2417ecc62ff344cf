"""Commands about privacy, and their replies.

ScheduleNoise and CountPrivacy serve a private job (DP-SGD). There, `noise` is the noise multiplier,
and `rate` is the sampling rate. Attack measures what the model leaks.
"""

from __future__ import annotations

from dataclasses import dataclass

from gossipd.messages import NO_MESSAGE
from gossipd.messages import Message as OwnerMessage


@dataclass(frozen=True, slots=True)
class ScheduleNoise:
    """Choose the noise of a private job's steps from round `round` on. Answered by
    NoiseScheduled.
    """

    round: int
    # The private steps that have used this peer's data so far. Each entry is (whether the steps
    # belong to this run, noise, rate, number of steps).
    taken: tuple[tuple[bool, float, float, int], ...]
    epsilon: float  # the owner's limit over all jobs; 0 for no limit
    delta: float  # the δ of that limit
    declared: float = 0.0  # an ε that this run has spent in addition to the steps in `taken`


@dataclass(frozen=True, slots=True)
class NoiseScheduled:
    """The reply to ScheduleNoise."""

    noise: float
    rate: float
    steps: int  # the number of steps in a round
    rounds: int  # how many more rounds the privacy limits allow
    reason: OwnerMessage = NO_MESSAGE  # explains why `rounds` is 0, unless the budget is used up


@dataclass(frozen=True, slots=True)
class CountPrivacy:
    """Compute the ε that some steps spend, at the job's δ. Answered by PrivacyCounted."""

    steps: tuple[tuple[float, float, int], ...]  # each entry is (noise, rate, number of steps)


@dataclass(frozen=True, slots=True)
class PrivacyCounted:
    """The reply to CountPrivacy."""

    epsilon: float


@dataclass(frozen=True, slots=True)
class Attack:
    """Run a membership inference attack on this peer's own model. Answered by Attacked.

    The daemon sends this command twice in a round, because the attack compares two models: the one
    that the peer sends, and the mixed one.
    """

    is_mixed: bool = False  # false before the mixing, true after it


@dataclass(frozen=True, slots=True)
class Attacked:
    """The reply to Attack (see `learner.privacy.meter`)."""

    # The attack's AUC for telling training records from held-out ones. None before the mixing, and
    # if there is nothing to compare.
    right: float | None = None
    error: float = 0.0  # the standard error of the AUC
    members: int = 0  # the number of training records in the attack
    others: int = 0  # the number of held-out records in the attack
    messages: int = 0  # how many of this peer's messages the attack has seen
