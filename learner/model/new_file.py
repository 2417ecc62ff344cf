"""A file of tensors from its beginning until it has its name: a checkpoint, an export, a candidate.

It is written atomically (`whole_path`), so `kill -9` or a power cut at any instant leaves the old
file or the new one. `learner.session.background_files` completes a large one in a thread.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import ClassVar

from torch import Tensor

from gossipd.messages import Message
from gossipd.system.files import whole_path
from gossipd.system.private import open_private
from learner.errors import LearnerError
from learner.model.piecewise_file import PiecewiseFile

_NO_SPACE = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class NewFile:
    """An exported model, and the base of the other kinds. Its tensors must not change until their
    values are written. The methods raise LearnerError (disk), and then leave no file behind."""

    is_private: ClassVar[bool] = False  # else the umask decides who can read it

    def __init__(
        self,
        path: Path,
        tensors: Mapping[str, Tensor],
        metadata: Mapping[str, str] | None,
        *,
        vector: Tensor | None = None,
    ) -> None:
        """Begin a temporary file. `PiecewiseFile` describes `metadata` and `vector`."""
        self.path = path
        self.temporary = path.with_name(f".{path.name}.{os.getpid()}.tmp")
        self._metadata = metadata
        with self._explaining_errors(), contextlib.ExitStack() as stack:
            self._prepare_folder()
            stack.enter_context(whole_path(path, unfinished=self.temporary))
            open(self.temporary, "xb", opener=open_private if self.is_private else None).close()
            self.contents = PiecewiseFile(self.temporary, tensors, metadata, vector=vector)
            self._renaming = stack.pop_all()

    def complete(self) -> None:
        """Write the rest, and give the file its name. Another thread may write `contents` too."""
        with self._explaining_errors(), self._renaming:
            self._write_rest()

    def _prepare_folder(self) -> None:
        """An export's folder must exist already."""

    def _write_rest(self) -> None:
        self.contents.complete_values()
        if self._metadata is not None:
            self.contents.write_header(self._metadata)

    def _failure(self, reason: str) -> Message | str:
        return f"model not written to {self.path}: {reason}"

    @contextlib.contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            reason = error.strerror or str(error)
            if error.errno in _NO_SPACE:
                reason = f"there is no space left ({reason})"
            raise LearnerError("disk", self._failure(reason)) from error
