"""Reads a Hugging Face model's labels, vocabulary and adapter settings as properties.

The tensors' shapes do not show these, but models that differ in them must not be averaged. A
property that a model lacks is left out, and does not count as a difference between peers
(`learner.protocol.tensors`).
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from typing import Any

from gossipd.script.model.weights import modules_of

# The settings of PEFT that change what the same tensors compute, or explain other shapes.
# Dropout and the way of initializing are each owner's choice, and a path is local.
ADAPTER_SETTINGS = ("peft_type", "r", "lora_alpha", "use_rslora", "use_dora", "alpha")
ADAPTER_PATTERNS = ("rank_pattern", "alpha_pattern")


def meaning_of(model: Any, tokenizer: Any = None) -> dict[str, list[str]]:
    """Return the model's properties as lists of strings, by name. `tokenizer` may also be a
    processor that contains a tokenizer.
    """
    modules = [module for root in modules_of(model) for module in root.modules()]
    properties = {"id2label": _labels(modules), "vocabulary": _vocabulary(tokenizer)}
    return {name: strings for name, strings in (properties | _adapters(modules)).items() if strings}


def _labels(modules: list[Any]) -> list[str]:
    """Return the class labels in their order, from the outermost model whose labels are not the
    defaults LABEL_0, LABEL_1 and so on.
    """
    for module in modules:
        id2label = getattr(vars(module).get("config"), "id2label", None)
        if isinstance(id2label, Mapping):
            labels = [str(id2label[number]) for number in sorted(id2label, key=int)]
            if labels != [f"LABEL_{number}" for number in range(len(labels))]:
                return labels
    return []


def _vocabulary(tokenizer: Any) -> list[str]:
    if not hasattr(tokenizer, "get_vocab"):
        tokenizer = getattr(tokenizer, "tokenizer", None)
    try:
        tokens = sorted((number, str(token)) for token, number in tokenizer.get_vocab().items())
    except (AttributeError, NotImplementedError):  # such as a processor of pictures
        return []
    digest = hashlib.sha256(json.dumps(tokens).encode()).hexdigest()[:16]
    return [f"{len(tokens)} tokens with the digest {digest}"]


def _adapters(modules: list[Any]) -> dict[str, list[str]]:
    """Return each setting with one value for each adapter. Wrappers of one model share their
    configurations, which count once."""
    configs = {
        id(config): config
        for module in modules
        if isinstance(peft_config := getattr(module, "peft_config", None), Mapping)
        for _, config in sorted(peft_config.items())
    }.values()
    settings = {
        name: [_to_string(getattr(config, name)) for config in configs if hasattr(config, name)]
        for name in (*ADAPTER_SETTINGS, *ADAPTER_PATTERNS)
    }
    # Compare the names of the adapted layers, not the setting: "all-linear", a pattern and a list
    # may all select the same layers.
    targets = {
        name
        for module in modules
        for name, child in module.named_children()
        if hasattr(type(child), "adapter_layer_names") and hasattr(child, "base_layer")
    }
    return settings | {"target_modules": sorted(targets)}


def _to_string(value: Any) -> str:
    if isinstance(value, Mapping):
        return " ".join(f"{key}={_to_string(value[key])}" for key in sorted(value)) or "empty"
    return f"{value:g}" if isinstance(value, float) else str(getattr(value, "value", value))
