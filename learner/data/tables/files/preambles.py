"""Finds a table between the preamble and the footer that an export program has written.

A preamble is any number of titles, and of lines with a name and a value. A `place` here is an index
into the rows. A line counts as the header of the table below it if:
- its cells are not numbers, and do not occur again in their own columns;
- the rows below it are as wide as it is, and agree in what their columns hold;
- the lines above it are not such rows.

If several lines fit, the largest table wins.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Sequence
from dataclasses import dataclass

from gossipd.inputs.columns import NUMBER, is_missing
from gossipd.inputs.missing_words import is_missing_word
from learner.data.tables.files.notation import MOSTLY, tidy
from learner.data.tables.files.quotes import Row

JUDGED_ROWS = 20  # this many rows below a line show what its columns hold
ROWS_ABOVE = 3  # a data row among this many lines above a line shows that it is inside a table
MIN_ROWS = 2  # the fewest data rows that make a table
MAX_FOOTER_LINES = 20
# To save time, the search ends once a table with more than two columns has this many rows.
LARGE_TABLE_ROWS = 1000
PAIR = 2  # the number of filled cells in a line with a name and a value
# An *amount* is a number in any notation, perhaps with a sign or a comparison: 1.234,5 or <0.1.
AMOUNT = re.compile(r"[<>≤≥=+-]*\d[\d.,]*")


@dataclass(frozen=True, slots=True)
class Header:
    """A line that may be the header of the rows below it."""

    place: int  # its index among the rows
    names: int  # the number of its filled cells
    rows: int  # the number of rows in its table

    @property
    def rank(self) -> tuple[bool, int]:
        """The key by which the best header is chosen. Lines with only a name and a value are
        probably a preamble, so any wider table wins over them."""
        return self.names > PAIR, self.names * self.rows


def find_header(rows: Sequence[Row]) -> Header | None:
    """Return the header of the largest table among rows that are not empty; None if none fits."""
    places: list[int] = []
    end = len(rows)
    for place in range(len(rows)):
        if _fits(rows, place):
            places.append(place)
        elif places and place == places[-1] + LARGE_TABLE_ROWS and _filled(rows[places[-1]]) > PAIR:
            end = place
            break
    # Each candidate's table reaches down to the next candidate.
    headers = []
    for place, next_place in itertools.pairwise([*places, end]):
        table = _same_width(rows[place + 1 : next_place])
        headers.append(Header(_first_line_of_names(rows, place), _filled(rows[place]), len(table)))
    return max(headers, key=lambda header: header.rank, default=None)


def is_inside_table(rows: Sequence[Row], place: int, *, names_at: int) -> bool:
    """Whether the line at `place`, which fits as a header, really belongs to an earlier table whose
    header is at `names_at`. Such a line may repeat the names, or be a data row without numbers that
    follows some nearly empty rows.
    """
    names = [tidy(cell) for cell in rows[names_at].cells]
    cells = [tidy(cell) for cell in rows[place].cells]
    if len(names) != len(cells):
        return False
    if names == cells:
        return True
    # Of the two lines, the header is the one that names more of the columns which have values.
    body = _same_width(rows[place + 1 : place + 1 + JUDGED_ROWS])
    columns = zip(*(record.cells for record in body), strict=True)
    has_values = [any(map(str.strip, column)) for column in columns]
    named_above = sum(map(bool, itertools.compress(names, has_values)))
    named_here = sum(map(bool, itertools.compress(cells, has_values)))
    if named_above != named_here:
        return named_above > named_here
    # Both name equally many. The line begins a new table if an empty line is above it, or if an
    # earlier line has a name and a value, as in a preamble.
    return not _follows_gap(rows, place) and not any(map(_is_name_and_value, rows[:place]))


def footer_length(rows: Sequence[Row]) -> int:
    """Count the last rows that follow an empty line, and have a remark, or a name and a value."""
    # Go up from the last row while the rows have few filled cells. The footer begins at the highest
    # of these rows that has an empty line above it.
    length = 0
    for count in range(1, min(MAX_FOOTER_LINES, len(rows) - 1) + 1):
        row = rows[-count]
        filled = _filled(row)
        if filled > PAIR or (2 * filled > len(row.cells) and not _is_name_and_value(row)):
            break
        if _follows_gap(rows, len(rows) - count):
            length = count
    return length


def has_numbers(cells: Sequence[str]) -> bool:
    """Whether a cell is a number, with either decimal mark."""
    return any(NUMBER.fullmatch(cell.strip().replace(",", ".")) for cell in cells)


def _fits(rows: Sequence[Row], place: int) -> bool:
    """Whether the row at `place` is the header of those below it."""
    row = rows[place]
    if has_numbers(row.cells) or place + MIN_ROWS >= len(rows) or _is_name_and_value(row):
        return False
    width = len(rows[place + 1].cells)
    # It names more than half of the columns, and at least two. Its width may be off by one, because
    # a separator may follow the last name, or the last cell of each row.
    if abs(len(row.cells) - width) > 1 or _filled(row) < PAIR or 2 * _filled(row) <= width:
        return False
    # If the next row has no numbers either, both may be data rows of texts. Then this row must be
    # set off by an empty or emptier line above it, and have more filled cells than all rows above.
    is_set_off = _follows_gap(rows, place) or _filled(rows[place - 1]) < _filled(row)
    if not has_numbers(rows[place + 1].cells) and not (is_set_off and _is_widest(rows, place)):
        return False
    body = _same_width(rows[place + 1 : place + 1 + JUDGED_ROWS])
    if len(body) < MIN_ROWS:
        return False

    # A name that occurs again in its column, or that means "missing", shows that the row is data.
    columns = [[tidy(record.cells[index]) for record in body] for index in range(width)]
    for name, cells in zip(map(tidy, row.cells), columns, strict=False):
        if name and (name in cells or is_missing_word(name)):
            return False
    numeric = [index for index, cells in enumerate(columns) if are_amounts(cells)]
    if not numeric:  # without numbers, only repeated values tell a table from plain text
        has_category = any(2 * len(set(cells)) <= len(cells) for cells in columns if any(cells))
        return has_category and is_set_off and _is_widest(rows, place)
    if not has_numbers(body[0].cells):  # the next row may be the header, and is tested next
        return False
    # One data row among the rows above shows that this row is inside a table. But an empty line
    # above this row suggests a new table, so then all of them must be data rows.
    above = rows[max(0, place - ROWS_ABOVE) : place]
    data_rows_above = sum(_is_record(line, width, numeric) for line in above)
    return data_rows_above < (ROWS_ABOVE if _follows_gap(rows, place) else 1)


def _is_widest(rows: Sequence[Row], place: int) -> bool:
    """Whether a row has more filled cells than any of the rows above it."""
    filled = _filled(rows[place])
    return all(_filled(rows[above]) < filled for above in reversed(range(place)))


def _first_line_of_names(rows: Sequence[Row], place: int) -> int:
    """Return the place of the first of several lines of names that end at `place`. For example, a
    line of units fits as a header, but the real names are above it.
    """
    header = rows[place]
    while not _follows_gap(rows, place):
        above = rows[place - 1]
        is_as_full = len(above.cells) == len(header.cells) and _filled(above) >= _filled(header)
        if not is_as_full or has_numbers(above.cells) or _is_name_and_value(above):
            break
        place -= 1
    return place


def _same_width(rows: Sequence[Row]) -> list[Row]:
    return [row for row in rows if len(row.cells) == len(rows[0].cells)]


def are_amounts(cells: Sequence[str]) -> bool:
    """Return whether most cells of a column that are not missing are amounts."""
    known = [cell for cell in cells if not is_missing(cell)]
    amounts = sum(AMOUNT.fullmatch(cell) is not None for cell in known)
    return amounts >= max(MIN_ROWS, MOSTLY * len(known))


def _is_record(row: Row, width: int, numeric: Sequence[int]) -> bool:
    """Whether a line could be a row of a table that has amounts in the `numeric` columns."""
    if len(row.cells) != width or 2 * _filled(row) <= width or _is_name_and_value(row):
        return False
    return any(AMOUNT.fullmatch(tidy(row.cells[index])) for index in numeric)


def _is_name_and_value(row: Row) -> bool:
    """Whether a line has a name and a value, such as 'Study:', 'Example'. A header with a colon
    after every name does not count.
    """
    cells = [cell for cell in map(tidy, row.cells) if cell]
    return bool(cells) and cells[0].endswith(":") and not cells[-1].endswith(":")


def _filled(row: Row) -> int:
    return sum(bool(cell.strip()) for cell in row.cells)


def _follows_gap(rows: Sequence[Row], place: int) -> bool:
    """Whether a row is the first one, or has an empty line above it."""
    return place == 0 or rows[place].begin > rows[place - 1].end + 1
