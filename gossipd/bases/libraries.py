"""Finds and imports the libraries that run a base: timm and transformers."""

from __future__ import annotations

import functools
import importlib
import importlib.util
import sys
import warnings
from types import ModuleType
from typing import Any

from gossipd.bases.pin import Base, BaseError
from gossipd.installing import install_command

# Torchvision's compiled operators that must be declared for its import to succeed.
_SCHEMAS = (
    "nms(Tensor dets, Tensor scores, float iou_threshold) -> Tensor",
    "qnms(Tensor dets, Tensor scores, float iou_threshold) -> Tensor",
)


def is_installed(library: str) -> bool:
    """Check whether a library is installed, without importing it."""
    importlib.invalidate_caches()  # the owner may have installed it while the daemon ran
    return importlib.util.find_spec(library) is not None


def how_to_install() -> str:
    """Return the command that installs the libraries of all bases."""
    return install_command("pretrained")


def lacking(base: Base) -> str:
    """Say what must be installed before this base can run here, or return ''."""
    if is_installed(base.library):
        return ""
    command = how_to_install()
    return f"the base {base.name} needs {base.library}, which is not installed: {command}"


def imported(library: str) -> Any:
    """Import timm or transformers. Raises BaseError."""
    if not is_installed(library):
        raise BaseError(f"this base needs {library}, which is not installed: {how_to_install()}")
    try:
        torchvision()  # timm and transformers both import torchvision
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # they warn about their own use of torch
            return importlib.import_module(library)
    except ImportError as error:
        raise BaseError(
            f"{library} cannot be imported ({error}); run {how_to_install()}"
        ) from error


def torchvision() -> ModuleType:
    """Import torchvision, even if its compiled operators do not fit the installed torch. The models
    do not need these operators. Raises ImportError.
    """
    try:
        return _import_torchvision()
    except RuntimeError as error:
        if "torchvision::nms does not exist" not in str(error):
            raise
    # Forget the half-imported modules, declare the missing operators, and import again.
    for name in [name for name in sys.modules if name.split(".")[0] == "torchvision"]:
        del sys.modules[name]
    _declared_schemas()
    return _import_torchvision()


def _import_torchvision() -> ModuleType:
    with warnings.catch_warnings():
        # torchvision warns about missing image codecs, which are not needed: PIL reads the images.
        warnings.simplefilter("ignore")
        importlib.import_module("torchvision.datasets")
        importlib.import_module("torchvision.models")
        return importlib.import_module("torchvision")


@functools.cache  # a torch Library removes its declarations when it is garbage-collected
def _declared_schemas() -> object:
    import torch

    library = torch.library.Library("torchvision", "DEF")  # type: ignore[no-untyped-call]
    for schema in _SCHEMAS:
        library.define(schema)  # type: ignore[no-untyped-call]
    return library
