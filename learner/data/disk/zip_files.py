"""Opens a zip archive so that a hostile file cannot exhaust the memory. No numpy.

.npz files and most workbooks are zip archives.
"""

from __future__ import annotations

import os
import zipfile
from typing import IO, Any, cast

from gossipd.inputs.limits import amount

# The limit for an archive's directory, about 15,000 files. zipfile makes an object for each.
MAX_LIST_BYTES = 1 << 20


class ZipRefused(ValueError):
    """The archive is damaged or beyond a limit; the message says which."""


class _ShortReads:
    """Wraps a file, and refuses long reads while `is_listing` is true. zipfile reads an archive's
    directory with one call, so this limits the size of that directory.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self.is_listing = True

    def read(self, size: int = -1) -> bytes:
        if self.is_listing and size > MAX_LIST_BYTES:
            raise ZipRefused(
                f"has so many parts that their list is above the limit of {amount(MAX_LIST_BYTES)}"
            )
        return self._file.read(size)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)


def open_zip(file: IO[bytes], allowed_bytes: int | None = None) -> zipfile.ZipFile:
    """Open an archive, if its directory says that it unpacks to at most `allowed_bytes`. Raises
    ZipRefused, OSError."""
    guarded = _ShortReads(file)
    try:
        archive = zipfile.ZipFile(cast("IO[bytes]", guarded))
    except (zipfile.BadZipFile, NotImplementedError, UnicodeDecodeError) as error:
        raise ZipRefused(f"is not readable ({error})") from error
    guarded.is_listing = False
    unpacked = sum(entry.file_size for entry in archive.infolist())
    if allowed_bytes is not None and unpacked > allowed_bytes:
        raise ZipRefused(
            f"unpacks to {amount(unpacked)}, and the limit for a file of"
            f" {amount(file.seek(0, os.SEEK_END))} is {amount(allowed_bytes)}"
        )
    return archive
