"""Call a function when a script's optimizer has its gradients.

The hooks are those of the innermost optimizers, so they run after accumulation, unscaling and
clipping. A closure computes the gradients within the step, so they are ready when it returns.
Hooks that were created earlier see the gradients first.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

from gossipd.script.compiler import is_capturing, passed_over, uncompiled
from gossipd.script.optimizers import Optimizers
from gossipd.script.step_hooks import hook_steps, listen_to_steps, runs_hooks, weakly

Arguments = tuple[tuple[Any, ...], dict[str, Any]]


class GradientHooks:
    """Follows all of a script's optimizers that run hooks, also those that it makes later."""

    def __init__(
        self,
        optimizers: Optimizers,
        on_gradients: Callable[[Any], None],
        on_stepped: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_gradients` gets the optimizer, and `on_stepped` follows its step. Both are methods
        that are held weakly, so their object must keep a reference to this one."""
        self._optimizers = optimizers
        self._on_gradients = weakly(on_gradients)
        self._on_stepped = weakly(on_stepped)
        self._hooked: weakref.WeakSet[Any] = weakref.WeakSet()
        self._stepping: set[int] = set()  # the ids of the optimizers whose `step` is running
        listen_to_steps(self)

    def before_step(self, optimizer: Any) -> None:
        """Hook into one of the script's optimizers at its first step. This runs before the
        optimizer's own hooks."""
        if optimizer in self._hooked or not any(
            optimizer is known for known in self._optimizers.all
        ):
            return
        self._hooked.add(optimizer)
        if runs_hooks(optimizer):
            hook_steps(optimizer, self._open_step, self._close_step)

    def _open_step(
        self, optimizer: Any, arguments: tuple[Any, ...], options: dict[str, Any]
    ) -> Arguments | None:
        if id(optimizer) in self._stepping:  # hooks run twice if `step` calls that of a base class
            return None
        if is_capturing():  # the step is only recorded
            return None
        self._stepping.add(id(optimizer))
        if callable(closure := options.get("closure")):
            return arguments, options | {"closure": self._wrap_closure(optimizer, closure)}
        if len(arguments) > 1 and callable(arguments[1]):
            return (optimizer, self._wrap_closure(optimizer, arguments[1]), *arguments[2:]), options
        self._on_gradients(optimizer)
        return None

    def _close_step(self, optimizer: Any, *_: Any) -> None:
        self._stepping.discard(id(optimizer))
        self._on_stepped()

    def _wrap_closure(self, optimizer: Any, closure: Callable[..., Any]) -> Callable[..., Any]:
        on_gradients = uncompiled(self._on_gradients)

        def followed_closure(*arguments: Any, **options: Any) -> Any:
            loss = closure(*arguments, **options)
            on_gradients(optimizer)
            return loss

        return passed_over(followed_closure)
