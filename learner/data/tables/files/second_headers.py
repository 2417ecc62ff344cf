"""Finds further lines of column names in a table that was put together from several files.

    age,creatinine,outcome      the header
    71,1.2,home
    creatinine,age,outcome      a *second header*: the ages below it are read as creatinine
    0.9,64,home

An exact copy of the header is harmless, and `reading` leaves it out. Any other second header only
gets a note here, because stored jobs must keep their rows. The note `is_misread` if that header and
the rows below it are read as records. Drafts, checks and training then stop (`matching`).

Rules kept here:
- a second header has most of the names, in any order and spelling;
- names that are numbers do not count, since records have numbers too;
- a name is no evidence in a column whose records have it as a value, as where people name each
  other;
- a part with other columns or another separator is left out, as a preamble or a footer. If records
  follow its names, the owner is asked, because it may also be a summary;
- a line without any of the names is a second header if it has different words in all columns of
  numbers, and no value of a record in the others.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

import numpy

from gossipd.inputs.columns import is_missing, plain
from gossipd.inputs.missing_words import is_missing_word
from gossipd.messages import Message
from learner.data.tables.files.cells import Cells, Mask
from learner.data.tables.files.notation import named
from learner.data.tables.files.preambles import LARGE_TABLE_ROWS, are_amounts, has_numbers
from learner.data.tables.files.quotes import Row

MIN_NAMES = 2  # a record may have one cell that is also a column's name
REORDER = "give all parts of the file the same order of columns, and keep only the first names"
ALIGN = "give all parts of the file the same columns and separator, and keep only the first names"
SEPARATORS = ";\t|,"  # those that another part of the file may have
COMPARE = "check that the rows below have the same columns and units, and delete the line"


class SecondHeaderNote(str):
    """A note on a second header. `message` has the same text."""

    message: Message
    is_misread: bool  # if not, the other part is left out

    def __new__(cls, message: Message, is_misread: bool = False) -> SecondHeaderNote:
        note = super().__new__(cls, message)
        note.message = Message.of(message)
        note.is_misread = is_misread
        return note


def second_headers_in(notes: Iterable[str]) -> list[SecondHeaderNote]:
    """Select those of a table's notes that are on second headers."""
    return [note for note in notes if isinstance(note, SecondHeaderNote)]


