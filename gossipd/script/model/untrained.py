"""Hashes the tensors of a script that are no parameters, and explains how two owners' differ.

These are buffers of any kind, and the plain attributes of layers. Floating-point buffers of the
state_dict are exchanged, so they start from the leader's values. All others stay as each script has
made them. Either can spoil a run, so every difference at the start is named, unless the script has
declared the tensor `shared` or `personal`.

BatchNorm's statistics are left out, because training replaces them. Frozen parameters are left out
too: a difference in them is refused (`gossipd.script.model.frozen`).

With several models, a tensor is named "model:name" here. Its exchanged name is "model.name", and
a declaration has only "name".

Only `untrained_hashes` needs torch. The laboratory compares its results as they are, and daemons
compare them blinded.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections.abc import Container, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from gossipd.script.model.declarations import metric_ids, named_tensors
from gossipd.script.model.frozen import DIGITS, MAX_NAME_LENGTH, TensorHash, hash_tensor
from gossipd.script.model.names import MAX_LISTED, short_list
from gossipd.script.model.selection import is_ordinary

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.script.model.unfreezing import TrainedModel

STATISTICS = ("running_mean", "running_var", "num_batches_tracked")
MAX_HASHES = 120  # so that they fit into a notice. Overflow rule: further tensors share one hash
FURTHER = "further buffers"  # the name of that hash
REPLACED = (
    "{names} {where} at the start. The values of {donor} replace the others', and are averaged from"
    " then on. To keep each owner's own, as for a loss's class weights, attach with"
    " personal={patterns} at all owners. If the replacement is right, write shared={patterns}"
)
KEPT = (
    "{names} {where} at the start, and will stay different, so the owners may average the weights"
    " of different models. To give all the values of {donor}, attach with shared={patterns} at all"
    " owners. If the difference is right, write personal={patterns}"
)


def untrained_hashes(trained: TrainedModel) -> tuple[str, ...]:
    """Return the `TensorHash.text` of each undeclared tensor that is no parameter."""
    hashes = [hash_tensor(name[-MAX_NAME_LENGTH:], tensor) for name, tensor in _untrained(trained)]
    if len(hashes) <= MAX_HASHES:
        return tuple(hashes)
    rounded = " ".join(TensorHash.parse(text).bf16 for text in hashes[MAX_HASHES:])
    digest = hashlib.sha256(rounded.encode()).hexdigest()[:DIGITS]
    return (*hashes[:MAX_HASHES], TensorHash(FURTHER, "mixed", digest, digest, 0.0, 0.0).text)


def _untrained(trained: TrainedModel) -> Iterator[tuple[str, Tensor]]:
    if not trained.modules:  # all tensors of a dictionary are trained
        return
    skipped = {*map(id, trained.parameters().values()), *trained.declared.personal()}
    skipped |= trained.declared.shared().keys() & set(map(id, trained.exchanged()))
    for prefix, module in _with_prefixes(trained.declared.model):
        skipped |= metric_ids(module)
        for name, tensor in named_tensors(module):
            # A shard of a DTensor differs between scripts that have other numbers of processes.
            is_whole = is_ordinary(tensor) and not (tensor.is_meta or hasattr(tensor, "to_local"))
            if is_whole and id(tensor) not in skipped and not name.endswith(STATISTICS):
                skipped.add(id(tensor))
                yield prefix + name, tensor


def _with_prefixes(model: Any) -> list[tuple[str, Any]]:
    if isinstance(model, Mapping):
        return [(f"{key}:", module) for key, module in model.items()]
    if isinstance(model, list | tuple):
        return [(f"{number}:", module) for number, module in enumerate(model)]
    return [("", model)]


def is_exchanged(name: str, buffers: Container[str]) -> bool:
    """Whether the tensor with this name in its hash is one of the exchanged `buffers`."""
    return name.replace(":", ".") in buffers


def differing(here: Sequence[str], there: Sequence[str]) -> list[str]:
    """Name the tensors that both lists of hashes have, with other values beyond rounding."""
    own = _by_name(here)
    other = _by_name(there)
    return [name for name in own if name in other and not own[name].is_near(other[name])]


def _by_name(hashes: Sequence[str]) -> dict[str, TensorHash]:
    parsed = {}
    for text in hashes:
        with contextlib.suppress(ValueError):  # another peer can send any text
            tensor = TensorHash.parse(text)
            parsed[tensor.name] = tensor
    return parsed


def explain(names: Sequence[str], exchanged: Container[str], where: str, donor: str) -> list[str]:
    """Say what happens to the tensors that differ, and what to do. `exchanged` names the buffers
    that peers exchange. `where` completes "the tensor differs", and `donor` has the first model."""
    replaced = [name for name in names if is_exchanged(name, exchanged)]
    kept = [name for name in names if name not in replaced]
    return [
        text.format(
            names=f"{short_list(group)} {'differs' if len(group) == 1 else 'differ'}",
            where=where,
            donor=donor,
            patterns=json.dumps(_patterns(group)),
        )
        for text, group in ((REPLACED, replaced), (KEPT, kept))
        if group
    ]


def _patterns(names: Sequence[str]) -> list[str]:
    """Return the names of a few tensors, and patterns with the endings of many."""
    patterns = []
    for name in names:
        declared = name.rpartition(":")[2]
        layer, _, ending = declared.rpartition(".")
        # A pattern for a loss's "weight" would also match the weights of all layers.
        is_abridged = len(names) > MAX_LISTED and layer and ending not in ("weight", "bias")
        if name != FURTHER:
            patterns.append(f"*.{ending}" if is_abridged else declared)
    return list(dict.fromkeys(patterns))
