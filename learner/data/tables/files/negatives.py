"""Decides where in a table a cell such as (1.2) is a negative number (`gossipd.inputs.negatives`).

It is one in a column that mostly has numbers. But small whole numbers in brackets are labels if
their column has no other number, or if they count the columns of a row. A job that declares the
column a number still reads them as negative (`learner.data.tables.converting`).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from gossipd.inputs.columns import is_missing, number
from gossipd.inputs.missing_words import is_missing_word
from gossipd.inputs.negatives import BEFORE_MINUS, IN_BRACKETS, LABEL, with_minus
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.notation import FORMATTED, tidy
from learner.data.tables.files.quotes import Row

# The search for the header looks at the first rows. A sheet's further rows are left as they are,
# because converting their cells to texts is slow.
FIRST_CELLS = 100_000
MIN_FIRST_ROWS = 100


def signed_column(name: str, cells: Cells, notes: list[str]) -> Cells:
    """Rewrite the negative numbers of a column in standard form. Brackets can also mark an
    estimate, and a last minus an open range, so their reading is added to the `notes`."""
    changed = {text: signed for text in cells.texts if (signed := with_minus(text)) != text}
    if not changed:
        return cells
    known = [text for text in cells.texts if not is_missing(text) and not is_missing_word(text)]
    numbers = [text for text in known if _is_number(changed.get(text, text))]
    if 2 * len(numbers) <= len(known) or all(map(LABEL.fullmatch, numbers)):
        return cells
    if all(map(BEFORE_MINUS.fullmatch, numbers)):  # open ranges, such as 18.5- and 25.0-
        return cells
    if any(map(BEFORE_MINUS.fullmatch, changed)):
        notes.append(f"{name} has numbers that end with a minus, which are read as negative")
    if any(map(IN_BRACKETS.fullmatch, changed)):
        notes.append(f"{name} has numbers in brackets, which are read as negative")
    return cells.with_texts(lambda text: changed.get(text, text))


def _is_number(text: str) -> bool:
    return number(text) is not None or FORMATTED.fullmatch(text) is not None


def signed_rows(rows: Sequence[Row]) -> list[Row]:
    """Rewrite the negative numbers in a file's first rows, so that no record looks like names."""
    count = max(MIN_FIRST_ROWS, FIRST_CELLS // max((len(row.cells) for row in rows), default=1))
    return [*map(_signed_row, rows[:count]), *rows[count:]]


def _signed_row(row: Row) -> Row:
    cells = [tidy(cell) for cell in row.cells]
    labels = [int(label[1]) for cell in cells if (label := LABEL.fullmatch(cell))]
    if len(labels) > 1 and labels == [*range(1, len(labels) + 1)]:
        return row
    signed_cells = [
        signed if (signed := with_minus(cell)) != cell and _is_bare(signed) else written
        for cell, written in zip(cells, row.cells, strict=True)
    ]
    return replace(row, cells=signed_cells)


def _is_bare(text: str) -> bool:
    """Whether a number has no unit. With one, it may be a column's name, such as "–20 °C"."""
    return text[-1].isdecimal()
