"""The interface through which the code that reads pictures and tables uses a job's base.

An *encoding* turns pictures or texts into the inputs of the model that is trained. These inputs are
the base's features if the base is frozen, and tokens or resized pictures if it is fine-tuned.
`learner.data.features` has the implementations.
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
    """An encoding of a table's cells, which are texts or the paths of pictures."""

    @property
    def width(self) -> int:
        """The number of input values for one text."""

    def texts(self, texts: Sequence[str]) -> Iterator[Any]:
        """Yield the inputs for each text, a numpy array float32 [width]."""


class Encoding(CellEncoding, Protocol):
    """An encoding that also takes the files of pictures. All methods raise LearnerError."""

    @property
    def notes(self) -> Sequence[Message | str]:
        """Remarks for the data's owner. They are complete once the inputs have been made."""

    def pictures(self, files: Sequence[Path], look: Look) -> tuple[Inputs, Any]:
        """Return the inputs of the pictures, and a hash of each picture's pixels, uint64 [n].
        `look` says how pictures are decoded. If the hashes are None, the caller identifies the
        pictures by their inputs or their files.
        """
