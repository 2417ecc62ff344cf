"""Writes an output file of gossipctl atomically: it is either complete, or stays as it was."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from gossipd.system.files import whole_file


@contextlib.contextmanager
def written(path: Path) -> Iterator[BinaryIO]:
    """Yield a temporary file that replaces `path` when the block ends without an exception.

    A symbolic link is followed, an existing file keeps its permissions, and a pipe or device is
    written directly. Raises OSError.
    """
    try:
        before = path.stat()
    except FileNotFoundError:
        before = None
    if before is not None and not stat.S_ISREG(before.st_mode):
        with path.open("wb") as file:
            yield file
        return
    target = path.resolve()
    unfinished = target.with_name(f".gossipctl-{os.urandom(6).hex()}.part")
    with whole_file(target, sync="contents", unfinished=unfinished) as file:
        if before is not None:
            with contextlib.suppress(OSError):  # some file systems have no permissions
                unfinished.chmod(stat.S_IMODE(before.st_mode))
        yield file
