"""Reads the rows of a sheet in an Excel or OpenDocument workbook.

A small file can take any amount of memory: the library, calamine, fills the whole rectangle up to a
sheet's last cell, and copies a shared text for each cell that uses it. So a child process with
limited memory (`limited`) runs this module as a script. It needs no numpy.
"""

from __future__ import annotations

import datetime
import sys
from typing import IO, TYPE_CHECKING, Any

from gossipd.inputs.limits import amount
from gossipd.messages import Message, Remedy
from learner.data.disk import limited
from learner.data.disk.limited import Refused
from learner.data.disk.zip_files import ZipRefused, open_zip

if TYPE_CHECKING:
    from learner.data.tables.files.packing import Packed

# A row's number, from 1, and its cells. A date, a time or a truth value is sent as a list with one
# text, to tell it from an ordinary text.
SheetRow = tuple[int, list[float | int | str | list[str]]]
CELL_BYTES = 32  # the memory of one cell in calamine


def filled_rows(packed: Packed) -> list[SheetRow]:
    """Return the rows that are not empty, from the sheet that the owner named, or else from the
    only sheet that has rows. Raises Refused (with a message for the owner), Unclear, OSError.
    """
    try:
        # This starts the child, which calls `_read`. `whole()` is the file's path, or its unpacked
        # bytes if it is compressed.
        rows = limited.answer_of(
            __name__, packed.whole(), packed.allowed_bytes, packed.name, packed.sheet
        )
    except MemoryError:
        raise Refused(
            Message(
                f"needs more than {amount(packed.allowed_bytes)} of memory, which is the limit for"
                " a workbook of its size. Is there a cell far from the table? Ctrl+End goes to the"
                " last one",
                "delete it, or save the table as .csv",
            )
        ) from None
    except limited.ReaderFailed as error:
        raise Refused(_unreadable(error)) from None
    return [(number, cells) for number, cells in rows]


def _unreadable(reason: object) -> str:
    return f"is no readable workbook ({limited.in_one_line(reason)}); save it as .csv"


def _read(file: IO[bytes], allowed_bytes: int, name: str, wanted: str) -> list[SheetRow]:
    """The child's part of `filled_rows`. `wanted` is the sheet's name or '', and `name` is the
    file's name, for messages. Raises Refused, MemoryError.
    """
    from python_calamine import CalamineError, CalamineWorkbook

    filled: list[str] = []  # the names of the sheets that have rows
    rows: list[SheetRow] = []
    try:
        # Most formats are zip archives. Opening one checks that it is not too large when unpacked.
        if file.read(2) == b"PK":
            open_zip(file, allowed_bytes).close()
        file.seek(0)
        book = CalamineWorkbook.from_filelike(file)
        if wanted and wanted not in book.sheet_names:
            choose = f"name one of: {limited.in_one_line(', '.join(book.sheet_names))}"
            raise Refused(Message(f"has no sheet {wanted!r:.80}", choose, field="sheet"))
        for sheet_name in [wanted] if wanted else book.sheet_names:
            sheet = book.get_sheet_by_name(sheet_name)
            # `end` is the (row, column) of the last cell, from 0. A single row is no table.
            if sheet.end is not None and sheet.end[0] > 0:
                filled.append(sheet_name)
                # A second sheet with rows is an error (see below), so then no rows are needed.
                rows = _rows(sheet, allowed_bytes) if len(filled) == 1 else []
            del sheet  # free it before the next sheet takes memory
    except ZipRefused as error:
        raise Refused(Message(f"{error}", "save it as .csv")) from error
    except CalamineError as error:
        if "Cell limit exceeded" in str(error):  # its own limit is 3 GB
            raise MemoryError from error
        raise Refused(_unreadable(error)) from error
    if len(filled) != 1:
        example = " ".join(next(iter(filled), "SHEET").splitlines())
        names = f" ({' '.join(', '.join(filled).split()):.300})" if filled else ""
        remedy = Remedy(
            f"name one of them, as in {name}#{example}",
            page="enter the name of one of them",
            field="sheet",
        )
        raise Refused(Message(f"{len(filled)} sheets have rows{names}", remedy))
    return rows


def _rows(sheet: Any, allowed_bytes: int) -> list[SheetRow]:
    """Return the rows that are not empty. calamine omits empty columns on the left, so each row is
    padded to begin at column A. This raises MemoryError itself if the rows are too large, because
    some systems cannot limit a process.
    """
    first_row, first_column = sheet.start
    last_row, last_column = sheet.end
    width = last_column + 1
    if (last_row + 1) * (width - first_column) * CELL_BYTES > allowed_bytes:
        raise MemoryError
    rows: list[SheetRow] = []
    for number, cells in enumerate(sheet.iter_rows(), 1):  # also the empty rows above
        if number > first_row and cells.count("") < len(cells):
            plain = [cell if type(cell) in (float, int, str) else _other(cell) for cell in cells]
            rows.append((number, [""] * (width - len(plain)) + plain))
            if len(rows) * width * CELL_BYTES > allowed_bytes:
                raise MemoryError
    return rows


def _other(cell: Any) -> str | list[str]:
    """Convert a cell that is neither a number nor a text. A date loses its time of day."""
    if isinstance(cell, datetime.datetime):
        return [cell.date().isoformat()]
    return "" if cell is None else [str(cell)]


if __name__ == "__main__":
    sys.exit(limited.serve(_read))
