"""Layers that a script begins to train later, as transfer learning does with the body of a model.

At each exchange, `requires_grad` is looked at again. What was trained once stays in the exchange,
because some scripts freeze and unfreeze layers in every step (GANs).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from gossipd.weights import modules_of, weights_of

if TYPE_CHECKING:
    import torch

    from gossipd.ranks import Ranks
    from gossipd.tensors import Weights


class Trained:
    """What a script trains of its model."""

    def __init__(self, model: Any, ranks: Ranks) -> None:
        """Raises Refused if there is nothing to train."""
        self._model, self._ranks = model, ranks
        self.weights: Weights = weights_of(model, ranks)
        self.has_grown_before = False
        self._known = self._now()

    def has_grown(self) -> bool:
        """Whether the script trains more than before. Then `weights` are new."""
        now = self._now()
        if now.keys() <= self._known.keys():
            return False
        self._known, self.has_grown_before = self._known | now, True
        frozen = [weight for weight in self._known.values() if not weight.requires_grad]
        for weight in frozen:
            weight.requires_grad_(True)
        try:
            self.weights = weights_of(self._model, self._ranks)
        finally:
            for weight in frozen:
                weight.requires_grad_(False)
        return True

    def _now(self) -> dict[int, torch.Tensor]:
        return {
            id(weight): weight
            for module in modules_of(self._model)
            for weight in module.parameters()
            if weight.requires_grad
        }
