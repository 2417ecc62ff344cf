"""Imports torchvision, which can fail if it does not fit the installed torch."""

from __future__ import annotations

from types import ModuleType

import torch

from gossipd.bases import libraries
from gossipd.messages import Message
from learner.errors import LearnerError


def torchvision() -> ModuleType:
    """The torchvision package. Raises LearnerError (kind model) if it cannot be imported."""
    try:
        return libraries.torchvision()
    except ImportError as error:
        raise LearnerError(
            "model",
            Message(
                f"torchvision cannot be imported ({error})",
                f"install the torchvision that pairs with torch {torch.__version__} in gossipd's"
                " environment",
            ),
        ) from error
