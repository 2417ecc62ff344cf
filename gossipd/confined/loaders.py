"""Keeps the data loaders of an offered script from what its sandbox would refuse."""

from __future__ import annotations

import functools
import inspect
from types import ModuleType
from typing import Any

from gossipd.script.terminal import say
from gossipd.trial.after_import import after_import

# The arguments of a DataLoader that loads in the script's own process.
WITHOUT_WORKERS = {
    "num_workers": 0,
    "timeout": 0,
    "multiprocessing_context": None,
    "prefetch_factor": None,
    "persistent_workers": False,
}
NO_WORKERS = (
    "a DataLoader gets no workers here, because the sandbox has no shared memory for them. If that"
    ' is too slow and you trust the script, set learner.code = "ask-unconfined"'
)


def adapt() -> None:
    """Adapt PyTorch's loader once the script imports it."""
    after_import("torch.utils.data", _load_without_workers)


def _load_without_workers(module: ModuleType) -> None:
    """Make each DataLoader of `torch.utils.data` load in this process. A worker would fail in the
    sandbox, and the script is not its owner's to edit."""
    initialize = module.DataLoader.__init__
    signature = inspect.signature(initialize)
    say_once = functools.cache(say)

    @functools.wraps(initialize)
    def without_workers(*positional: Any, **named: Any) -> None:
        bound = signature.bind(*positional, **named)
        if bound.arguments.get("num_workers"):
            say_once(NO_WORKERS)
            bound.arguments.update(WITHOUT_WORKERS)
        initialize(*bound.args, **bound.kwargs)

    module.DataLoader.__init__ = without_workers
