"""The interface of an attack."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Protocol

from torch import Tensor


@dataclass(frozen=True, slots=True)
class Knowledge:
    """What one attacker knows in one round."""

    honest: Tensor  # the honest messages, float32 [h, m]
    victims: tuple[int, ...]  # the rows of `honest` that belong to the victims
    # The weight that each victim gives to each honest message, including its own: float32 [v, h].
    weights: Tensor
    # The total weight that each victim gives to its Byzantine neighbours, float32 [v].
    attacker_weight: Tensor
    round: int = 0  # seeds random attacks
    attacker: int = 0  # the attacker's number, which also seeds random attacks


class Attack(Protocol):
    """Forges the messages of one attacker in a round."""

    varies: ClassVar[bool]  # whether the result depends on the attacker's number

    def forge(self, known: Knowledge) -> Tensor:
        """The message for each victim, float32 [v, m]. Raises LearnerError."""
