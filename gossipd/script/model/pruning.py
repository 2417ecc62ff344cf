"""Knows the masks of `torch.nn.utils.prune`, which splits a weight into `…_orig` and `…_mask`.

A mask is averaged like any buffer, and rounded wherever the mean is used. So a weight is pruned if
its owners have at least half of the weight in that mean.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import TYPE_CHECKING, Any

from gossipd.script.protocol import Refused

if TYPE_CHECKING:
    from torch import Tensor

MASK = "_mask"
ORIGINAL = "_orig"
LATE_MASK = (
    "{0} was pruned with a mask that is not exchanged, so the owners would end with different"
    " models, and the export would be dense. The run keeps its model of the last exchange. At all"
    ' peers, call torch.nn.utils.prune.identity(layer, "{1}") before attach, or prune after the end'
)

OUTVOTED = (
    "much of what some owners have pruned in {} is back, because the others have not pruned it. Let"
    " all owners prune at the same peer.steps_done, and not by their own epochs"
)


def is_outvoted(mean: Tensor) -> bool:
    """Whether rounding a mean of masks leaves less than three quarters of the owners' zeros."""
    zeros = (1 - mean.float()).sum()
    return bool((mean <= 0.5).sum() + 1 < 0.75 * zeros)


def mask_names(buffers: Iterable[str], parameters: Container[str]) -> list[str]:
    """Select the names of the buffers that mask one of the parameters."""
    masks = (name for name in buffers if name.endswith(MASK))
    return [name for name in masks if name.removesuffix(MASK) + ORIGINAL in parameters]


def refuse_late_masks(
    modules: Iterable[Any], exchanged: Container[int], personal: Container[int]
) -> None:
    """Raise Refused if an exchanged weight has a mask that is neither exchanged nor personal. The
    arguments have the ids of such tensors."""
    for module in modules:
        buffers = dict(module.named_buffers())
        shared = {name for name, weight in module.named_parameters() if id(weight) in exchanged}
        for name in mask_names(buffers, shared):
            if id(buffers[name]) not in exchanged and id(buffers[name]) not in personal:
                weight = name.removesuffix(MASK)
                raise Refused(LATE_MASK.format(weight, weight.rpartition(".")[2]))
