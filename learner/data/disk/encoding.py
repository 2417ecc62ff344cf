"""What the readers of pictures and tables ask of a job's pretrained base."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from gossipd.messages import Message

if TYPE_CHECKING:
    from learner.data.disk.folders import Look
    from learner.data.disk.readers import Inputs


class CellEncoding(Protocol):
    """Makes a model's inputs of a table's texts, or of its paths of pictures."""

    @property
    def width(self) -> int:
        """How many inputs a text has."""

    def texts(self, texts: Sequence[str]) -> Iterator[Any]:
        """For each text its inputs, a numpy array float32 [width]."""


class Encoding(CellEncoding, Protocol):
    """Makes a model's inputs of pictures or texts. All methods raise LearnerError."""

    @property
    def notes(self) -> Sequence[Message | str]:
        """What the owner should know, once the inputs are made."""

    def pictures(self, files: Sequence[Path], look: Look) -> tuple[Inputs, Any]:
        """The inputs of the pictures, and digests uint64 [n] of what they show. With None, they
        are known by their inputs or their files."""
