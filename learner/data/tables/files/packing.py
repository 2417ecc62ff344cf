"""Opens the bytes of a table, which may be in a plain file, a compressed file, or a zip archive.

Rules kept here:
- the first bytes of a file tell how it is compressed, not its name;
- nothing is unpacked to the disk, because a sandboxed process has no place to write;
- the unpacked bytes are counted against a limit, because most formats do not say reliably how large
  they will be.
"""

from __future__ import annotations

import io
import lzma
import os
import re
import threading
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import IO, Any

from gossipd.inputs.limits import (
    EXPANSION,
    UNPACKED_BYTES,
    beyond_memory,
    memory_bytes,
    unpacked_limit,
)
from gossipd.messages import Message, Remedy
from learner.data.disk.zip_files import ZipRefused, open_zip
from learner.data.tables.files import sizes
from learner.data.tables.files.notation import Unclear, named
from learner.job.data_sources import TABLES, file_and_selector

# The first bytes of each compression format, by pyarrow's name for it. pyarrow lacks xz, which
# Python's lzma reads.
CODECS = {
    "gzip": rb"\x1f\x8b",
    "bz2": rb"BZh[1-9]1AY&SY",
    "zstd": rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18",
    "lz4": rb"\x04\x22\x4d\x18",
    "xz": rb"\xfd7zXZ\x00",
}
ZIP = (b"PK\x03\x04", b"PK\x05\x06")  # the first bytes of an archive, and of an empty one
# Workbooks are zip archives too. One of these files shows that an archive is a workbook.
WORKBOOK_ENTRIES = {"[content_types].xml", "xl/workbook.xml", "xl/workbook.bin", "content.xml"}
# Files in an archive that are ignored: hidden ones, and those that macOS and Excel add.
BESIDE = re.compile(r"(^|/)(__MACOSX/|\.[^/.]|~\$)")
# Files in which publishers describe their data.
ABOUT = re.compile(r"read_?me|licen[cs]e|sha\d*sums", re.IGNORECASE)
CHUNK_BYTES = 1 << 20
UNPACK = "unpack it, and name the table"