def above_records(rows: Sequence[Row], header: Row) -> list[SecondHeaderNote]:
    """Return a note if one of the `rows` above the first record has the names of the `header` in
    another order, or is the header of an earlier part. Such a row was taken for a part of the
    preamble, or for a subheading.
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
            return [_reordered(f"line {row.begin}", moved)]
        finding = (
            f"line {row.begin} has the column names of line {header.begin} in another order, and"
            " the rows between them are left out"
        )
        return [SecondHeaderNote(Message(finding, f"if they are records, {REORDER}"))]
    preamble = [row for row in rows if row.begin < header.begin]
    place = header_of_other_part([row.cells for row in preamble], header.cells)
    if place is None:
        return []
    finding = (
        f"line {preamble[place].begin} has column names too, but the table is read from line"
        f" {header.begin} on, so {_lines_are(len(preamble) - place - 1)} left out between them"
    )
    return [SecondHeaderNote(Message(finding, f"if they are records, {ALIGN}"))]


def header_of_other_part(lines: Sequence[Sequence[str]], headings: Sequence[str]) -> int | None:
    """Search lines that are not in the table for one that has most of its `headings`, and a record
    of its own width below it. Each line is given by its cells. Returns that line's index, or None.
    """
    names = set(_plain_names(headings))
    split_lines = [_split_again(cells) for cells in lines]
    for place, (cells, below) in enumerate(itertools.pairwise(split_lines)):
        if len(cells) != len(below) or below[0].startswith("#"):  # a comment is no record
            continue
        own_names = set(_plain_names(cells))
        needed = max(MIN_NAMES, min(len(names), sum(map(bool, cells))) // 2 + 1)
        if len(own_names & names) >= needed > len(names.intersection(map(plain, below))):
            return place
    return None


def among_left_out(
    lines: Sequence[Sequence[str]], numbers: Sequence[int], headings: Sequence[str]
) -> list[SecondHeaderNote]:
    """Return a note if the `lines` that were taken for remarks seem to be a further part of the
    table. `numbers` are their line numbers.
    """
    place = header_of_other_part(lines, headings)
    if place is not None:
        finding = (
            f"column names stand again (line {numbers[place]}), with other columns or another"
            f" separator, so {_lines_are(len(lines) - place - 1)} left out below them"
        )
        return [SecondHeaderNote(Message(finding, f"if they are records, {ALIGN}"))]
    records = [
        number
        for number, cells in zip(numbers, map(_split_again, lines), strict=True)
        if len(cells) == len(headings) and has_numbers(cells)
    ]
    if not records:
        return []
    finding = (
        f"{_lines_are(len(records))} left out because of another separator (from line {records[0]})"
    )
    return [SecondHeaderNote(Message(finding, f"if they are records, {ALIGN}"))]


def _split_again(cells: Sequence[str]) -> Sequence[str]:
    """Split a line at another separator, if that gives more cells."""
    text = " ".join(cells)
    return max([cells, *(text.split(separator) for separator in SEPARATORS)], key=len)


def _lines_are(count: int) -> str:
    return "1 line is" if count == 1 else f"{count} lines are"


def among_records(
    columns: Mapping[str, Cells], places: Callable[[Mask], str]
) -> list[SecondHeaderNote]:
    """Return a note if some rows are second headers. `places` words the lines of rows."""
    names = Counter(_plain_names(columns))
    needed = max(MIN_NAMES, names.total() // 2 + 1)
    text_columns = [cells for cells in columns.values() if cells.numbers is None]
    is_header = _header_rows(text_columns, names, needed)
    if not is_header.any():
        return _in_other_words(list(columns.values()), places)
    # Describe the first line that moves a column, or else the first line.
    rows = numpy.flatnonzero(is_header)
    lines = list(zip(*(cells.only(rows) for cells in columns.values()), strict=True))
    for line in lines:
        if moved := _moved(list(columns), line, names):
            return [_reordered(places(is_header), moved)]
    finding = f"column names stand among the records, and are read as one ({places(is_header)})"
    return [SecondHeaderNote(Message(finding, COMPARE), is_misread=True)]


def _in_other_words(
    columns: Sequence[Cells], places: Callable[[Mask], str]
) -> list[SecondHeaderNote]:
    """Return a note if a row between records looks like a header that has none of the names."""
    # A column that was read as numbers has no word in any row. That ends most searches.
    numbers = (cells.numbers for cells in columns if cells.numbers is not None)
    if not columns or any(numpy.isfinite(column).any() for column in numbers):
        return []
    numeric: list[Cells] = []
    others: list[Cells] = []
    for cells in columns:
        is_numeric = are_amounts(list(cells.only(slice(LARGE_TABLE_ROWS))))
        (numeric if is_numeric else others).append(cells)
    if len(numeric) < MIN_NAMES:
        return []
    is_header = numpy.ones(len(columns[0]), numpy.bool_)
    # The first row is a matter of `headings`, and the last one has no records below it.
    is_header[[0, -1]] = False
    for cells in numeric:
        is_header &= cells.rows_with(filter(_is_word, cells.texts))
        if not is_header.any():
            return []
    for cells in others:
        values = cells.only(~is_header).counts
        is_header &= ~cells.rows_with(filter(None, values))
    # Names differ from each other. A record repeats a word such as "refused".
    rows = numpy.flatnonzero(is_header)
    lines = zip(*(cells.only(rows) for cells in numeric), strict=True)
    is_header[rows] = [len(set(line)) == len(line) for line in lines]
    if not is_header.any():
        return []
    finding = (
        f"a row has words in all columns of numbers ({places(is_header)}), and is read as a record"
    )
    message = Message(finding, f"if these are column names, {COMPARE}", "else empty these cells")
    return [SecondHeaderNote(message, is_misread=True)]


def _is_word(text: str) -> bool:
    """Whether a cell may be a name: it begins with a letter, and does not mean "missing"."""
    begins_with_letter = text.lstrip('\ufeff"')[:1].isalpha()
    return begins_with_letter and not is_missing(text) and not is_missing_word(text)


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


def _reordered(lines: str, moved: Sequence[str]) -> SecondHeaderNote:
    finding = (
        f"the column names stand again in another order ({lines}), so the rows below are misread:"
        f" {named(moved, 3)}"
    )
    return SecondHeaderNote(Message(finding, REORDER), is_misread=True)
