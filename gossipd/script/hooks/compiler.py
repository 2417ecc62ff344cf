"""Keeps gossipd's code out of a script's compiled graphs and CUDA graphs.

`torch.compile` traces every Python function that compiled code calls, hooks included. It compiles
again whenever a value that it has read changes. So each gossipd function that a training step calls
is wrapped in `uncompiled`.

`watching_calls` reports a model's inputs, by replacing `Module._compiled_call_impl` for a while.
The documented forward hooks cannot do that: the compiler notices a global forward hook, and a hook
on a single module gets into the copies and the TorchScript that a script saves.

That attribute, `skip_code`, `_disable_dynamo` and `set_eval_frame` are undocumented, so only
this module uses them.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])
OnCall = Callable[[list[Any]], None]
CALL_ATTRIBUTE = "_compiled_call_impl"  # if a module has it, `__call__` calls only this

_lock = threading.Lock()
_watched_classes = Counter[type]()  # for each class, the number of open `_divert_class` blocks
_watchers: dict[int, OnCall] = {}  # by the id of the module
_class_watchers: dict[int, Callable[[Any], None]] = {}  # by the id of the thread


def _is_loaded() -> bool:
    """Check whether the compiler is imported already. Importing it takes seconds, so gossipd leaves
    that to `torch.compile` and to torch's optimizers.
    """
    return "torch._dynamo" in sys.modules


def uncompiled(function: F) -> F:
    """Hide a function, and all that it calls, from the compiler, if that is loaded."""
    hidden: F = sys.modules["torch"].compiler.disable(function) if _is_loaded() else function
    return hidden


def uncompiled_lazily(function: F) -> F:
    """Like `uncompiled`, for a hook that is registered before the compiler may be loaded. The
    hook's first call loads it.
    """
    hidden: F = sys.modules["torch"]._disable_dynamo(function)  # noqa: SLF001
    return hidden


def passed_over(function: F) -> F:
    """Hide only this function from the compiler, not what it calls. This is for a wrapper around
    the script's own code, which should still be compiled.
    """
    if _is_loaded():
        sys.modules["torch._dynamo"].eval_frame.skip_code(function.__code__)
    return function


def has_compiled_caller() -> bool:
    """Whether the compiler would trace a function that is called now. Only a caller that is
    `passed_over` gets the answer, if this function is too: `uncompiled` turns the compiler off."""
    frames = sys.modules["torch"]._C._dynamo.eval_frame  # noqa: SLF001
    # In PyTorch 2.6, `get_eval_frame_callback` loses a reference, and so crashes Python.
    callback = frames.set_eval_frame(None)
    frames.set_eval_frame(callback)
    return callback is not None


def hide_methods(cls: type, *names: str) -> None:
    """Make methods `uncompiled`. A decorator would run at import, maybe before torch is loaded."""
    for name in names:
        if not hasattr(method := getattr(cls, name), "__wrapped__"):  # not hidden yet
            setattr(cls, name, uncompiled(method))


def is_capturing() -> bool:
    """Whether this thread records a CUDA graph, whose replays run no Python."""
    torch = sys.modules.get("torch")
    return bool(torch and torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing())


def has_own_cuda_graph() -> bool:
    """Whether the script has made a CUDA graph itself. False if the compiler may have made it.

    PyTorch keeps no list of graphs, so this looks at all objects of the process.
    """
    torch = sys.modules["torch"]
    if not torch.cuda.is_initialized() or "torch._inductor.cudagraph_trees" in sys.modules:
        return False
    # `isinstance` would read `__class__`, which makes lazy objects load or warn.
    return any(issubclass(type(value), torch.cuda.CUDAGraph) for value in gc.get_objects())


@contextlib.contextmanager
def keeping_graph_outputs() -> Iterator[None]:
    """Run compiled code eagerly during the block, if the compiler uses CUDA graphs.

    With `mode="reduce-overhead"`, a compiled call after a backward pass begins a new *generation*,
    which frees or overwrites the outputs of the last one (`can_start_new_generation` in
    torch/_inductor/cudagraph_trees.py). The script may still read its step's loss.
    """
    torch = sys.modules["torch"]
    if "torch._inductor.cudagraph_trees" in sys.modules and torch.cuda.is_initialized():
        with torch.compiler.set_stance("force_eager"):
            yield
    else:
        yield


@contextlib.contextmanager
def watching_calls(module: Any, on_call: OnCall) -> Iterator[None]:
    """During the block, pass the arguments of each call of a torch module to `on_call`. This misses
    calls from within a compiled graph."""
    _watchers[id(module)] = uncompiled(on_call)
    try:
        with _divert(module):
            yield
    finally:
        _watchers.pop(id(module), None)


@contextlib.contextmanager
def watching_classes(modules: Sequence[Any], on_call: Callable[[Any], None]) -> Iterator[None]:
    """During the block, pass a module to `on_call` before this thread calls it: one of these, or
    another of their classes. This misses calls from within a compiled graph."""
    _class_watchers[threading.get_ident()] = uncompiled(on_call)
    try:
        with contextlib.ExitStack() as stack:
            for module in modules:
                stack.enter_context(_divert(module))
            yield
    finally:
        _class_watchers.pop(threading.get_ident(), None)


def _divert(module: Any) -> contextlib.AbstractContextManager[None]:
    """Make a module's calls go through `_report_and_call`, once."""
    passed_over(_report_and_call)
    compiled = vars(module).get(CALL_ATTRIBUTE)  # by `module.compile()`
    if compiled is None:
        return _divert_class(type(module))
    is_diverted = getattr(compiled, "func", None) is _report_and_call
    return contextlib.nullcontext() if is_diverted else _divert_instance(module)


@contextlib.contextmanager
def _divert_instance(module: Any) -> Iterator[None]:
    """Intercept the calls of one module that was compiled in place."""
    compiled = vars(module)[CALL_ATTRIBUTE]
    vars(module)[CALL_ATTRIBUTE] = functools.partial(_report_and_call, module, _compiled=compiled)
    try:
        yield
    finally:
        vars(module)[CALL_ATTRIBUTE] = compiled


@contextlib.contextmanager
def _divert_class(module_class: type) -> Iterator[None]:
    """Intercept the calls of all modules of a class. An attribute on the instance would not work:
    copies of the instance, such as DataParallel's, would then call the original module.
    """
    if vars(module_class).get(CALL_ATTRIBUTE, _report_and_call) is not _report_and_call:
        # The class defines the attribute itself, so it is a bare `nn.Module`, which only contains
        # others. Replacing the attribute there would divert the modules of all classes.
        yield
        return
    with _lock:
        _watched_classes[module_class] += 1
        setattr(module_class, CALL_ATTRIBUTE, _report_and_call)
    try:
        yield
    finally:
        with _lock:
            _watched_classes[module_class] -= 1
            if not _watched_classes[module_class]:
                del _watched_classes[module_class]
                delattr(module_class, CALL_ATTRIBUTE)


def _report_and_call(module: Any, /, *arguments: Any, _compiled: Any = None, **options: Any) -> Any:
    """Stand in for CALL_ATTRIBUTE: report the arguments if this module is watched, and then run the
    module as `__call__` would. `_compiled` is the function that `module.compile()` has put there.
    """
    import torch

    if not torch.compiler.is_dynamo_compiling():
        if id(module) in _watchers:
            _watchers[id(module)]([*arguments, *options.values()])
        if (on_call := _class_watchers.get(threading.get_ident())) is not None:
            on_call(module)
    call = module._call_impl if _compiled is None else _compiled  # noqa: SLF001
    return call(*arguments, **options)
