"""Lets Lightning's `ModelPruning` give all owners one pruned model."""

from __future__ import annotations

from typing import Any

from torch.nn.utils import prune

from gossipd.peer import Peer
from gossipd.script.model.pruning import MASK
from gossipd.script.terminal import say

RETURNED = (
    "the module has the joint model with its masks. What ModelPruning has pruned or reset after the"
    " run's last step is undone, because the owners' models would differ"
)


def pruning_callbacks(trainer: Any) -> list[Any]:
    return [callback for callback in trainer.callbacks if hasattr(callback, "apply_pruning")]


def add_masks(callbacks: list[Any]) -> None:
    """Give each weight that will be pruned its mask now, so that the masks are exchanged."""
    for callback in callbacks:
        for layer, name in callback._parameters_to_prune:  # noqa: SLF001
            if not hasattr(layer, name + MASK):
                prune.identity(layer, name)  # type: ignore[no-untyped-call]


def return_pruned(peer: Peer, module: Any, callbacks: list[Any]) -> None:
    """Load the final weights and masks again. The callbacks may have removed the masks by now."""
    is_permanent = not prune.is_pruned(module)
    # This changes the weights of a pruned model, so that the peer sees the need to restore it.
    callbacks[0].make_pruning_permanent(module)
    add_masks(callbacks)
    if peer.restore_final_model():
        say(RETURNED)
    if is_permanent:
        callbacks[0].make_pruning_permanent(module)
