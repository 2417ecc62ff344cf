"""Notices when code uses a model's weights that it may have changed, without calling the model.

An `evaluate` may call a model's `forward`, its layers, or torch's functions with its weights. Only
a mode of torch sees all of these. It slows each function down, and needs eager code. This module
needs torch, so import it only for a script that has it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import torch
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_leaves

ALIASING = ("__get__", "detach")  # `__get__` stands for properties such as `.data` and `.T`
WRITING = ("__set__", "__setitem__", "numpy")  # beside the methods that end with an underscore


class _Watcher(TorchFunctionMode):
    def __init__(self, weights: Iterable[torch.Tensor], on_use: Callable[[], None]) -> None:
        # The weights and their aliases. Holding them keeps their ids unique.
        self._watched = {id(weight): weight for weight in weights}
        self._on_use = on_use
        self._is_due = True

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if self._watched.keys().isdisjoint(map(id, tree_leaves((args, kwargs)))):
            return func(*args, **kwargs)
        name = getattr(func, "__name__", "")
        if name in ALIASING:
            alias = func(*args, **kwargs)
            if isinstance(alias, torch.Tensor):
                self._watched[id(alias)] = alias
            return alias
        if name in WRITING or (name.endswith("_") and not name.endswith("__")):
            self._is_due = True
        elif self._is_due:
            self._is_due = False
            self._on_use()
        return func(*args, **kwargs)


@contextmanager
def watching_uses(weights: Iterable[torch.Tensor], on_use: Callable[[], None]) -> Iterator[None]:
    """Call `on_use` before this thread first computes with one of the weights, and again whenever
    it may have written one since."""
    with torch.compiler.set_stance("force_eager"), _Watcher(weights, on_use):
        yield
