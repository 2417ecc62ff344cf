"""Notices that a script trains on after its peer has left the job, so that the owner is warned.

Only weak references are kept, so the model can still be freed.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence
from typing import Any

from gossipd.script.hooks.optimizers import weights_in
from gossipd.script.hooks.step_hooks import listen_to_steps


class _Watcher:
    """Calls `on_step` before each step of an optimizer that trains the watched modules."""

    def __init__(
        self, optimizers: Sequence[Any], modules: Sequence[Any], on_step: Callable[[], None]
    ) -> None:
        self.optimizers = weakref.WeakSet(optimizers)
        self.modules = weakref.WeakSet(modules)
        # The optimizers that `before_step` has already compared with the modules.
        self._checked = weakref.WeakSet(optimizers)
        self._on_step = on_step

    def before_step(self, optimizer: Any) -> None:
        if optimizer not in self._checked:
            self._checked.add(optimizer)
            weights = {id(weight) for module in self.modules for weight in module.parameters()}
            if weights & weights_in([optimizer]):
                self.optimizers.add(optimizer)
        if optimizer in self.optimizers:
            self._on_step()
        elif not self.optimizers and not self.modules:
            _watchers.discard(self)


_watchers: set[_Watcher] = set()  # kept here, because a script need not keep its peer


def watch_later_steps(
    optimizers: Sequence[Any], modules: Sequence[Any], on_step: Callable[[], None]
) -> None:
    """Call `on_step` before each step of these optimizers, and of new ones for these modules."""
    watcher = _Watcher(optimizers, modules, on_step)
    _watchers.add(watcher)
    listen_to_steps(watcher)


def claim_steps(optimizers: Sequence[Any]) -> None:
    """Stop watching these optimizers, and any new ones, because the script has attached again."""
    for watcher in _watchers.copy():
        watcher.optimizers.difference_update(optimizers)
        watcher.modules = weakref.WeakSet()  # another thread may be reading the old set
