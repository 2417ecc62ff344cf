"""What a model of Hugging Face says of its own meaning: its labels, its vocabulary, and the
settings of its adapters. Shapes do not show these, but models that differ in them must not mix.

What a model does not say is left out, and is no difference (`learner.protocol.tensors`).
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from typing import Any

from gossipd.script.weights import modules_of

# Of PEFT's settings, those that change what the same tensors compute, or explain other shapes.
# Dropout and the way of initializing are each owner's choice, and a path is local.
ADAPTER_SETTINGS = ("peft_type", "r", "lora_alpha", "use_rslora", "use_dora", "alpha")
ADAPTER_PATTERNS = ("rank_pattern", "alpha_pattern")


def meaning_of(model: Any, tokenizer: Any = None) -> dict[str, list[str]]:
    """Words by name. `tokenizer` may also be a processor that has one."""
    modules = [module for whole in modules_of(model) for module in whole.modules()]
    found = {"id2label": _labels(modules), "vocabulary": _vocabulary(tokenizer)}
    return {name: words for name, words in (found | _adapters(modules)).items() if words}


def _labels(modules: list[Any]) -> list[str]:
    """Of the outermost model that names its labels, in their order."""
    for module in modules:
        named = getattr(vars(module).get("config"), "id2label", None)
        if isinstance(named, Mapping):
            labels = [str(named[number]) for number in sorted(named, key=int)]
            if labels != [f"LABEL_{number}" for number in range(len(labels))]:
                return labels
    return []


def _vocabulary(tokenizer: Any) -> list[str]:
    tokenizer = tokenizer if hasattr(tokenizer, "get_vocab") else getattr(tokenizer, "tokenizer", 0)
    try:
        tokens = sorted((number, str(token)) for token, number in tokenizer.get_vocab().items())
    except (AttributeError, NotImplementedError):  # such as a processor of pictures
        return []
    digest = hashlib.sha256(json.dumps(tokens).encode()).hexdigest()[:16]
    return [f"{len(tokens)} tokens with the digest {digest}"]


def _adapters(modules: list[Any]) -> dict[str, list[str]]:
    """A word for each adapter. Several wrappers of one model have the same configurations."""
    configs = {
        id(config): config
        for module in modules
        if isinstance(of_module := getattr(module, "peft_config", None), Mapping)
        for _, config in sorted(of_module.items())
    }.values()
    found = {
        name: [_word(getattr(config, name)) for config in configs if hasattr(config, name)]
        for name in (*ADAPTER_SETTINGS, *ADAPTER_PATTERNS)
    }
    # The layers themselves: "all-linear", a pattern and a list may all mean the same ones.
    targets = {
        name
        for module in modules
        for name, child in module.named_children()
        if hasattr(type(child), "adapter_layer_names") and hasattr(child, "base_layer")
    }
    return found | {"target_modules": sorted(targets)}


def _word(value: Any) -> str:
    if isinstance(value, Mapping):
        return " ".join(f"{key}={_word(value[key])}" for key in sorted(value)) or "empty"
    return f"{value:g}" if isinstance(value, float) else str(getattr(value, "value", value))
