"""The exception that the learner raises for mistakes that a user can correct.

Rules kept here:
- the message says what was wrong, where, and what to do about it; users see it unchanged;
- `kind` becomes the `kind` of a `Failed` reply to the daemon;
- any other exception is a bug in gossipd and is reported as one, with its traceback.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Literal, get_args

from gossipd.messages import Message, Remedy

# What the mistake is in. "layout": the names or shapes of the model's tensors do not fit. "anew" is
# no mistake: it asks the daemon to start a new learner.
Kind = Literal["data", "model", "job", "disk", "layout", "checkpoint", "script", "anew", "library"]
KINDS: tuple[Kind, ...] = get_args(Kind)
# A lack of GPU memory is recognized by its text, because only some of these errors have a type of
# their own. The first text comes from PyTorch and the drivers, the second from cuBLAS and cuDNN.
NO_MEMORY = ("out of memory", "_STATUS_ALLOC_FAILED")


class LearnerError(Exception):
    """A mistake that a user can correct."""

    def __init__(self, kind: Kind, message: Message | str, reason_code: str = "") -> None:
        """`reason_code` is the reason that other peers may be told (`learner.job.reasons`), or
        '' if there is none.
        """
        super().__init__(message)
        self.kind: Kind = kind
        self.message = Message.of(message)
        self.reason_code = reason_code

    def __reduce__(self) -> tuple[type[LearnerError], tuple[Kind, Message, str]]:
        return LearnerError, (self.kind, self.message, self.reason_code)  # for pickle


def is_out_of_memory(error: BaseException | None) -> bool:
    """Return whether this error, or its cause, says that a GPU is out of memory."""
    if error is None:
        return False
    is_match = isinstance(error, RuntimeError) and any(words in str(error) for words in NO_MEMORY)
    return is_match or is_out_of_memory(error.__cause__)


@contextmanager
def explaining_gpu_memory(remedy: str) -> Iterator[None]:
    """Raise LearnerError (model) with the `remedy` if the block runs out of GPU memory.

    Use it only around whole commands. Code that tries many settings, such as an experiment, takes a
    LearnerError (model) to mean that training has diverged.
    """
    try:
        yield
    except Exception as error:
        if not is_out_of_memory(error):
            raise
        end_others = "end other programs that use it"
        message = Message(
            "the GPU has too little free memory", Remedy(f"{end_others}, {remedy}", page=end_others)
        )
        raise LearnerError("model", message) from error


@contextmanager
def on_error(undo: Callable[[], None]) -> Iterator[None]:
    """Call `undo` if the block fails, so that a failed command has changed nothing."""
    try:
        yield
    except BaseException:
        undo()
        raise
