"""Splits a text file into rows, and detects stray quotation marks.

For any CSV reader, a cell that begins with a quotation mark goes on until the next mark. But some
exports do not quote their cells, and a cell may just happen to begin with such a mark. All rows up
to the next mark would then vanish into one cell. So a mark counts as stray if:
- no mark closes it; or
- the closing mark is in the middle of a cell, and either the joined row has the wrong width, or its
  lines are equally wide; or
- the lines between the marks look like rows: they have as many cells as the first line, and numbers
  in the same columns.
"""

from __future__ import annotations

import csv
import functools
import re
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from gossipd.inputs.columns import NUMBER
from gossipd.messages import Message
from learner.data.tables.files.notation import Unclear

# The lines between two marks count as rows if SURE_NUMBERS numbers are in the expected columns or,
# in a table without numbers, if there are SURE_LINES lines.
SURE_NUMBERS = 3
SURE_LINES = 5
ALIKE = 0.8  # this fraction of those lines must have the right width; titles may be among them
# After a stray mark, the lines that it had swallowed are read again. With many stray marks, that
# would take quadratic time. So the reread lines are limited to MAX_AGAIN, plus TIMES_AGAIN times
# the lines read so far, plus the lines of one longest row at 8 characters each.
MAX_AGAIN = 100_000
TIMES_AGAIN = 20


@dataclass(frozen=True, slots=True)
class Row:
    """The cells of a row, and its first and last line (from 1)."""

    cells: Sequence[str]
    begin: int
    end: int
    has_stray_quote: bool = False


class _Lines:
    """An iterator of lines for a CSV reader. It remembers the lines of the current row in `taken`,
    and can take lines back to give them again. It pretends to end if a row exceeds `most`
    characters.
    """

    def __init__(self, lines: Iterable[str], most: int) -> None:
        self._new = iter(lines)
        self._taken_back = deque[str]()  # these lines come first
        self._most = most
        self.taken: list[str] = []  # the caller empties this before each row
        self.has_ended = False  # whether the lines have ended, really or not, in the current row
        self._length = 0  # the characters in `taken`

    def __iter__(self) -> _Lines:
        return self

    def __next__(self) -> str:
        if not self.taken:  # a new row begins
            self.has_ended = False
            self._length = 0
        if self._length > self._most:
            line = ""
        else:
            line = self._taken_back.popleft() if self._taken_back else next(self._new, "")
        if not line:
            self.has_ended = True
            raise StopIteration
        self._length += len(line)
        self.taken.append(line)
        return line

    def take_back(self, lines: Sequence[str]) -> None:
        self._taken_back.extendleft(reversed(lines))


def rows_in(
    lines: Iterable[str],
    separator: str,
    *,
    longest: int,
    is_whole: bool = True,
    above: int = 0,
    width: int = 0,
) -> Iterator[Row]:
    """Yield the rows. Every line is in exactly one row; an empty line has no cells. Raises Unclear.

    - `longest`: after this many characters, a quotation mark counts as not closed.
    - `is_whole`: false if the lines are only the beginning of the file.
    - `above`: the number of the file's lines before these lines.
    - `width`: the number of cells in a row. With 0, each row is compared with the row above it.
    """
    source = _Lines(lines, longest)
    last_line = above
    reread_lines = 0
    is_width_given = bool(width)
    reader = csv.reader(source, delimiter=separator)
    while True:
        source.taken = taken = list[str]()
        try:
            cells = next(reader, None)
        except csv.Error as error:
            raise Unclear(f"line {last_line + 1} cannot be read: {error}") from None
        if cells is None:
            return
        is_stray = False
        # If the reader has run out of lines within a row, a quotation mark is still open. The rest
        # of the file may close it, so stop here, unless the lines look like rows.
        if source.has_ended and not is_whole and not _are_rows(taken[1:], separator):
            return
        # After a stray mark, the first line is a row by itself, and the others are read again.
        if source.has_ended or (len(taken) > 1 and _is_stray(taken, cells, separator, width)):
            cells = _cells(taken[0], separator)
            is_stray = True
            reread_lines += len(taken) - 1
            if reread_lines > MAX_AGAIN + TIMES_AGAIN * last_line + longest // 8:
                raise Unclear(
                    Message(
                        f"line {last_line + 1} and many before it have a quotation mark that is not"
                        " closed",
                        "export the table again, with quotes around its texts",
                    )
                )
            source.take_back(taken[1:])
            del taken[1:]
        yield Row(cells, last_line + 1, last_line + len(taken), is_stray)
        last_line += len(taken)
        if cells and not is_width_given:
            width = len(cells)


def _is_stray(lines: Sequence[str], cells: Sequence[str], separator: str, width: int) -> bool:
    """Whether `lines`, which a CSV reader takes for one row with these `cells`, are really several
    rows. `width` is the number of cells in the table, or in the row above.
    """
    # Split each line by itself. The lines look like rows if the first is as wide as the table or as
    # the joined row, and most later lines have its width.
    first_cells = _cells(lines[0], separator)
    is_first_a_row = len(first_cells) > 1 and len(first_cells) >= min(width, len(cells))
    later_rows = (
        [_cells(line, separator) for line in lines[1:] if line.strip()] if is_first_a_row else []
    )
    same_width_rows = [row for row in later_rows if len(row) == len(first_cells)]
    are_rows = bool(same_width_rows) and len(same_width_rows) >= ALIKE * len(later_rows)
    if not _is_closed_well(lines, separator):
        return are_rows or len(cells) != width
    if not are_rows:
        return False
    # The quoting is valid, but the lines look like rows too, so more evidence is needed.
    number_columns = [place for place, cell in enumerate(first_cells) if _is_number(cell)]
    matching_numbers = sum(
        _is_number(row[place]) for row in same_width_rows for place in number_columns
    )
    only_first_line_fits = len(first_cells) == width and len(cells) != width
    if only_first_line_fits or matching_numbers >= SURE_NUMBERS:
        return True
    return (
        not number_columns
        and len(same_width_rows) >= SURE_LINES
        and len(same_width_rows) == len(later_rows)
    )


def _is_closed_well(lines: Sequence[str], separator: str) -> bool:
    """Return whether the lines are a valid CSV row, in which each closing mark ends its cell."""
    try:
        next(csv.reader(lines, delimiter=separator, strict=True))
    except csv.Error:
        return False
    return True


def _are_rows(lines: Sequence[str], separator: str) -> bool:
    """Return whether most lines that are not empty have the same number of cells, at least two."""
    widths = Counter(len(_cells(line, separator)) for line in lines if line.strip())
    return any(width > 1 and count >= ALIKE * widths.total() for width, count in widths.items())


def _is_number(cell: str) -> bool:
    return NUMBER.fullmatch(cell.strip().replace(",", ".")) is not None


def _cells(line: str, separator: str) -> list[str]:
    """Split a single line into cells. A quotation mark that it does not close is plain text."""
    line = line.rstrip("\r\n")
    if '"' not in line:
        return line.split(separator)
    matches = _cell_pattern(separator).findall(line + separator)
    return [quoted.replace('""', '"') + rest + plain for quoted, rest, plain in matches]


@functools.cache
def _cell_pattern(separator: str) -> re.Pattern[str]:
    """Return the pattern of one cell and the separator after it. Its three groups are the text
    within quotation marks, any text after the closing mark, and the text of a cell without quoting.
    """
    mark = re.escape(separator)
    return re.compile(rf'(?:"((?:[^"]++|"")*+)"([^{mark}]*+)|([^{mark}]*+)){mark}')