@dataclass(frozen=True, slots=True)
class Packed:
    """Where the bytes of a table are, and how they are compressed."""

    path: Path
    size_bytes: int  # the size of the file on disk
    codec: str = ""  # a key of CODECS, 'zip' for an archive, or '' for a plain file
    entry: str = ""  # the table's file name within the archive
    sheet: str = ""  # the workbook's sheet, if the owner has named one

    @property
    def name(self) -> str:
        """The name by which the owner refers to the table."""
        return f"{self.path.name}#{self.entry}" if self.entry else self.path.name

    @property
    def allowed_bytes(self) -> int:
        """The memory that a reader of this file may take."""
        return min(unpacked_limit(self.size_bytes), memory_bytes())

    @contextmanager
    def opened(self) -> Iterator[IO[bytes]]:
        """The unpacked bytes. Reading raises Unclear, OSError."""
        with self.path.open("rb") as file:
            if not self.codec:
                yield file
                return
            with self._unpacking(file) as unpacked:
                yield unpacked

    @contextmanager
    def for_arrow(self) -> Iterator[Any]:
        """Like `opened`, but pyarrow unpacks the file itself if it can, which is faster. The caller
        must therefore check the unpacked size against the limit."""
        import pyarrow

        if self.codec in ("zip", "xz"):
            with self.opened() as file:
                yield file
        else:
            with pyarrow.input_stream(str(self.path), compression=self.codec or None) as file:
                yield file

    def start(self, count: int) -> bytes:
        """The first bytes. Raises Unclear, OSError."""
        with self.opened() as file:
            return file.read(count)

    def whole(self) -> Path | bytes:
        """Return the path of a plain file, or else all unpacked bytes. This is for formats that
        need random access. Raises Unclear, OSError.
        """
        if not self.codec:
            return self.path
        self.check_beginning()
        content = io.BytesIO()
        with self.opened() as file:
            while chunk := file.read(CHUNK_BYTES):
                # Leave room for one copy of the bytes.
                if lack := beyond_memory(2 * content.tell()):
                    raise Unclear(Message(f"needs {lack}", UNPACK))
                content.write(chunk)
        return content.getvalue()

    def check_beginning(self) -> None:
        """Unpack the file's beginning and discard it. This refuses a small file that expands hugely
        before it takes any memory. Raises Unclear, OSError.
        """
        # An archive's directory gives the size, which is checked already.
        if self.codec in ("", "zip"):
            return
        with self.path.open("rb") as file, self._unpacking(file) as unpacked:
            # A file may unpack to UNPACKED_BYTES, or to EXPANSION times its size if that is more.
            # So its first UNPACKED_BYTES / EXPANSION bytes should give at most UNPACKED_BYTES.
            # `check_unpacked` applies that limit to a file of size 0.
            count = 0
            while file.tell() <= UNPACKED_BYTES // EXPANSION and (
                chunk := unpacked.read(CHUNK_BYTES)
            ):
                count += len(chunk)
                sizes.check_unpacked(count, size_bytes=0)

    @contextmanager
    def _unpacking(self, file: IO[bytes]) -> Iterator[IO[bytes]]:
        import pyarrow

        with ExitStack() as stack:
            with _explain_damage():
                if self.codec == "zip":
                    stream: Any = stack.enter_context(open_zip(file)).open(self.entry)
                elif self.codec == "xz":
                    stream = lzma.LZMAFile(file)  # noqa: SIM115
                else:
                    stream = pyarrow.CompressedInputStream(file, self.codec)
            stack.enter_context(stream)
            yield stack.enter_context(io.BufferedReader(Chunks(self._counted(stream))))

    def _counted(self, stream: IO[bytes]) -> Iterator[bytes]:
        """Yield the stream's bytes. Raises Unclear once their total exceeds the file's limit."""
        count = 0
        with _explain_damage():
            while chunk := stream.read(CHUNK_BYTES // 16):
                count += len(chunk)
                sizes.check_unpacked(count, self.size_bytes)
                yield chunk


class Chunks(io.RawIOBase):
    """A file that reads from an iterator of byte strings. pyarrow reads ahead in other threads, so
    a lock makes `close` wait for a read that is under way."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = pieces
        self._rest = memoryview(b"")
        self._lock = threading.Lock()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        with self._lock:
            self._rest = self._rest or memoryview(next(self._pieces, b""))
            count = min(len(buffer), len(self._rest))
            buffer[:count] = self._rest[:count]
            self._rest = self._rest[count:]
            return count

    def close(self) -> None:
        with self._lock:
            self._pieces = iter(())
        super().close()


@contextmanager
def _explain_damage() -> Iterator[None]:
    try:
        yield
    except (zipfile.BadZipFile, lzma.LZMAError, zlib.error, EOFError, OSError) as error:
        # An OSError with a number comes from the system. Those of the decompressors have none.
        if isinstance(error, OSError) and error.errno is not None:
            raise
        raise Unclear(Message(f"is damaged or not complete ({error})", "copy it again")) from error
    except NotImplementedError as error:
        raise Unclear(Message(f"cannot be unpacked here ({error})", UNPACK)) from error


def located(source: str) -> Packed:
    """The table that PATH, PATH#SHEET, ARCHIVE#FILE or ARCHIVE#FILE#SHEET names. Raises Unclear,
    OSError."""
    name, selector = file_and_selector(source)
    path = Path(name).expanduser()
    with path.open("rb") as file:
        start = file.read(16)
        size = path.stat().st_size
        if not start.startswith(ZIP):
            codec = next((codec for codec, magic in CODECS.items() if re.match(magic, start)), "")
            return Packed(path, size, codec, sheet=selector)
        try:
            with open_zip(file) as archive:
                entries = archive.infolist()
        except ZipRefused as error:
            raise Unclear(Message(f"{error}", "save the table as .csv")) from error
    if WORKBOOK_ENTRIES & {entry.filename.lower() for entry in entries}:
        return Packed(path, size, sheet=selector)
    entry, sheet = _table_entry(path.name, entries, selector)
    is_encrypted = entry.flag_bits & 1
    if is_encrypted:
        raise Unclear(Message("has a password", UNPACK))
    # Python unpacks the other compression methods without a limit on memory.
    if entry.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
        raise Unclear(Message("is compressed in an unusual way", UNPACK))
    sizes.check_unpacked(entry.file_size, size)
    return Packed(path, size, "zip", entry.filename, sheet)


def _table_entry(
    archive: str, entries: list[zipfile.ZipInfo], selector: str
) -> tuple[zipfile.ZipInfo, str]:
    """Find the table among an archive's files. `selector` is what the owner wrote after '#'.
    Returns the file, and the rest of `selector`, which may name a sheet. Raises Unclear.
    """
    files = {
        entry.filename: entry
        for entry in entries
        if not entry.is_dir() and not BESIDE.search(entry.filename)
    }
    # On Windows, the selector may have backslashes, while names in an archive have slashes.
    selector = selector.replace(os.sep, "/")
    for name, entry in files.items():
        if selector == name or selector.startswith(f"{name}#"):
            return entry, selector[len(name) + 1 :]
    # The owner has named no file of the archive. Look for the only table, and count a file such as
    # README.txt only if there is no other. A single file is the table, whatever its name.
    tables = [name for name in files if PurePosixPath(name).suffix.lower() in TABLES]
    tables = [name for name in tables if not ABOUT.match(PurePosixPath(name).name)] or tables
    if len(files) == 1:
        tables = [*files]
    if not tables:
        raise Unclear(
            Message(
                f"has no table in it ({named([*files]) or 'it is empty'})",
                "if these are pictures, unpack them and name their folder",
            )
        )
    if len(tables) > 1:
        has = f"has no {selector}, but" if selector else "has"
        remedy = Remedy(
            f"name one of them, as in {archive}#{tables[0]:.200}",
            page="enter the name of one of them",
            field="sheet",
        )
        raise Unclear(Message(f"{has} {len(tables)} tables ({named(tables, 10)})", remedy))
    return files[tables[0]], selector
