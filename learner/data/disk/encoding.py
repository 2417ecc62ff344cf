"""The interface through which the readers of pictures and tables use a job's pretrained base.

An encoding turns pictures or texts into the inputs of the model. `learner.data.features` has the
implementations.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from gossipd.messages import Message

if TYPE_CHECKING:
    from learner.data.disk.folders import Look
    from learner.data.disk.readers import Inputs


class CellEncoding(Protocol):
    """Turns the texts or picture paths in a table's cells into inputs of the model."""

    @property
    def width(self) -> int:
        """How many inputs a text has."""

    def texts(self, texts: Sequence[str]) -> Iterator[Any]:
        """For each text its inputs, a numpy array float32 [width]."""


class Encoding(CellEncoding, Protocol):
    """Turns pictures or texts into inputs of the model. All methods raise LearnerError."""

    @property
    def notes(self) -> Sequence[Message | str]:
        """What the owner should know, once the inputs are made."""

    def pictures(self, files: Sequence[Path], look: Look) -> tuple[Inputs, Any]:
        """Return the inputs of the pictures, and digests uint64 [n] of what they show. If the
        digests are None, the pictures are identified by their inputs or their files."""
