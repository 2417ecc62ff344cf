"""Load the body of a base, and check that all its weights were loaded.

A *base* is a pretrained encoder. Its *body* is its network without the head: it maps inputs to
feature vectors, which all have the same length.
"""

from __future__ import annotations

import importlib
import os
import re
import warnings
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NoReturn

import torch
from torch import Tensor, nn

from gossipd.bases.libraries import imported
from gossipd.bases.pin import BaseError
from gossipd.printable import printable

# All features have this Euclidean length. So one learning rate suits the heads of all bases, and no
# statistics of any owner's records are needed to scale them.
LENGTH = 5.0
LOCAL = {"local_files_only": True, "trust_remote_code": False}
# Kernels are native code on the hub, which no job pins. Only transformers has them; timm has none.
KERNELS_VARIABLE = "USE_HUB_KERNELS"
FETCH_KERNELS = ("transformers.integrations.hub_kernels", "kernels")  # by their `get_kernel`


class Body(nn.Module):
    """From prepared inputs to features [n, width]. `network` is the library's own module."""

    def __init__(self, network: nn.Module) -> None:
        super().__init__()
        self.network = network

    def pooled(self, x: Tensor) -> Tensor:
        """The features as the base's library gives them."""
        features: Tensor = self.network(x)
        return features

    def forward(self, x: Tensor) -> Tensor:
        return LENGTH * nn.functional.normalize(self.pooled(x).float(), dim=1)


def network_in(folder: Path, maker: Any, config: Any) -> Any:
    """Load a network of transformers with all its weights, without a head. Raises BaseError."""
    precision = "torch_dtype" if imported("transformers").__version__ < "4.56" else "dtype"
    with _without_kernels():
        network, report = maker.from_pretrained(
            folder,
            config=config,
            use_safetensors=True,
            output_loading_info=True,
            ignore_mismatched_sizes=True,  # they are refused below, by name
            **{precision: torch.float32},
            **LOCAL,
        )
    mismatched = [key if isinstance(key, str) else key[0] for key in report["mismatched_keys"]]
    unloaded = [*report["missing_keys"], *mismatched]
    # BERT's and ViT's pooler is the head of a task in pretraining, and many checkpoints lack it.
    pooler = getattr(network, "pooler", None)
    if isinstance(getattr(pooler, "dense", pooler), nn.Linear):
        network.pooler = None
        unloaded = [name for name in unloaded if "pooler" not in name.split(".")]
    refuse_unloaded(unloaded)
    refuse_spare([name for name in report["unexpected_keys"] if _is_further_layer(network, name)])
    return network


@contextmanager
def _without_kernels() -> Iterator[None]:
    """A network that is loaded in this block never asks the hub for kernels, also not later on a
    GPU. The variable alone is not enough: YOSO, MRA and the substitute for flash attention ignore
    it. Afterwards all is as before, because `gossipd.load` runs in other people's programs."""

    def refuse(*_: object, **__: object) -> NoReturn:
        raise FileNotFoundError("gossipd loads no kernels from the hub")

    with ExitStack() as stack:
        for name in FETCH_KERNELS:
            with suppress(ImportError, KeyError):  # older versions lack them
                names = vars(importlib.import_module(name))
                stack.callback(names.update, get_kernel=names["get_kernel"])
                names["get_kernel"] = refuse
        if KERNELS_VARIABLE in os.environ:
            stack.callback(os.environ.update, {KERNELS_VARIABLE: os.environ[KERNELS_VARIABLE]})
        else:
            stack.callback(os.environ.pop, KERNELS_VARIABLE, None)
        os.environ[KERNELS_VARIABLE] = "NO"
        yield


def _is_further_layer(network: Any, name: str) -> bool:
    """Whether a tensor is of a layer beyond the network's last one, unlike those of a head."""
    match = re.match(r"(.*?)\.(\d+)\.", name.removeprefix(f"{network.base_model_prefix}."))
    if match is None:
        return False
    parent, index = match.groups()
    layers = dict(network.named_modules()).get(parent)
    return isinstance(layers, nn.ModuleList) and int(index) >= len(layers)


def refuse_spare(names: Collection[str]) -> None:
    """Raises BaseError if there are tensors of the body that the network would not use."""
    if names:
        raise BaseError(
            f"its weights do not fit its config.json: the network has no place for {len(names)} of"
            f" them, such as {min(names)!r:.100}; save the whole model again"
        )


def refuse_unloaded(names: Collection[str]) -> None:
    """Raises BaseError if there are tensors that would stay random."""
    if names:
        raise BaseError(
            f"its weights do not fit its config.json: {len(names)} of the network's tensors would"
            f" stay random, such as {printable(min(names))}; save the whole model again"
        )


@contextmanager
def quietly(library: str) -> Iterator[None]:
    """Hide the library's progress bars, and its report of a dropped head, which looks like a
    fault."""
    module = imported(library)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        if library != "transformers":
            yield
            return
        logging = module.utils.logging
        level = logging.get_verbosity()
        has_bars = logging.is_progress_bar_enabled()
        logging.set_verbosity_error()
        logging.disable_progress_bar()
        try:
            yield
        finally:
            logging.set_verbosity(level)
            if has_bars:
                logging.enable_progress_bar()
