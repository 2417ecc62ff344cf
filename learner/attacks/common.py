"""Attacks that send every victim the same forged message.

Names, parameters and defaults are those of the library ByzFL (Guerraoui, Gupta, Pinot, Rizk &
Stephan, "ByzFL", 2025).
"""

from __future__ import annotations

import abc
import dataclasses
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar

import torch
from torch import Tensor

from learner import seeds
from learner.aggregation.byzfl import robust_aggregator
from learner.attacks.attack import Knowledge
from learner.errors import LearnerError

OPTIMAL_TRIES = 20


class Common(abc.ABC):
    """An attack that sends the same message to all victims."""

    varies: ClassVar[bool] = False  # whether each attacker forges another message

    @abc.abstractmethod
    def __call__(self, honest: Tensor, *, round: int = 0, attacker: int = 0) -> Tensor:
        """The forged message, float32 [m], from the honest messages, float32 [h, m]. `round` and
        the number of the `attacker` seed random attacks."""

    def forge(self, known: Knowledge) -> Tensor:
        """Return the same message for each victim, float32 [v, m]."""
        forged = self(known.honest, round=known.round, attacker=known.attacker)
        return forged.expand(len(known.victims), -1)


@dataclass(frozen=True, slots=True)
class SignFlipping(Common):
    """−`scale` times the mean of the honest messages (Li et al., "RSA", AAAI 2019). ByzFL always
    uses 1."""

    scale: float = 1.0

    def __call__(self, honest: Tensor, *, round: int = 0, attacker: int = 0) -> Tensor:
        return honest.mean(0) * -self.scale


@dataclass(frozen=True, slots=True)
class InnerProductManipulation(Common):
    """−τ times the mean of the honest messages (Xie, Koyejo & Gupta, "Fall of empires", UAI 2020,
    whose ε is τ)."""

    tau: float = 2.0

    def __call__(self, honest: Tensor, *, round: int = 0, attacker: int = 0) -> Tensor:
        return honest.mean(0) * -self.tau


@dataclass(frozen=True, slots=True)
class ALittleIsEnough(Common):
    """Mean + τ standard deviations in each coordinate, which is hard to detect (Baruch, Baruch &
    Goldberg, "A little is enough", NeurIPS 2019)."""

    tau: float = 1.5

    def __call__(self, honest: Tensor, *, round: int = 0, attacker: int = 0) -> Tensor:
        return honest.mean(0) + self.tau * deviation(honest)


@dataclass(frozen=True, slots=True)
class Mimic(Common):
    """A copy of the honest message number ε: on heterogeneous data this gives its sender too much
    weight (Karimireddy, He & Jaggi, "Byzantine-robust learning on heterogeneous datasets via
    bucketing", ICLR 2022)."""

    epsilon: int = 0

    def __call__(self, honest: Tensor, *, round: int = 0, attacker: int = 0) -> Tensor:
        if self.epsilon >= len(honest):
            raise LearnerError(
                "job", f"Mimic: epsilon = {self.epsilon} must be below the number of honest"
                f" messages, {len(honest)}",
            )  # fmt: skip
        return honest[self.epsilon].clone()


@dataclass(frozen=True, slots=True)
class Gaussian(Common):
    """Noise: each attacker draws each value from N(μ, σ²)."""

    varies: ClassVar[bool] = True
    mu: float = 0.0
    sigma: float = 1.0

    def __call__(self, honest: Tensor, *, round: int = 0, attacker: int = 0) -> Tensor:
        random = seeds.generator(round, attacker, "lies")
        return torch.randn(honest.shape[1], generator=random) * self.sigma + self.mu


@dataclass(frozen=True, slots=True)
class Inf(Common):
    """Infinity in every value."""

    def __call__(self, honest: Tensor, *, round: int = 0, attacker: int = 0) -> Tensor:
        return torch.full_like(honest[0], torch.inf)


@dataclass(frozen=True, slots=True)
class LabelFlipping(Common):
    """The attacker trains on flipped labels (`flip_labels`), and sends its true message.

    So this class forges nothing. As in ByzFL, a call expects messages that were trained on flipped
    labels, and returns their mean.
    """

    def __call__(self, honest: Tensor, *, round: int = 0, attacker: int = 0) -> Tensor:
        return honest.mean(0)


@dataclass(frozen=True, slots=True)
class Optimal(Common):
    """An attack with the strength τ that moves a given aggregator farthest from the honest mean
    (Shejwalkar & Houmansadr, NDSS 2021, section 4, as in ByzFL).

    The search for τ doubles its step while the distance grows, and then shrinks the step.
    """

    # The defence that the attacker assumes: an aggregator, and the rules that transform the
    # messages before it, in ByzFL's format.
    aggregator_info: Mapping[str, Any] = field(default_factory=lambda: {"name": "Average"})
    pre_agg_list: Sequence[Mapping[str, Any]] = ({"name": "Clipping"},)
    f: int = 1  # the number of forged messages
    evals: int = OPTIMAL_TRIES  # how many values of τ are tried
    start: float = 0.0  # the first τ
    delta: float = 10.0  # the first step
    ratio: float = 0.8  # the factor by which the step shrinks

    def __post_init__(self) -> None:
        if self.f < 0 or self.evals < 1 or self.delta == 0 or not 0.5 < self.ratio < 1:
            raise LearnerError(
                "job", "an Optimal attack needs f ≥ 0, evals ≥ 1, delta ≠ 0 and 0.5 < ratio < 1,"
                f" not {dataclasses.asdict(self)}",
            )  # fmt: skip

    @abc.abstractmethod
    def attack(self, tau: float) -> Common:
        """The attack with the parameter `tau`."""

    def __call__(self, honest: Tensor, *, round: int = 0, attacker: int = 0) -> Tensor:
        aggregate = robust_aggregator(self.aggregator_info, self.pre_agg_list)
        mean = honest.mean(0)

        def harm(tau: float) -> float:
            forged = self.attack(tau)(honest).expand(self.f, -1)
            return float((aggregate(torch.cat([honest, forged]), round=round) - mean).norm())

        return self.attack(self._search(harm))(honest)

    def _search(self, harm: Callable[[float], float]) -> float:
        best_tau = self.start
        best_harm = harm(self.start)
        step = self.delta
        growing = True
        for _ in range(self.evals - 1):
            if (next_harm := harm(best_tau + step)) > best_harm:
                best_tau = best_tau + step
                best_harm = next_harm
                step *= 2 if growing else self.ratio
            else:
                growing = False
                step *= self.ratio
        return best_tau


@dataclass(frozen=True, slots=True)
class OptimalInnerProductManipulation(Optimal):
    """InnerProductManipulation with the most harmful τ."""

    def attack(self, tau: float) -> Common:
        return InnerProductManipulation(tau)


@dataclass(frozen=True, slots=True)
class OptimalALittleIsEnough(Optimal):
    """ALittleIsEnough with the most harmful τ."""

    def attack(self, tau: float) -> Common:
        return ALittleIsEnough(tau)


def flip_labels(labels: Tensor, classes: int) -> Tensor:
    """y → classes − 1 − y, int64 [n]. Raises LearnerError (job) for targets without classes."""
    if labels.is_floating_point():
        raise LearnerError("job", 'flipped labels need classes (data.target = "class")')
    return classes - 1 - labels


def deviation(messages: Tensor) -> Tensor:
    """The sample standard deviation of each column of [h, m], [m]; 0 for a single message."""
    if len(messages) < 2:
        return torch.zeros_like(messages[0])
    return messages.std(0, correction=1)
