"""Layers that a script begins to train later, as transfer learning does with the body of a model.

At each exchange, `requires_grad` is looked at again. What was trained once stays in the exchange,
because some scripts freeze and unfreeze layers in every step (GANs). A new tensor under a known
name is no new layer: it takes the place of the old one (`gossipd.script.tensors`).

A layer is trained for up to a turn before it takes part. With secure aggregation, other members
must not see these steps, so it takes part with the values that it had before them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from gossipd.script.declared import Declared
from gossipd.script.optimizers import listen_to_steps
from gossipd.script.speaking import say
from gossipd.script.tensors import Tensors
from gossipd.script.weights import modules_of, weights_of

if TYPE_CHECKING:
    import torch

    from gossipd.script.ranks import Ranks
    from gossipd.script.tensors import Weights


class Trained:
    """What a script trains of its model."""

    def __init__(self, model: Any, ranks: Ranks, *, shared: Any = (), personal: Any = ()) -> None:
        """Raises Refused if there is nothing to train, or what is declared does not fit."""
        self.declared = Declared(model, shared=shared, personal=personal)
        self._model, self._ranks = self.declared.model, ranks
        self.weights: Weights = weights_of(self._model, ranks, say, self.declared.shared())
        self.declared.check(self.exchanged())
        self.modules = modules_of(self._model)
        self.has_grown_before = False
        self.has_stepped = False
        """Whether the weights are known to have steps on this owner's records."""
        self.are_new_layers_untrained = False
        """Whether the layers that were added last are known to have none."""
        self._originals: dict[str, torch.Tensor] = {}
        self._sees_steps = False  # a script without an optimizer of torch changes weights unseen
        self._known = {name: w for name, w in self.parameters().items() if w.requires_grad}

    def keep_originals(self) -> None:
        """From now on, copy each new layer before an optimizer changes it."""
        if self.parameters():
            listen_to_steps(self)

    def before_step(self, optimizer: Any) -> None:
        """Some optimizer of this process begins a step."""
        self._sees_steps = True
        for name, weight in self._known_and_more()[1].items():
            if name not in self._originals:
                self._originals[name] = weight.detach().clone()

    def after_step(self) -> None:
        """The weights have a step on this owner's records."""
        self.has_stepped, self.are_new_layers_untrained = True, False

    def _known_and_more(self) -> tuple[dict[str, torch.Tensor], dict[str, torch.Tensor]]:
        ids, now = {id(weight) for weight in self._known.values()}, self.parameters()
        known = {name: w for name, w in now.items() if name in self._known or id(w) in ids}
        return known, {name: w for name, w in now.items() if w.requires_grad and name not in known}

    def has_grown(self) -> bool:
        """Whether the script trains more than before. Then `weights` are new."""
        known, more = self._known_and_more()
        if more:
            self.declared.check([*self.exchanged(), *more.values()])
        self._known = known | more
        if not more:
            return False
        self.has_grown_before, self.are_new_layers_untrained = True, self._sees_steps
        for name in more.keys() & self._originals.keys():
            original = self._originals.pop(name)
            if original.shape == more[name].shape:
                more[name].detach().copy_(original)
            else:
                self.are_new_layers_untrained = False
        frozen = [weight for weight in self._known.values() if not weight.requires_grad]
        for weight in frozen:
            weight.requires_grad_(True)
        try:
            self.weights = weights_of(self._model, self._ranks, say, self.declared.shared())
        finally:
            for weight in frozen:
                weight.requires_grad_(False)
        return True

    def parameters(self) -> dict[str, torch.Tensor]:
        """All that the model has now, also the frozen ones."""
        if not (modules := modules_of(self._model)):
            return {}
        return {
            f"{number}.{name}": weight
            for number, module in enumerate(modules)
            for name, weight in module.named_parameters()
        }

    def tensors(self) -> list[torch.Tensor]:
        """Those that an optimizer of this model can have."""
        return list((self.parameters() or self._model).values())

    def exchanged(self) -> list[torch.Tensor]:
        """The torch tensors of `weights`."""
        return self.weights.tensors() if isinstance(self.weights, Tensors) else []

    def exchanged_parameters(self) -> list[torch.Tensor]:
        """The same without the buffers."""
        return self.exchanged()[: len(self.weights.parameters)]

    def writable(self) -> list[Any]:
        """Return the values of the exchanged parameters; none unless all can change in place."""
        if isinstance(self.weights, Tensors):
            values = [tensor.data for tensor in self.exchanged_parameters()]
            is_plain = all(type(value).__name__ == "Tensor" for value in values)  # not sharded
        else:
            values = [self._model[name] for name, _ in self.weights.parameters]
            is_plain = all(type(value).__name__ == "ndarray" for value in values)
        return values if is_plain else []
