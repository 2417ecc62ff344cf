"""The exception that the learner raises for mistakes that a user can correct.

Rules kept here:
- the message says what was wrong, where, and what to do about it; users see it unchanged;
- `kind` is one of `KINDS`, and becomes the `kind` of a `Failed` reply to the daemon;
- a GPU that runs out of memory is such a mistake (`explaining_gpu_memory`);
- any other exception is a bug in gossipd and is reported as one, with its traceback.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Literal, get_args

from gossipd.messages import Message, Remedy

Kind = Literal["data", "model", "job", "disk", "layout", "checkpoint", "script", "anew"]
KINDS: tuple[Kind, ...] = get_args(Kind)
# In the errors of PyTorch's allocators and of drivers, and in those of cuBLAS and cuDNN. Only some
# of them have a type of their own.
NO_MEMORY = ("out of memory", "_STATUS_ALLOC_FAILED")


class LearnerError(Exception):
    """A mistake in the data, the model, the job, the disk, the layout, the checkpoint or the
    training script."""

    def __init__(self, kind: Kind, message: Message | str, told: str = "") -> None:
        """`told`: the reason for other peers (`learner.job.reasons`), '' for none."""
        super().__init__(message)
        self.kind: Kind = kind
        self.message = Message.of(message)
        self.told = told

    def __reduce__(self) -> tuple[type[LearnerError], tuple[Kind, Message, str]]:
        return LearnerError, (self.kind, self.message, self.told)  # for pickle, between processes


def is_out_of_memory(error: BaseException | None) -> bool:
    """Whether a GPU's lack of memory is this error, or has caused it."""
    if error is None:
        return False
    is_said = isinstance(error, RuntimeError) and any(words in str(error) for words in NO_MEMORY)
    return is_said or is_out_of_memory(error.__cause__)


@contextmanager
def explaining_gpu_memory(remedy: str) -> Iterator[None]:
    """Raises LearnerError (model) with the `remedy` if the block runs out of a GPU's memory. For
    whole commands: a search or an experiment would take this kind for training that diverged."""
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
