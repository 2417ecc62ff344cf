"""Collects a script's properties: the values of `attach(…, agree=…)`, and its frozen weights.

The daemon compares them with those of other peers. Frozen weights are described twice.
`frozen_hashes_of` hashes all their values. `properties_of` hashes only a sample of the values,
because earlier releases compare that sample.

A *small* frozen parameter may be computed from an owner's records, as class weights are, and its
hash would give it away. So it is in no sample, and the daemon compares it blinded. The weight and
the bias of an ordinary layer do not count, because they are drawn or trained.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from gossipd.script.model import frozen
from gossipd.script.model.meaning import meaning_of
from gossipd.script.model.names import compared_name, unwrapped_name
from gossipd.script.model.weights import modules_of
from gossipd.script.subclasses import comparable

if TYPE_CHECKING:
    import torch

    from gossipd.script.processes.ranks import Ranks

COMPARED_VALUES = 4096  # about this many values of a frozen tensor are in its sample
# A frozen parameter with more values cannot be guessed, even if each has only a few possibilities.
MAX_SMALL_VALUES = 32
# A property with more or longer strings is sent as a digest.
MAX_STRINGS = 2000
MAX_STRING_LENGTH = 80


def properties_of(
    model: Any, agree: Mapping[str, Any] | None, ranks: Ranks, excluded: Iterable[int] = ()
) -> dict[str, list[str]]:
    """Return the properties for the values in `agree` and for the sample of the frozen weights.

    `excluded` has the `id()` of each frozen weight that may differ between peers. Raises TypeError
    if a value in `agree` cannot be compared.
    """
    properties = {name: _to_strings(name, value) for name, value in (agree or {}).items()}
    samples = [
        f"{name} {_sample_hash(weight)}"
        for name, weight in _frozen_weights(model, ranks, {*excluded, *_small_parameters(model)})
        if weight.is_floating_point()
    ]
    if samples:
        properties[frozen.SAMPLES_PROPERTY] = _shortened(samples)
    return properties


def frozen_hashes_of(model: Any, ranks: Ranks, excluded: Iterable[int] = ()) -> list[str]:
    """Hash each frozen weight that the model uses, except those with the ids in `excluded`."""
    unused = _replaced_by_peft(model).union(excluded)
    return [
        frozen.hash_tensor(name, weight)
        for name, weight in _frozen_weights(model, ranks, excluded=unused)
    ]


def small_frozen_hashes_of(model: Any, ranks: Ranks, excluded: Iterable[int] = ()) -> list[str]:
    """Return those results of `frozen_hashes_of` that are of small parameters."""
    every = {id(weight) for module in modules_of(model) for weight in module.parameters()}
    return frozen_hashes_of(model, ranks, {*excluded, *(every - _small_parameters(model))})


def _small_parameters(model: Any) -> set[int]:
    """Return the ids of the small frozen parameters."""
    return {
        id(weight)
        for module in modules_of(model)
        for layer in module.modules()
        for name, weight in layer.named_parameters(recurse=False)
        if not weight.requires_grad
        and weight.numel() <= MAX_SMALL_VALUES
        and not _is_layer_weight(layer, name)
    }


def _is_layer_weight(layer: torch.nn.Module, name: str) -> bool:
    """Whether a parameter is the weight or bias of an ordinary frozen layer. A loss's class weights
    may be called `weight` too. A small table of embeddings may hold such weights, and the only
    frozen part of a layer, its bias, the classes' frequencies.
    """
    weight = getattr(layer, "weight", None)
    is_table = "Embedding" in type(layer).__name__
    if name not in ("weight", "bias") or is_table or getattr(weight, "requires_grad", False):
        return False
    has_matrix = getattr(weight, "ndim", 0) >= 2
    return has_matrix or hasattr(layer, "reset_parameters") or "Norm" in type(layer).__name__


def optional_properties_of(
    model: Any, tokenizer: Any, personal: Iterable[torch.Tensor] = ()
) -> dict[str, list[str]]:
    """Return the labels, vocabulary and adapter settings of a Hugging Face model as properties.
    They are optional: only peers that both have one compare it.

    The labels are left out if the head is among the `personal` tensors, because each owner may then
    have classes of its own.
    """
    meaning = meaning_of(model, tokenizer)
    labels = meaning.get("id2label")
    if labels and any(_is_head(tensor, len(labels)) for tensor in personal):
        del meaning["id2label"]
    return {name: _shortened(strings) for name, strings in meaning.items()}


def _is_head(weight: torch.Tensor, classes: int) -> bool:
    """Whether a weight has a row for each class. A detector has one more, for "no object"."""
    return weight.ndim >= 2 and weight.shape[0] in (classes, classes + 1)


def _replaced_by_peft(model: Any) -> set[int]:
    """Return the ids of weights that PEFT no longer uses. It trains a copy of a head
    (`modules_to_save`) and keeps the original, whose weights are often random. A weight that is
    tied to another layer is still in use."""
    modules = [module for root in modules_of(model) for module in root.modules()]
    originals = {
        id(layer): layer
        for module in modules
        if len(getattr(module, "_modules", {}).get("modules_to_save", ()))
        and hasattr(module, "original_module")
        for layer in module.original_module.modules()
    }
    used = {
        id(weight)
        for module in modules
        if id(module) not in originals
        for weight in module.parameters(recurse=False)
    }
    return {
        id(weight) for layer in originals.values() for weight in layer.parameters(recurse=False)
    } - used


def _frozen_weights(
    model: Any, ranks: Ranks, excluded: Container[int] = ()
) -> Iterator[tuple[str, torch.Tensor]]:
    """Yield each frozen weight in a form that peers can compare: as a plain tensor, gathered if it
    is sharded, and named without the prefixes of wrappers, such as DDP's "module."."""
    for module in modules_of(model):
        for name, weight in module.named_parameters():
            if not weight.requires_grad and id(weight) not in excluded:
                values = comparable(ranks.gathered(weight))
                yield compared_name(unwrapped_name(module, name)), values


