"""Calls a function within each step of a script's optimizer, when the gradients are ready.

gossipd uses this to measure, correct or average the gradients. Optimizers may wrap each other, and
the hooks are on the innermost ones, so they run after accumulation, unscaling and clipping. If
`step` gets a closure, which computes the gradients, the function is called when the closure
returns. Of several `GradientHooks`, the oldest sees the gradients first.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

from gossipd.script.hooks.compiler import is_capturing, passed_over, uncompiled
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.hooks.step_hooks import hook_steps, listen_to_steps, runs_hooks, weakly

Arguments = tuple[tuple[Any, ...], dict[str, Any]]


class GradientHooks:
    """Hooks into the `step` of each of a script's optimizers, including optimizers that the script
    creates later. An optimizer whose `step` does not run PyTorch's step hooks is left out.
    """

    def __init__(
        self,
        optimizers: Optimizers,
        on_gradients: Callable[[Any], None],
        on_stepped: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_gradients` gets the optimizer, and `on_stepped` is called after its step.

        Bound methods are held by weak references, so the hooks do not keep their object alive. The
        caller must store this `GradientHooks`, or it is garbage-collected and the hooks end.
        """
        self._optimizers = optimizers
        self._on_gradients = weakly(on_gradients)
        self._on_stepped = weakly(on_stepped)
        # The optimizers that `before_step` has already handled.
        self._hooked: weakref.WeakSet[Any] = weakref.WeakSet()
        self._stepping: set[int] = set()  # the ids of the optimizers whose `step` is running
        listen_to_steps(self)

    def before_step(self, optimizer: Any) -> None:
        """Register the hooks on one of the script's optimizers, if this is its first step.

        `listen_to_steps` has this method called before each step of any optimizer in the process.
        It runs before that optimizer's own hooks, so the new hooks already see this step.
        """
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
        """The pre-hook of `step`. It returns new arguments for `step`, or None to keep them."""
        # Hooks run twice if `step` calls the `step` of a base class.
        if id(optimizer) in self._stepping:
            return None
        if is_capturing():  # a CUDA graph only records the step
            return None
        self._stepping.add(id(optimizer))
        # The closure is passed by keyword, or as the first argument after the optimizer itself.
        if callable(closure := options.get("closure")):
            return arguments, options | {"closure": self._wrap_closure(optimizer, closure)}
        if len(arguments) > 1 and callable(arguments[1]):
            closure = self._wrap_closure(optimizer, arguments[1])
            return (arguments[0], closure, *arguments[2:]), options
        self._on_gradients(optimizer)
        return None

    def _close_step(self, optimizer: Any, *_: Any) -> None:
        """The post-hook of `step`."""
        self._stepping.discard(id(optimizer))
        self._on_stepped()

    def _wrap_closure(self, optimizer: Any, closure: Callable[..., Any]) -> Callable[..., Any]:
        # The step may run under `torch.compile`, which must not trace gossipd's callback.
        on_gradients = uncompiled(self._on_gradients)

        def followed_closure(*arguments: Any, **options: Any) -> Any:
            loss = closure(*arguments, **options)
            on_gradients(optimizer)
            return loss

        return passed_over(followed_closure)
