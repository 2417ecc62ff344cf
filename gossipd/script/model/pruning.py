"""Knows the masks of `torch.nn.utils.prune`, which splits a weight into `…_orig` and `…_mask`.

A mask is averaged like any buffer, and rounded wherever the mean is used. So a weight is pruned if
at least half of the owners have pruned it.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Any

from gossipd.script.protocol import Refused

MASK = "_mask"
ORIGINAL = "_orig"
LATE_MASK = (
    "{0} was pruned with a mask that is not exchanged, so the owners would end with different"
    " models, and the export would be dense. The run keeps its model of the last exchange. At all"
    ' peers, call torch.nn.utils.prune.identity(layer, "{1}") before attach, or prune after the end'
)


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
