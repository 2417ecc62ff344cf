"""Checks the headers of the arrays in an .npz file before any array is read. No torch.

numpy first allocates the memory that a header claims, and only then checks whether the numbers are
there. So a small damaged or hostile file could exhaust the memory. An .npz file is a zip archive
with one entry for each array.
"""

from __future__ import annotations

import io
import math
import tokenize
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy
from numpy.lib import format as npy

from gossipd.inputs.limits import amount, beyond_memory
from gossipd.messages import Message
from learner.data.disk.zip_files import open_zip
from learner.errors import LearnerError

# The arrays of any file may take ARRAY_BYTES of memory. Those of a larger file may take
# ARRAY_EXPANSION times its size. These limits are higher than for other formats, because a byte of
# a pixel becomes a float32, and arrays of mostly zeros, such as masks, compress very well.
ARRAY_BYTES = 1 << 30
ARRAY_EXPANSION = 500
FLOAT_BYTES = 4
HEADER_BYTES = 1 << 14  # enough for any header: numpy refuses those above 10,000 bytes
# The entries with the inputs. If uncompressed, they can be mapped into memory instead of read.
MAY_STAY_ON_DISK = ("x.npy", "x_test.npy")
# What zipfile and numpy raise for a damaged file. zipfile raises RuntimeError for a password, and
# for methods of compression that it lacks.
OF_ZIP = (OSError, EOFError, RuntimeError, zipfile.BadZipFile, zlib.error)
OF_NUMPY = (ValueError, AttributeError, TypeError, OverflowError, SyntaxError, tokenize.TokenError)
DAMAGED = OF_ZIP + OF_NUMPY


@dataclass(frozen=True, slots=True)
class Header:
    """The header of one array in the archive."""

    entry: zipfile.ZipInfo
    shape: tuple[int, ...]
    is_fortran: bool
    dtype: numpy.dtype[Any]
    size_bytes: int  # the header's own size; the numbers follow it

    @property
    def may_stay_on_disk(self) -> bool:
        is_stored = self.entry.compress_type == zipfile.ZIP_STORED
        return is_stored and self.entry.filename in MAY_STAY_ON_DISK and not self.dtype.hasobject

    @property
    def memory_bytes(self) -> int:
        """The least memory that the array takes as float32, or in its own wider dtype. An axis of
        length 0 counts as 1, because even empty rows are processed one by one.
        """
        values = math.prod(max(size, 1) for size in self.shape)
        return values * max(self.dtype.itemsize, FLOAT_BYTES)


@contextmanager
def explained(path: Path) -> Iterator[None]:
    """Turns what goes wrong while the file is read into LearnerError (data)."""
    try:
        yield
    except FileNotFoundError:
        raise LearnerError(
            "data", Message(f"{path}: there is no such file", "check the path")
        ) from None
    except MemoryError:
        raise _too_large(path, "do not fit into the memory") from None
    except DAMAGED as error:
        raise LearnerError(
            "data",
            Message(
                f"{path} is not a readable .npz file of plain arrays ({error!s:.300})",
                "write it with numpy.savez(path, x=…, y=…), without object arrays",
            ),
        ) from error


def checked(path: Path) -> dict[str, Header]:
    """Return the headers by the arrays' names. Raises LearnerError (data) if the file is damaged,
    or if its arrays exceed a limit.
    """
    headers = {}
    needed = 0
    with explained(path), path.open("rb") as file, open_zip(file) as archive:
        size = path.stat().st_size
        for entry in archive.infolist():
            if (header := _header(archive, entry, size)) is None:
                needed += entry.file_size  # numpy reads it as bytes
                continue
            headers[entry.filename.removesuffix(".npy")] = header
            # An empty array can claim any number of rows in a tiny file, so it always counts.
            is_on_disk = header.may_stay_on_disk and 0 not in header.shape
            needed += 0 if is_on_disk else header.memory_bytes
    if needed > (allowed := max(ARRAY_BYTES, ARRAY_EXPANSION * size)):
        limit = f"the limit for a file of {amount(size)} is {amount(allowed)}"
        raise _too_large(path, f"need {amount(needed)} of memory, and {limit}")
    if shortage := beyond_memory(needed):  # a text, if this machine has too little memory
        raise _too_large(path, f"need {shortage}")
    return headers


def _header(archive: zipfile.ZipFile, entry: zipfile.ZipInfo, archive_bytes: int) -> Header | None:
    """Read and check the header of an entry. Return None if it is not an array. Raises one of
    the exceptions in DAMAGED.
    """
    if entry.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
        # zipfile unpacks the other methods without a bound, however little is read.
        raise ValueError(f"{entry.filename} is compressed in another way than numpy's")
    with archive.open(entry) as file:
        start = io.BytesIO(file.read(HEADER_BYTES))
    # Other entries may be any file. If the inputs are no array, `read_magic` raises the error.
    if not start.getvalue().startswith(npy.MAGIC_PREFIX) and entry.filename not in MAY_STAY_ON_DISK:
        return None
    version = npy.read_magic(start)
    read = npy.read_array_header_1_0 if version == (1, 0) else npy.read_array_header_2_0
    shape, is_fortran, dtype = read(start)
    is_stored = entry.compress_type == zipfile.ZIP_STORED
    # The archive's directory may claim a false size too. An uncompressed entry cannot be larger
    # than the archive.
    entry_bytes = min(entry.file_size, archive_bytes) if is_stored else entry.file_size
    stored_bytes = entry_bytes - start.tell()  # without the header
    claimed_bytes = math.prod(shape) * dtype.itemsize
    if min(shape, default=0) < 0:
        raise ValueError(f"{entry.filename} has the shape {shape}")
    # An array of objects is pickled, so its shape does not give its bytes.
    if claimed_bytes > stored_bytes and not dtype.hasobject:
        raise ValueError(
            f"{entry.filename} claims {amount(claimed_bytes)} and has {amount(stored_bytes)}"
        )
    return Header(entry, shape, is_fortran, dtype, start.tell())


def _too_large(path: Path, reason: str) -> LearnerError:
    return LearnerError(
        "data",
        Message(
            f"{path}: its arrays {reason}",
            "write it with numpy.savez instead of savez_compressed, so that x stays on disk",
        ),
    )
