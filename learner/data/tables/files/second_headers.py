"""Finds further lines of column names in a table that was put together from several files.

    age,creatinine,outcome      the header
    71,1.2,home
    creatinine,age,outcome      a *second header*: the ages below it are read as creatinine
    0.9,64,home

An exact copy of the header is harmless, and `reading` leaves it out. Any other second header only
gets a note here, because stored jobs must keep their rows. Drafts and checks stop if the note
`is_clear`.

Rules kept here:
- a second header has most of the names, in any order and spelling. It is clear if it has all;
- names that are numbers do not count, since records have numbers too;
- a name is no evidence in a column whose records have it as a value, as where people name each
  other.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

import numpy

from gossipd.inputs.columns import plain
from gossipd.messages import Message
from learner.data.tables.files.cells import Cells, Mask
from learner.data.tables.files.notation import named
from learner.data.tables.files.preambles import has_numbers
from learner.data.tables.files.quotes import Row

MIN_NAMES = 2  # a record may have one cell that is also a column's name
REORDER = "give all parts of the file the same order of columns, and keep only the first names"
COMPARE = "check that the rows below have the same columns and units, and delete the line"


class SecondHeaderNote(str):
    """A note on a second header. `message` has the same text."""

    message: Message
    is_clear: bool  # whether the table is surely misread

    def __new__(cls, message: Message, is_clear: bool = False) -> SecondHeaderNote:
        note = super().__new__(cls, message)
        note.message = Message.of(message)
        note.is_clear = is_clear
        return note


def second_headers_in(notes: Iterable[str]) -> list[SecondHeaderNote]:
    """Select those of a table's notes that are on second headers."""
    return [note for note in notes if isinstance(note, SecondHeaderNote)]


def above_records(rows: Sequence[Row], header: Row) -> list[SecondHeaderNote]:
    """Return a note if one of the `rows` above the first record has the names of the `header` in
    another order. Such a row was taken for a part of the preamble, or for a subheading.
    """
    names = Counter(_plain_names(header.cells))
    if names.total() < MIN_NAMES:
        return []
    for row in rows:
        has_all_names = len(row.cells) == len(header.cells) and (
            Counter(_plain_names(row.cells)) == names
        )
        if not has_all_names or not (moved := _moved(header.cells, row.cells, names)):
            continue
        if row.begin > header.begin:
            return [_reordered(f"line {row.begin}", moved, is_clear=True)]
        finding = (
            f"line {row.begin} has the column names of line {header.begin} in another order, and"
            " the rows between them are left out"
        )
        return [SecondHeaderNote(Message(finding, f"if they are records, {REORDER}"))]
    return []


def among_records(
    columns: Mapping[str, Cells], places: Callable[[Mask], str]
) -> list[SecondHeaderNote]:
    """Return a note if some rows are second headers. `places` words the lines of rows."""
    names = Counter(_plain_names(columns))
    needed = max(MIN_NAMES, names.total() // 2 + 1)
    text_columns = [cells for cells in columns.values() if cells.numbers is None]
    is_header = _header_rows(text_columns, names, needed)
    if not is_header.any():
        return []
    # Describe the first line that moves a column, or else the first line.
    rows = numpy.flatnonzero(is_header)
    lines = list(zip(*(cells.only(rows) for cells in columns.values()), strict=True))
    is_clear = any(Counter(_plain_names(line)) >= names for line in lines)
    for line in lines:
        if moved := _moved(list(columns), line, names):
            return [_reordered(places(is_header), moved, is_clear=is_clear)]
    finding = f"column names stand among the records, and are read as one ({places(is_header)})"
    return [SecondHeaderNote(Message(finding, COMPARE), is_clear)]


def _header_rows(columns: Sequence[Cells], names: Collection[str], needed: int) -> Mask:
    """Return the mask of the rows in which `needed` columns have a name that is not their value."""
    nothing = numpy.zeros(0, numpy.bool_)
    if len(columns) < needed:
        return nothing
    # Such a row has a name in one of any `len(columns) - needed + 1` columns. Try those with the
    # fewest texts first, so that an ordinary table's ids and free texts are not searched.
    cheapest = sorted(columns, key=lambda cells: len(cells.texts))[: len(columns) - needed + 1]
    if not any(_names_among(cells.texts, names) for cells in cheapest):
        return nothing
    names_in_row = numpy.zeros(len(columns[0]), numpy.int64)
    for cells in columns:
        names_in_row += cells.rows_with(_names_among(cells.texts, names))
    is_record = names_in_row < needed
    if 2 * is_record.sum() < len(is_record):  # each header has records below it
        return nothing
    foreign_names_in_row = numpy.zeros_like(names_in_row)
    for cells in columns:
        values = cells.only(is_record).counts
        foreign = [text for text in _names_among(cells.texts, names) if text not in values]
        foreign_names_in_row += cells.rows_with(foreign)
    return foreign_names_in_row >= needed


def _names_among(texts: Iterable[str], names: Collection[str]) -> list[str]:
    return [text for text in texts if plain(text) in names]


def _plain_names(cells: Iterable[str]) -> list[str]:
    """Normalize the cells that may be names: those that are neither empty nor numbers."""
    return [plain(cell) for cell in cells if cell.strip() and not has_numbers([cell])]


def _moved(headings: Sequence[str], line: Sequence[str], names: Collection[str]) -> list[str]:
    """List the columns to which a line gives another column's name, as 'creatinine as age'."""
    return [
        f"{cell.strip()} as {heading.strip()}"
        for heading, cell in zip(headings, line, strict=True)
        if plain(cell) in names and plain(cell) != plain(heading)
    ]


def _reordered(lines: str, moved: Sequence[str], *, is_clear: bool) -> SecondHeaderNote:
    finding = (
        f"the column names stand again in another order ({lines}), so the rows below are misread:"
        f" {named(moved, 3)}"
    )
    return SecondHeaderNote(Message(finding, REORDER), is_clear)
