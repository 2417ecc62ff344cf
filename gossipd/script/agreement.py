"""What must be equal at all peers although nobody exchanges it: frozen weights, and what a script
names with `attach(…, agree=…)`. Peers compare it when a script attaches.

Facts are lists of words by name. Long ones are replaced by a digest. Of frozen weights they have
the samples that earlier releases compare; `marks_of` has the hashes of all values.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from gossipd.script import frozen
from gossipd.script.meaning import meaning_of
from gossipd.script.tensors import own_name, plain
from gossipd.script.weights import modules_of

if TYPE_CHECKING:
    import torch

    from gossipd.script.ranks import Ranks

Facts = dict[str, list[str]]
# Of a frozen tensor, earlier releases compare so many values.
COMPARED_VALUES = 4096
MAX_WORDS, MAX_WORD = 2000, 80


def facts_of(
    model: Any, agree: Mapping[str, Any] | None, ranks: Ranks, but: Container[int] = ()
) -> Facts:
    """The facts on a script's model, and those that it states. Raises TypeError for what cannot be
    compared. `but`: the ids of frozen weights that may differ."""
    found = {name: _words(name, value) for name, value in (agree or {}).items()}
    samples = [
        f"{name} {_mark(weight)}"
        for name, weight in _frozen(model, ranks, but)
        if weight.is_floating_point()
    ]
    return found | ({frozen.SAMPLES: _shortened(samples)} if samples else {})


def marks_of(model: Any, ranks: Ranks, but: Iterable[int] = ()) -> list[str]:
    """The marks of all frozen weights of a script's model that are in use, `but` of these ids."""
    unused = _replaced_by_peft(model).union(but)
    return [frozen.mark(name, weight) for name, weight in _frozen(model, ranks, but=unused)]


def told_by(model: Any, tokenizer: Any) -> Facts:
    """The facts that a model and its tokenizer tell of themselves."""
    return {name: _shortened(words) for name, words in meaning_of(model, tokenizer).items()}


def _replaced_by_peft(model: Any) -> set[int]:
    """PEFT trains a copy of a head (`modules_to_save`), and keeps the original, whose weights are
    often random. Weights that another layer shares with it are in use."""
    modules = [module for whole in modules_of(model) for module in whole.modules()]
    originals = {
        id(part): part
        for module in modules
        if len(getattr(module, "_modules", {}).get("modules_to_save", ()))
        and hasattr(module, "original_module")
        for part in module.original_module.modules()
    }
    used = {id(w) for one in modules if id(one) not in originals for w in one.parameters(False)}
    return {id(weight) for part in originals.values() for weight in part.parameters(False)} - used


def _frozen(
    model: Any, ranks: Ranks, but: Container[int] = ()
) -> Iterator[tuple[str, torch.Tensor]]:
    for module in modules_of(model):
        for name, weight in module.named_parameters():
            if not weight.requires_grad and id(weight) not in but:
                yield plain(own_name(module, name)), ranks.whole(weight)


def _mark(weight: torch.Tensor) -> str:
    """Eight digits that are equal for equal values, also if some peers load them as bfloat16."""
    import torch

    if weight.layout != torch.strided:
        weight = weight.to_sparse(layout=torch.sparse_coo).coalesce().values()
    if str(weight.dtype).endswith("_x2"):  # two values in a byte, which torch cannot convert
        weight = weight.view(torch.uint8)
    flat = weight.flatten()
    gap = max(1, len(flat) // COMPARED_VALUES)
    # Always a copy: of bfloat16 values, `to` alone would return the slice with its gaps.
    some = torch.empty(len(flat[::gap]), dtype=torch.bfloat16, device="cpu").copy_(flat[::gap])
    return hashlib.sha256(bytes(some.view(torch.uint8).tolist())).hexdigest()[:8]


def _words(name: str, value: Any) -> list[str]:
    if isinstance(value, str | int | float) or value is None:
        return [str(value)]
    try:
        if isinstance(value, Mapping):
            parts: Iterable[str] = (f"{key}: {_text(value[key])}" for key in sorted(value, key=str))
        elif isinstance(value, set | frozenset):
            parts = sorted(map(_text, value))
        else:
            parts = map(_text, value)
        return _shortened(list(parts)) or ["nothing"]
    except TypeError:
        raise TypeError(
            f"agree[{name!r}] must be a text, a number, or a list or dictionary of them, not"
            f" {type(value).__name__}; of a tokenizer, compare its get_vocab()"
        ) from None


def _text(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, sort_keys=True)


def _shortened(words: list[str]) -> list[str]:
    """The words, or how many they are and their digest."""
    if len(words) <= MAX_WORDS and all(len(word) <= MAX_WORD for word in words):
        return words
    digest = hashlib.sha256(json.dumps(words).encode()).hexdigest()[:16]
    return [f"{len(words)} words with the digest {digest}"]
