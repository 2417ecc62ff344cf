"""Reads the arrays of an .npz file. Large inputs stay on disk and are mapped into memory.

An .npz file is a zip archive of .npy files. numpy cannot map them, but in an archive that is not
compressed (numpy.savez) each array is in one piece behind its header.
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Any

import numpy

from learner.data.disk import array_headers
from learner.data.disk.readers import Mapped, fits_in_memory

# The zip format, APPNOTE 4.3.7: the fixed part of a file's header ends with two lengths, of the
# name and of the extra field that follow it.
ZIP_HEADER = struct.Struct("<26xHH")


def read(path: Path) -> dict[str, Any]:
    """Return the arrays by name. A large, uncompressed `x` or `x_test` is a `Mapped` reader. Raises
    LearnerError (data).
    """
    headers = array_headers.checked(path)
    # Opened here, because numpy does not close a file that is not an archive.
    with (
        array_headers.explained(path),
        path.open("rb") as file,
        numpy.load(file, allow_pickle=False) as archive,
    ):
        return {name: _mapped(path, headers.get(name)) or archive[name] for name in archive.files}


def _mapped(path: Path, header: array_headers.Header | None) -> Mapped | None:
    """Return a memory-mapped reader, or None if the array has to be read into memory."""
    if header is None or not header.may_stay_on_disk or fits_in_memory(header.shape):
        return None
    with path.open("rb") as file:
        file.seek(header.entry.header_offset)
        # Skip the zip entry's header, its name and extra field, and then the .npy header.
        begin = file.seek(sum(ZIP_HEADER.unpack(file.read(ZIP_HEADER.size))), 1) + header.size_bytes
    array: numpy.ndarray[Any, Any] = numpy.memmap(
        path, header.dtype, "r", begin, header.shape, "F" if header.is_fortran else "C"
    )
    return Mapped(array, str(path))
