"""Loads the kernels when they are first needed."""

from __future__ import annotations

from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any

from gossipd.messages import Message
from learner.errors import LearnerError

__all__ = ["kernels", "load"]


@cache
def load() -> Any:
    """Compile the kernels, or read them from numba's cache. Raises LearnerError (library)."""
    try:
        return import_module("learner.kernels.loops")
    except Exception as error:  # numba and LLVM raise many kinds
        problem = f"compression needs numba, which cannot be loaded ({error})"
        remedy = "run pip install --upgrade numba in gossipd's environment, and restart gossipd"
        raise LearnerError("library", Message(problem, remedy)) from error


class _OnFirstUse:
    """Stands in for the module `loops`. It keeps each attribute, so only its first use is slow."""

    def __getattr__(self, name: str) -> Any:
        value = vars(self)[name] = getattr(load(), name)
        return value


if TYPE_CHECKING:
    from learner.kernels import loops as kernels
else:
    kernels = _OnFirstUse()
