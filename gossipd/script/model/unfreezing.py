"""Tracks which part of a script's model is exchanged. It grows if the script unfreezes layers.

At each exchange, `requires_grad` is checked again. A layer that was trained once stays in the
exchange, because some scripts freeze and unfreeze layers in every step (GANs). A new tensor under a
known name is not a new layer: it replaces the old tensor.

A newly unfrozen layer is trained for up to a turn before it is exchanged. With secure aggregation,
other peers must not see these steps. So the layer is reset to its *originals*, the values that it
had before them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.step_hooks import listen_to_steps
from gossipd.script.model.declarations import Declarations, named_tensors
from gossipd.script.model.selection import averaged_buffers
from gossipd.script.model.tensors import Tensors
from gossipd.script.model.weights import modules_of, weights_of
from gossipd.script.terminal import say

if TYPE_CHECKING:
    import torch

    from gossipd.script.model.tensors import Weights
    from gossipd.script.processes.ranks import Ranks


class TrainedModel:
    """A script's model. `weights` copies its exchanged tensors to the flat vector and back."""

    def __init__(self, model: Any, ranks: Ranks, *, shared: Any = (), personal: Any = ()) -> None:
        """`shared` and `personal` are the arguments of `gossipd.attach`. Raises Refused if there is
        nothing to train, or if these arguments do not fit the model.
        """
        self.declared = Declarations(model, shared=shared, personal=personal)
        self._model = self.declared.model
        self.ranks = ranks
        self.weights: Weights = weights_of(self._model, ranks, say, self.declared.roles())
        self.declared.check(self.exchanged())
        self.modules = modules_of(self._model)
        # The hello reports the next three. With secure aggregation, the learner refuses weights
        # that would bring this owner's steps into the joint model unmasked.
        self.has_grown_before = False
        self.has_stepped = False
        """Whether the weights are known to be trained on this owner's records."""
        self.are_new_layers_untrained = False
        """Whether the layers that were unfrozen last are known to be untrained on them."""
        self._originals: dict[str, torch.Tensor] = {}
        # False until `before_step` is called, which needs `keep_originals` and a torch optimizer.
        self._has_seen_optimizer = False
        # The parameters that are exchanged already, by name.
        self._known: dict[str, torch.Tensor] = {}
        _, self._known = self._known_and_new()

    def keep_originals(self) -> None:
        """From now on, let every torch optimizer call `before_step`."""
        if self.parameters():
            listen_to_steps(self)

    def before_step(self, optimizer: Any) -> None:
        """Keep the originals of each newly unfrozen layer."""
        self._has_seen_optimizer = True
        _, new = self._known_and_new()
        for name, weight in new.items():
            if name not in self._originals:
                self._originals[name] = weight.detach().clone()

    def after_step(self) -> None:
        self.has_stepped = True
        self.are_new_layers_untrained = False

    def _known_and_new(self) -> tuple[dict[str, torch.Tensor], dict[str, torch.Tensor]]:
        """Return the parameters that are exchanged already, and those that are newly trained."""
        ids = {id(weight) for weight in self._known.values()}
        parameters = self.parameters()
        known = {
            name: weight
            for name, weight in parameters.items()
            if name in self._known or id(weight) in ids
        }
        new = {
            name: weight
            for name, weight in parameters.items()
            if weight.requires_grad and name not in known
        }
        personal = self.declared.personal() if new else {}
        return known, {name: weight for name, weight in new.items() if id(weight) not in personal}

    def has_new_layers(self) -> bool:
        return bool(self._known_and_new()[1])

    def has_grown(self) -> bool:
        """Check whether the script trains more layers than before. If so, reset them to their
        originals, if any were kept, and rebuild `weights`."""
        known, new = self._known_and_new()
        self._known = known | new
        if not new:
            return False
        self.has_grown_before = True
        # If `before_step` sees the steps, a layer without an original has had no step.
        self.are_new_layers_untrained = self._has_seen_optimizer
        for name in new.keys() & self._originals.keys():
            original = self._originals.pop(name)
            if original.shape == new[name].shape:
                new[name].detach().copy_(original)
            else:  # the script has replaced the layer, so it cannot be reset
                self.are_new_layers_untrained = False
        # `weights_of` takes only parameters that require gradients. So parameters that were trained
        # before, and are frozen now, are unfrozen for that call.
        frozen = [weight for weight in self._known.values() if not weight.requires_grad]
        for weight in frozen:
            weight.requires_grad_(True)
        try:
            self.weights = weights_of(self._model, self.ranks, say, self.declared.roles())
        finally:
            for weight in frozen:
                weight.requires_grad_(False)
        return True

    def parameters(self) -> dict[str, torch.Tensor]:
        """Return all current parameters, also frozen ones; none for a dictionary of tensors or
        arrays."""
        if not (modules := modules_of(self._model)):
            return {}
        return {
            f"{number}.{name}": weight
            for number, module in enumerate(modules)
            for name, weight in module.named_parameters()
        }

    def tensors(self) -> list[torch.Tensor]:
        """Return all that an optimizer can have: the `parameters`, or the dictionary's values."""
        return list((self.parameters() or self._model).values())

    def personal_in_model(self) -> list[str]:
        """Name the personal weights and statistics that would otherwise be exchanged."""
        if not (personal := self.declared.personal()):
            return []
        averaged = {id(buffer) for module in self.modules for _, buffer in averaged_buffers(module)}
        return [
            name
            for name, tensor in named_tensors(self._model)
            if id(tensor) in personal
            and (not self.modules or tensor.requires_grad or id(tensor) in averaged)
        ]

    def exchanged(self) -> list[torch.Tensor]:
        """Return the exchanged parameters and buffers; none if they are not torch tensors."""
        return self.weights.tensors() if isinstance(self.weights, Tensors) else []

    def exchanged_parameters(self) -> list[torch.Tensor]:
        """Return `exchanged` without the buffers."""
        return self.exchanged()[: len(self.weights.parameters)]

    def writable(self) -> list[Any]:
        """Return the exchanged parameters as tensors or arrays that can be changed in place. The
        list is empty if any parameter cannot be changed in place.
        """
        if isinstance(self.weights, Tensors):
            values = [tensor.data for tensor in self.exchanged_parameters()]
            is_plain = all(type(value).__name__ == "Tensor" for value in values)  # not sharded
        else:
            values = [self._model[name] for name, _ in self.weights.parameters]
            is_plain = all(type(value).__name__ == "ndarray" for value in values)
        return values if is_plain else []
