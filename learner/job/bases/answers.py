"""Pins or downloads a base, in a child process (`learner.programs`).

So the daemon and the command line import neither torch nor the Hugging Face client.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

from gossipd.bases.pin import Base, BaseError
from gossipd.bases.pinning import pin
from gossipd.bases.storage import take
from gossipd.messages import Message
from learner.errors import LearnerError
from learner.questions import DownloadBase, PinBase


def pinned(question: PinBase) -> dict[str, Any]:
    """Pin a base, and return the table for `model.pinned`. Raises LearnerError (model), OSError."""
    bases_dir = Path(question.bases_dir) if question.bases_dir else None
    try:
        return pin(question.written, bases_dir=bases_dir, say=_say).as_table()
    except BaseError as error:
        raise LearnerError("model", Message.of(error)) from None


def download(question: DownloadBase) -> None:
    """Download a pinned base. Raises OSError, LearnerError (model)."""
    try:
        take(Path(question.bases_dir), Base.read(question.pinned), may_download=True, say=_say)
    except BaseError as error:
        # Give only the cause, because the daemon adds its own advice.
        raise LearnerError("model", str(error.__cause__ or error)) from None


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
