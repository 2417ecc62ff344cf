"""Loads the body of a base, and checks that all its weights were loaded."""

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

# All feature vectors are scaled to this Euclidean norm. So one learning rate suits the heads of all
# bases, and no statistics of any peer's records are needed to scale the features.
LENGTH = 5.0
# Options for `from_pretrained`: download nothing, and run no code from the model's folder.
LOCAL = {"local_files_only": True, "trust_remote_code": False}
# transformers can download kernels, which are native code, from the Hugging Face Hub. A job has
# no hashes of them, so they are forbidden. timm uses no such kernels.
KERNELS_VARIABLE = "USE_HUB_KERNELS"
# The modules whose function `get_kernel` downloads kernels.
FETCH_KERNELS = ("transformers.integrations.hub_kernels", "kernels")


class Body(nn.Module):
    """Maps prepared inputs to features [n, width]. `network` is the module from timm or
    transformers.
    """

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
    """Load a network without its head. `maker` is a class of transformers, such as AutoModel.
    Raises BaseError if the weights do not fit the network.
    """
    # transformers has renamed this argument.
    dtype_argument = "torch_dtype" if imported("transformers").__version__ < "4.56" else "dtype"
    with _without_kernels():
        network, report = maker.from_pretrained(
            folder,
            config=config,
            use_safetensors=True,
            output_loading_info=True,
            ignore_mismatched_sizes=True,  # they are refused below, by name
            **{dtype_argument: torch.float32},
            **LOCAL,
        )
    mismatched = [key if isinstance(key, str) else key[0] for key in report["mismatched_keys"]]
    unloaded = [*report["missing_keys"], *mismatched]
    # Drop BERT's and ViT's pooler: it is a head for pretraining, and many checkpoints lack it.
    pooler = getattr(network, "pooler", None)
    if isinstance(getattr(pooler, "dense", pooler), nn.Linear):
        network.pooler = None
        unloaded = [name for name in unloaded if "pooler" not in name.split(".")]
    refuse_unloaded(unloaded)
    refuse_spare([name for name in report["unexpected_keys"] if _is_further_layer(network, name)])
    return network


@contextmanager
def _without_kernels() -> Iterator[None]:
    """Keep a network that is loaded in this block from ever downloading kernels, also later on a
    GPU.

    The environment variable alone is not enough: YOSO, MRA and the substitute for flash attention
    ignore it. All changes are undone after the block, because `gossipd.load` runs in other people's
    programs.
    """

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
    """Check whether the unused tensor `name` belongs to a layer beyond the network's last layer.
    That shows a wrong config.json, whereas unused tensors of a head are expected.
    """
    # For example, "bert.encoder.layer.12.output" has the parent "encoder.layer" and the index 12.
    match = re.match(r"(.*?)\.(\d+)\.", name.removeprefix(f"{network.base_model_prefix}."))
    if match is None:
        return False
    parent, index = match.groups()
    layers = dict(network.named_modules()).get(parent)
    return isinstance(layers, nn.ModuleList) and int(index) >= len(layers)


def refuse_spare(names: Collection[str]) -> None:
    """Raise BaseError if there are any `names` of saved tensors that the network does not use."""
    if names:
        raise BaseError(
            f"its weights do not fit its config.json: the network has no place for {len(names)} of"
            f" them, such as {min(names)!r:.100}; save the whole model again"
        )


def refuse_unloaded(names: Collection[str]) -> None:
    """Raise BaseError if there are any `names` of the network's tensors that were not loaded."""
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
