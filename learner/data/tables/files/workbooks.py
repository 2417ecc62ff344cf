"""The rows of a workbook's sheet, read in a process of its own whose memory is limited.

calamine fills the whole rectangle up to a sheet's last cell, and copies a text for each cell that
names it. So a few kilobytes can ask for any amount of memory, and calamine ends its process if it
gets none. Only a limit from outside holds for all four formats.

This module is that process too: the workbook is its standard input. It needs no numpy.
"""

from __future__ import annotations

import contextlib
import datetime
import os
import resource
import subprocess
import sys
from pathlib import Path
from typing import Any

import msgpack

from gossipd.inputs.limits import amount, memory_bytes, unpacked_limit
from learner.data.disk.zip_files import ZipRefused, open_zip

# A row's number, from 1, and its cells.
SheetRow = tuple[int, list[float | int | str]]
CELL_BYTES = 32  # in calamine
REFUSED, NO_MEMORY = 3, 4  # exit codes
NO_MEMORY_IN_RUST = b"memory allocation of"


class WorkbookRefused(ValueError):
    """The message says why, and what to do."""


def filled_rows(path: Path, sheet: str) -> list[SheetRow]:
    """The rows that are not empty, of this sheet or of the only one that has rows. Dates are texts
    such as 2024-03-21. Raises WorkbookRefused, OSError."""
    allowed = min(unpacked_limit(path.stat().st_size), memory_bytes())
    with path.open("rb") as file:
        done = subprocess.run(
            # -P: a module of the current folder may be called `learner` as well.
            [sys.executable, "-P", "-m", __name__, str(allowed), path.name, sheet],
            stdin=file,
            capture_output=True,
            env={**os.environ, "RUST_BACKTRACE": "0", "PYTHONIOENCODING": "utf-8:replace"},
            check=False,
        )
    if done.returncode == 0:
        return [(number, cells) for number, cells in msgpack.unpackb(done.stdout)]
    if done.returncode == NO_MEMORY or NO_MEMORY_IN_RUST in done.stderr:
        raise WorkbookRefused(
            f"needs more than {amount(allowed)} of memory, which is the limit for a workbook of its"
            " size. Is there a cell far from the table? Ctrl+End goes to the last one; delete it,"
            " or save the table as .csv"
        )
    said = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    if done.returncode == REFUSED:
        raise WorkbookRefused(said)
    raise WorkbookRefused(_unreadable(said or f"its reader ended with {done.returncode}"))


def _unreadable(reason: object) -> str:
    return f"is no readable workbook ({' '.join(str(reason).split()):.200}); save it as .csv"


def _read(allowed_bytes: int, name: str, wanted: str) -> list[SheetRow]:
    """Raises WorkbookRefused, MemoryError."""
    from python_calamine import CalamineError, CalamineWorkbook

    file = sys.stdin.buffer
    filled: list[str] = []
    rows: list[SheetRow] = []
    try:
        if file.read(2) == b"PK":
            open_zip(file, allowed_bytes).close()
        file.seek(0)
        book = CalamineWorkbook.from_filelike(file)
        for sheet_name in [wanted] if wanted else book.sheet_names:
            sheet = book.get_sheet_by_name(sheet_name)
            if sheet.end is not None and sheet.end[0] > 0:
                filled.append(sheet_name)
                rows = _rows(sheet, allowed_bytes) if len(filled) == 1 else []
            del sheet  # before the next one takes its memory
    except ZipRefused as error:
        raise WorkbookRefused(f"{error}; save it as .csv") from error
    except CalamineError as error:
        if "Cell limit exceeded" in str(error):  # its own limit is 3 GB
            raise MemoryError from error
        raise WorkbookRefused(_unreadable(error)) from error
    if len(filled) != 1:
        example = " ".join(next(iter(filled), "SHEET").splitlines())
        raise WorkbookRefused(
            f"{len(filled)} sheets have rows; name one of them, as in {name}#{example}"
        )
    return rows


def _rows(sheet: Any, allowed_bytes: int) -> list[SheetRow]:
    """Each row begins with column A. Raises MemoryError, also where the system has no limit."""
    (first, left), (last, right) = sheet.start, sheet.end
    if (last + 1) * (right + 1 - left) * CELL_BYTES > allowed_bytes:
        raise MemoryError
    rows: list[SheetRow] = []
    for number, cells in enumerate(sheet.iter_rows(), 1):  # also the empty rows above
        if number > first and cells.count("") < len(cells):
            plain = [cell if type(cell) in (float, int, str) else _text(cell) for cell in cells]
            rows.append((number, [""] * (right + 1 - len(plain)) + plain))
            if len(rows) * (right + 1) * CELL_BYTES > allowed_bytes:
                raise MemoryError
    return rows


def _text(cell: Any) -> str:
    if isinstance(cell, datetime.datetime):
        return cell.date().isoformat()
    return "" if cell is None else str(cell)


def main() -> int:
    """Write the rows to standard output, or one line to standard error. Returns the exit code."""
    allowed, name, sheet = sys.argv[1:]
    for kind, most in ((resource.RLIMIT_CORE, 0), (resource.RLIMIT_DATA, int(allowed))):
        with contextlib.suppress(ValueError, OSError):  # the limit is lower already
            resource.setrlimit(kind, (most, most))
    try:
        sys.stdout.buffer.write(msgpack.packb(_read(int(allowed), name, sheet)))
    except MemoryError:
        return NO_MEMORY
    except WorkbookRefused as error:
        print(error, file=sys.stderr)
        return REFUSED
    return 0


if __name__ == "__main__":
    sys.exit(main())
