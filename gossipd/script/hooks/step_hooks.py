"""Registers gossipd's hooks on the steps of a script's torch optimizers.

There are three ways to see a step:
- `listen_to_steps` reports the beginning of each step of all optimizers in the process;
- `hook_steps` puts torch's step hooks on one optimizer;
- `hook_method` wraps a method of an optimizer that runs no such hooks.

Rules kept here:
- a hook is a bound method, and works for as long as its object lives. The optimizer does not keep
  that object alive, so no cycle of references keeps a model in a GPU's memory;
- hooks are hidden from `torch.compile`, by `uncompiled`. `passed_over` hides only a wrapper, so
  that the optimizer's method inside it can still be compiled;
- torch fails if an optimizer's hooks change while it runs them, and gossipd exchanges weights
  inside a hook. So new hooks are only noted at first. They are registered in order, and dead hooks
  are removed, when the optimizer's next step begins;
- gossipd's pre-hooks run after the script's pre-hooks, which may mask gradients or save weights;
- one global pre-hook for all optimizers does this bookkeeping.
"""

from __future__ import annotations

import functools
import inspect
import types
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from gossipd.script.hooks.compiler import (
    has_compiled_caller,
    passed_over,
    uncompiled,
    uncompiled_lazily,
)

if TYPE_CHECKING:
    from torch.optim import Optimizer
    from torch.utils.hooks import RemovableHandle

Method = Callable[..., Any]


class StepListener(Protocol):
    """Is notified of the steps of all optimizers in the process."""

    def before_step(self, optimizer: Optimizer) -> None:
        """Called when an optimizer begins a step, before its own hooks."""


@dataclass
class _Hook:
    # Returns the bound method, or None once its object is gone.
    method: Callable[[], Method | None]
    is_before: bool
    handle: RemovableHandle | None = None  # once it is registered


_listeners: dict[int, weakref.ref[StepListener]] = {}  # by the listener's id
# By optimizer: its registered and its pending hooks.
_hooks: weakref.WeakKeyDictionary[Any, list[_Hook]] = weakref.WeakKeyDictionary()
_compiled: weakref.WeakSet[Any] = weakref.WeakSet()  # see `has_compiled_step`


def listen_to_steps(listener: StepListener) -> None:
    """Tell `listener` of each step, for as long as it lives."""
    _hook_all_optimizers()
    key = id(listener)
    remove = _listeners.pop  # the callback may run at exit, when the module's globals are gone
    _listeners[key] = weakref.ref(listener, lambda _: remove(key, None))


@functools.cache
def watch_for_compiled_steps() -> None:
    """Make `has_compiled_step` work from now on. Call this only once an optimizer exists."""
    from torch.optim.optimizer import register_optimizer_step_pre_hook

    _hook_all_optimizers()  # the compiler stops tracing the hooks at that first one
    passed_over(has_compiled_caller)
    register_optimizer_step_pre_hook(passed_over(_note_if_compiled))


def has_compiled_step(optimizer: Any) -> bool:
    """Whether the optimizer's running step, or an earlier one, runs under `torch.compile`."""
    return optimizer in _compiled


def _note_if_compiled(optimizer: Optimizer, *_: Any) -> None:
    if has_compiled_caller():
        _compiled.add(optimizer)


def runs_hooks(optimizer: Any) -> bool:
    """Whether the optimizer's `step` runs hooks. For that, `Optimizer.__init__` wraps the class's
    `step`, marks it as `hooked`, and gives the instance its dictionaries of hooks. Wrappers often
    do not call that constructor.
    """
    is_hooked = getattr(getattr(type(optimizer), "step", None), "hooked", False)
    return is_hooked and "_optimizer_step_post_hooks" in vars(optimizer)


def hook_steps(optimizer: Any, before: Method | None, after: Method | None = None) -> None:
    """Add a pre-hook and a post-hook, unless the optimizer has them already. They get the arguments
    of torch's step hooks. They are pending until `update_hooks` registers them.
    """
    _hook_all_optimizers()
    hooks = _hooks.setdefault(optimizer, [])
    for method, is_before in ((before, True), (after, False)):
        if method is not None and all(hook.method() != method for hook in hooks):
            hooks.append(_Hook(weak_method(method), is_before))