def _sample_hash(weight: torch.Tensor) -> str:
    """Hash a sample of the values as bfloat16, so that peers may load them in either precision."""
    import torch

    if weight.layout != torch.strided:  # sparse
        weight = weight.to_sparse(layout=torch.sparse_coo).coalesce().values()
    if str(weight.dtype).endswith("_x2"):  # two values in a byte, which torch cannot convert
        weight = weight.view(torch.uint8)
    flat = weight.flatten()
    stride = max(1, len(flat) // COMPARED_VALUES)
    # Copy into a new tensor, because the view as bytes needs contiguous memory. If the values are
    # bfloat16 already, `to` would make no copy, and would return the strided slice.
    sample = torch.empty(len(flat[::stride]), dtype=torch.bfloat16, device="cpu").copy_(
        flat[::stride]
    )
    return hashlib.sha256(bytes(sample.view(torch.uint8).tolist())).hexdigest()[:8]


def _to_strings(name: str, value: Any) -> list[str]:
    """Convert the value of `agree[name]` to a property's list of strings. Raises TypeError.

    Dictionaries and sets are sorted, so that their order does not matter.
    """
    if isinstance(value, str | int | float) or value is None:
        return [str(value)]
    try:
        if isinstance(value, Mapping):
            parts: Iterable[str] = (
                f"{key}: {_to_string(value[key])}" for key in sorted(value, key=str)
            )
        elif isinstance(value, set | frozenset):
            parts = sorted(map(_to_string, value))
        else:
            parts = map(_to_string, value)
        return _shortened(list(parts)) or ["nothing"]
    except TypeError:
        raise TypeError(
            f"agree[{name!r}] must be a text, a number, or a list or dictionary of them, not"
            f" {type(value).__name__}; of a tokenizer, compare its get_vocab()"
        ) from None


def _to_string(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, sort_keys=True)


def _shortened(strings: list[str]) -> list[str]:
    if len(strings) <= MAX_STRINGS and all(len(string) <= MAX_STRING_LENGTH for string in strings):
        return strings
    digest = hashlib.sha256(json.dumps(strings).encode()).hexdigest()[:16]
    return [f"{len(strings)} words with the digest {digest}"]
