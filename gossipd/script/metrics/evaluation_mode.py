"""Runs a script's `evaluate` in evaluation mode, and leaves the training as it was.

Rules kept here:
- modes are restored by calling `train`, because modules override it: loralib merges its adapters
  there, and torchvision's feature extractors swap their graph;
- autocast keeps its 16-bit copies of the weights until its outermost block ends. They are dropped
  before the evaluation, because they may be of earlier weights, and after it, because they have no
  gradients.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from gossipd.script.hooks.compiler import keeping_graph_outputs
from gossipd.script.model.weights import modules_of
from gossipd.script.optimization.batch_norm import is_asked_to_train
from gossipd.script.optimization.optimizer_state import ExactCopy

T = TypeVar("T")


def in_evaluation_mode(model: Any, evaluate: Callable[[], T]) -> Callable[[], T]:
    """Wrap `evaluate` so that it runs without gradients, with all modules in evaluation mode."""
    if not (models := modules_of(model)):
        return evaluate

    def evaluate_modules() -> T:
        import torch

        with _modes_kept(models), _own_autocast_cache(), keeping_graph_outputs(), torch.no_grad():
            for module in models:
                module.eval()
            metrics = evaluate()
        for module in _with_children(models):
            # After a forward pass, FSDP2 may keep the gathered weights and use them again.
            if hasattr(module, "reshard"):
                module.reshard()
        return metrics

    return evaluate_modules


@contextlib.contextmanager
def _modes_kept(models: list[Any]) -> Iterator[None]:
    """After the block, restore the training or evaluation mode of each single module."""
    modules = _with_children(models)
    modes = [is_asked_to_train(module) for module in modules]
    # Adding an adapter to its frozen weight and subtracting it again leaves rounding errors. Peers
    # compare frozen weights bit for bit, so they would refuse this script when it attaches again.
    frozen = [weight for module in modules for weight in _weights_to_merge_into(module)]
    copies = ExactCopy.of_all(frozen)
    try:
        yield
    finally:
        # Parents come first, so a child corrects the mode that its parent has passed on.
        for module, is_training in zip(modules, modes, strict=True):
            if is_asked_to_train(module) != is_training:
                module.train(is_training)
            if is_asked_to_train(module) != is_training:  # a frozen part's `train` may do nothing
                module.training = is_training
        for weight, copy in zip(frozen, copies, strict=True):
            copy.write_to(weight.data)


def _weights_to_merge_into(layer: Any) -> list[Any]:
    """List the frozen weights of a layer that also has trained ones, and its own method `train`."""
    import torch

    weights = list(layer.parameters(recurse=False))
    has_own_train = type(layer).train is not torch.nn.Module.train
    if not has_own_train or not any(weight.requires_grad for weight in weights):
        return []
    return [weight for weight in weights if not weight.requires_grad]


@contextlib.contextmanager
def _own_autocast_cache() -> Iterator[None]:
    import torch

    torch.clear_autocast_cache()
    try:
        yield
    finally:
        torch.clear_autocast_cache()


def _with_children(models: list[Any]) -> list[Any]:
    return [module for model in models for module in model.modules()]