def hook_method(
    optimizer: Any, name: str, before: Method | None, after: Method | None = None
) -> None:
    """Wrap the optimizer's method `name`, which runs no hooks, so that `before` and `after` are
    called around it with the optimizer. The wrapper is a bound method too, as torch's schedulers
    need. It is removed when the object of these methods is freed.
    """
    original = getattr(optimizer, name)
    # `original` is usually a bound method from the class. But other code may have set an attribute
    # on the instance: a bound method, or a plain function that takes no `self`. `restore` puts back
    # whichever it was.
    is_bound = getattr(original, "__self__", None) is optimizer
    is_of_class = name not in vars(optimizer)
    function = original.__func__ if is_bound else original
    call_before = None if before is None else uncompiled(weakly(before))
    call_after = None if after is None else uncompiled(weakly(after))
    reference = weakref.ref(optimizer)

    @functools.wraps(function)
    def surrounded(self: Any, *arguments: Any, **options: Any) -> Any:
        if call_before is not None:
            call_before(self)
        result = function(*((self, *arguments) if is_bound else arguments), **options)
        if call_after is not None:
            call_after(self)
        return result

    def restore() -> None:
        hooked = reference()
        if getattr(getattr(hooked, name, None), "__func__", None) is not surrounded:
            return  # the optimizer is gone, or a scheduler has wrapped the method again
        if is_of_class:
            delattr(hooked, name)
        else:
            setattr(hooked, name, types.MethodType(function, hooked) if is_bound else function)

    setattr(optimizer, name, types.MethodType(passed_over(surrounded), optimizer))
    hook = before or after
    assert inspect.ismethod(hook)
    weakref.finalize(hook.__self__, restore)


def weak_method(method: Any) -> Callable[[], Method | None]:
    """As `weakref.WeakMethod`, without its callback, which can print a traceback at exit."""
    reference = weakref.ref(method.__self__)
    function = method.__func__

    def bind() -> Method | None:
        instance = reference()
        return None if instance is None else types.MethodType(function, instance)

    return bind


def weakly(method: Method) -> Method:
    """Make a function that calls a bound method while its object lives, and then does nothing.
    Other functions are returned as they are."""
    if not inspect.ismethod(method):
        return method
    reference = weak_method(method)

    def call_if_alive(*arguments: Any) -> Any:
        alive = reference()
        return None if alive is None else alive(*arguments)

    return call_if_alive


@functools.cache
def _hook_all_optimizers() -> None:
    """Register the global pre-hook for good. Removing it could break another thread's step."""
    from torch.optim.optimizer import register_optimizer_step_pre_hook

    register_optimizer_step_pre_hook(uncompiled_lazily(_gossipd_hook_needs_fullgraph_false))


def _gossipd_hook_needs_fullgraph_false(optimizer: Optimizer, *_: Any) -> None:
    """The global pre-hook. Its odd name is a hint to the user: PyTorch's error shows it if a script
    compiles the step with `fullgraph=True`.
    """
    for reference in _listeners.copy().values():
        if (listener := reference()) is not None:
            listener.before_step(optimizer)
    update_hooks(optimizer)


def update_hooks(optimizer: Optimizer) -> None:
    """Remove the hooks of dead objects, register the pending hooks, and move the registered
    pre-hooks behind the script's. Do not call this while the optimizer runs its hooks.
    """
    hooks = _hooks.get(optimizer, [])
    for hook in hooks.copy():
        method = hook.method()
        if method is None:
            hooks.remove(hook)
            if hook.handle is not None:
                hook.handle.remove()
        elif hook.handle is None and hook.is_before:
            hook.handle = optimizer.register_step_pre_hook(uncompiled(weakly(method)))
        elif hook.handle is None:
            hook.handle = optimizer.register_step_post_hook(uncompiled(weakly(method)))
        elif hook.is_before:
            _move_to_end(hook.handle)


def _move_to_end(handle: RemovableHandle) -> None:
    """Make a registered hook run last, so also after hooks that the script has added since. torch
    runs hooks in the order of the dictionary that holds them.
    """
    registered = handle.hooks_dict_ref() or {}
    if handle.id in registered:
        registered[handle.id] = registered.pop(handle.id)
