"""Reads the rows of a sheet in an Excel or OpenDocument workbook.

A small file can take any amount of memory: the library, calamine, fills the whole rectangle up to a
sheet's last cell, and copies a shared text for each cell that uses it. So a child process with
limited memory (`limited`) runs this module as a script. It needs no numpy.
"""

from __future__ import annotations

import datetime
import sys
import zipfile
from collections.abc import Container
from decimal import Decimal
from typing import IO, TYPE_CHECKING, Any
from xml.etree.ElementTree import ParseError

from gossipd.inputs.limits import amount
from gossipd.inputs.preparation import CHECKED
from gossipd.messages import Message, Remedy
from learner.data.disk import limited
from learner.data.disk.limited import Refused
from learner.data.disk.zip_files import ZipRefused, open_zip
from learner.data.tables.files.per_cent_formats import Place, per_cent_cells

if TYPE_CHECKING:
    from learner.data.tables.files.packing import Packed

# A row's number, from 1, and its cells. A date, a time, a truth value or a per cent is sent as a
# list with one text, to tell it from an ordinary text.
SheetRow = tuple[int, list[float | int | str | list[str]]]
CELL_BYTES = 32  # the memory of one cell in calamine


def filled_rows(packed: Packed, preparation: int) -> list[SheetRow]:
    """Return the rows that are not empty, from the sheet that the owner named, or else from the
    only sheet that has rows. Raises Refused (with a message for the owner), Unclear, OSError.
    """
    try:
        # This starts the child, which calls `_read`. `whole()` is the file's path, or its unpacked
        # bytes if it is compressed.
        rows = limited.answer_of(
            __name__,
            packed.whole(),
            packed.allowed_bytes,
            packed.name,
            packed.sheet,
            str(preparation),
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


def _read(
    file: IO[bytes], allowed_bytes: int, name: str, wanted: str, preparation: str
) -> list[SheetRow]:
    """The child's part of `filled_rows`. `wanted` is the sheet's name or '', and `name` is the
    file's name, for messages. Raises Refused, MemoryError.
    """
    from python_calamine import CalamineError, CalamineWorkbook

    filled: list[str] = []  # the names of the sheets that have rows
    rows: list[SheetRow] = []
    try:
        # Most formats are zip archives. Opening one checks that it is not too large when unpacked.
        archive = open_zip(file, allowed_bytes) if file.read(2) == b"PK" else None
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
                if len(filled) == 1:
                    per_cents = _per_cents(archive, sheet_name, int(preparation))
                    rows = _rows(sheet, allowed_bytes, per_cents)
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


def _per_cents(archive: zipfile.ZipFile | None, sheet: str, preparation: int) -> set[Place]:
    """Return the places of the cells that are read as per cent. Raises Refused."""
    if archive is None or preparation < CHECKED:
        return set()
    try:
        return per_cent_cells(archive, sheet)
    except (KeyError, ValueError, ParseError, zipfile.BadZipFile) as error:
        raise Refused(_unreadable(f"its formats are damaged: {error}")) from error


def _rows(sheet: Any, allowed_bytes: int, per_cents: Container[Place]) -> list[SheetRow]:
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
            padded = [""] * (width - len(plain)) + plain
            for index, cell in enumerate(padded if per_cents else ()):
                if (number, index + 1) in per_cents and isinstance(cell, int | float):
                    padded[index] = [_per_cent_text(cell)]
            rows.append((number, padded))
            if len(rows) * width * CELL_BYTES > allowed_bytes:
                raise MemoryError
    return rows


def _per_cent_text(fraction: float) -> str:
    """'55%' for 0.55, without the rounding error of 0.55 * 100."""
    return f"{Decimal(repr(fraction)).scaleb(2):f}%"


def _other(cell: Any) -> str | list[str]:
    """Convert a cell that is neither a number nor a text. A date loses its time of day."""
    if isinstance(cell, datetime.datetime):
        return [cell.date().isoformat()]
    return "" if cell is None else [str(cell)]


if __name__ == "__main__":
    sys.exit(limited.serve(_read))
