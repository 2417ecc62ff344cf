"""Loads a user's code that a job names by a code reference, or whose source text is in the job.

The code can be a model factory, a data source, an algorithm, an aggregation rule, an attack or a
topology. An argument `kind` is the kind of LearnerError to raise, such as "model" or "data".

Importing a module runs its code. So the daemon first checks that the owner has allowed the
reference; this module does not check that again.
"""

from __future__ import annotations

import importlib
import linecache
import re
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from types import ModuleType
from typing import Any

from gossipd.messages import Message, Remedy
from learner.errors import Kind, LearnerError
from learner.job.brought_code import sandbox_hint
from learner.questions import CheckCode
from learner.schema import suggestion

BROUGHT = "brought_by_the_job"  # the module name in sys.modules for code from a job's text
CODE_REFERENCE = re.compile(r"[A-Za-z_][\w.]*:[A-Za-z_]\w*")


def is_code_reference(name: str) -> bool:
    """Whether `name` is `package.module:attribute` rather than a built-in name or `kind:path`."""
    # Built-in data sources and models, such as `csv:patients`, can look like a code reference.
    kind = name.partition(":")[0]
    return kind not in ("torchvision", "folder", "npz", "csv") and bool(
        CODE_REFERENCE.fullmatch(name)
    )


def load(reference: str, *, kind: Kind) -> Callable[..., Any]:
    """Import and return the callable that `package.module:name` refers to.

    Raises LearnerError if the module is missing, fails while it is imported, or has no callable
    with that name.
    """
    module_name, _, name = reference.partition(":")
    try:
        module = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        raise LearnerError(kind, _not_found(reference, module_name, error.name or "")) from error
    except (Exception, SystemExit) as error:
        raise LearnerError(
            kind, f"{reference}: importing {module_name} failed: {type(error).__name__}: {error}"
        ) from error
    return attribute(module, name, reference=reference, kind=kind)


def load_text(reference: str, text: str, *, kind: Kind) -> Callable[..., Any]:
    """Run the source `text` as a module, and return the callable that `FILE.py:name` refers to.
    Raises LearnerError if the text fails (with the line number), or lacks the name.
    """
    file, _, name = reference.partition(":")
    module = ModuleType(BROUGHT)
    module.__file__ = file
    # No such file exists here. With the text in `linecache`, tracebacks show its lines, and
    # `inspect` finds the source, which parts of PyTorch need.
    linecache.cache[file] = (len(text), None, text.splitlines(keepends=True), file)
    sys.modules[BROUGHT] = module  # dataclasses and pickle look there
    try:
        exec(compile(text, file, "exec"), vars(module))
    except (Exception, SystemExit) as error:
        lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__)
                 if frame.filename == file]  # fmt: skip
        # A text that does not compile has no frame; its SyntaxError names the line.
        line = lines[-1] if lines else getattr(error, "lineno", None) or 1
        what = f"{type(error).__name__}: {error}"
        raise LearnerError(
            kind, f"{file}, line {line}, fails: {what}{sandbox_hint(error)}"
        ) from error
    return attribute(module, name, reference=reference, kind=kind)


def attribute(module: ModuleType, name: str, *, reference: str, kind: Kind) -> Callable[..., Any]:
    """The callable `name` in a module. Raises LearnerError if there is none."""
    try:
        member = getattr(module, name)
    except AttributeError:
        public = [word for word in vars(module) if not word.startswith("_")]
        hint = suggestion(name, public) if public else "it is empty"
        where = reference.rpartition(":")[0]
        raise LearnerError(kind, f"{reference}: module {where} has no {name!r} ({hint})") from None
    if not callable(member):
        raise LearnerError(kind, f"{reference}: must be a function or class, not {member!r:.80}")
    return member  # type: ignore[no-any-return]


def call(reference: str, options: Mapping[str, Any], *arguments: Any) -> Any:
    """Load a callable, and return its result for `arguments` and the job's options. Raises
    LearnerError (job)."""
    function = load(reference, kind="job")
    with calling(reference):
        return function(*arguments, **options)


@contextmanager
def calling(reference: str) -> Iterator[None]:
    """Turn any error that the code `reference` raises in this block into a LearnerError (job)."""
    try:
        yield
    except LearnerError:
        raise
    except (Exception, SystemExit) as error:
        message = Message(f"{reference} failed: {type(error).__name__}: {error}")
        if isinstance(error, TypeError):  # probably the code expects other arguments
            manual = Remedy(
                "gossipd manual algorithms shows how it is called", page="tell its author"
            )
            message = message.with_remedies(manual)
        raise LearnerError("job", message) from error


def check_tensor(
    returned: Any, shape: Iterable[int], who: str, wanted: str = "torch.float32"
) -> None:
    """Raise LearnerError (job) unless the code `who` returned this shape and the `wanted` dtype.
    The dtype is a text, because the daemon imports this module to call topologies.
    """
    dtype = getattr(returned, "dtype", type(returned).__name__)
    actual_shape = list(getattr(returned, "shape", ()))
    if str(dtype) != wanted or actual_shape != list(shape):
        raise LearnerError(
            "job", f"{who} must return a {wanted} tensor of shape {list(shape)}, not {dtype}"
            f" {actual_shape}",
        )  # fmt: skip


def check_code(question: CheckCode) -> None:
    """Load each reference of a job that is being submitted, to find mistakes early. For `FILE.py`,
    `question.code` has the text. Raises LearnerError (job).
    """
    for reference in question.references:
        if reference.partition(":")[0].endswith(".py"):
            load_text(reference, question.code, kind="job")
        else:
            load(reference, kind="job")


def _not_found(reference: str, module_name: str, missing: str) -> Message:
    advice = "install it in gossipd's environment, or put its folder on PYTHONPATH"
    if module_name == missing or module_name.startswith(f"{missing}."):
        return Message(f"{reference}: there is no module {missing!r}", advice)
    return Message(f"{reference}: {module_name} imports {missing!r}, which is not there", advice)
