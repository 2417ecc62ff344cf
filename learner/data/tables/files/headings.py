"""Decides where the records of a text file or a sheet begin (`find_start`).

    Export of 3 May                     a preamble (`preambles`)
    Q1,Q2                               the header, which has the column names
    How old are you?,Do you smoke?      a *subheading*: wording, units or ids below the header
    71,No                               the first record

A `place` here is a row's index. Stored jobs depend on their column names and rows. So each version
of the preparation keeps its rules, and only those from SUBHEADINGS on leave subheadings out.
"""

from __future__ import annotations

import contextlib
import itertools
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from gossipd.inputs.columns import NUMBER, is_missing, number
from gossipd.inputs.missing_words import is_missing_word
from gossipd.inputs.preparation import SIGNED, SPACED, SUBHEADINGS, WHOLE
from gossipd.messages import Message
from learner.data.tables.files import second_headers
from learner.data.tables.files.negatives import signed_rows
from learner.data.tables.files.notation import (
    SHOWN_LINES,
    LeftOutNote,
    Unclear,
    has_spaced_number,
    in_lines,
    named,
    tidy,
)
from learner.data.tables.files.preambles import (
    AMOUNT,
    LARGE_TABLE_ROWS,
    are_amounts,
    find_header,
    has_numbers,
    is_inside_table,
)
from learner.data.tables.files.quotes import Row

MAX_TITLES = 50  # the number of rows that are tried as the header
MAX_SUBHEADINGS = 8  # all later rows are surely records, and show what the columns hold
# A row is a subheading if it contradicts at least this many more columns than it fits. One is not
# enough, because a record may have an odd cell.
MIN_CONTRADICTIONS = 2


@dataclass(frozen=True, slots=True)
class Start:
    """How a table begins."""

    names: tuple[str, ...]
    first_record: int  # its index among the rows
    has_preamble: bool  # whether its preamble has more than titles and comments
    notes: tuple[str, ...]  # tell the owner about the other lines above the records


def find_start(rows: Sequence[Row], preparation: int) -> Start:
    """Find the column names and the first record among rows that are not empty. Raises Unclear."""
    if preparation >= SIGNED:
        rows = signed_rows(rows)
    # Measure the preamble with the rules from before SUBHEADINGS. The newer ones could take a title
    # for the header, and the real header for its subheading.
    preamble_length = _preamble_length(rows, min(preparation, SPACED))
    if preamble_length:
        place, names = _header_from(rows, preamble_length, preparation)
    else:
        place, names = _header_below_titles(rows, preparation)
    notes: list[str] = []
    if place:
        line = rows[place].begin
        notes.append(LeftOutNote(f"the column names are in line {line}; what is above is left out"))

    first_record = place + 1
    subheadings, doubtful = _subheadings(rows[first_record:], len(names))
    if subheadings:
        lines = in_lines([row.begin for row in subheadings[:SHOWN_LINES]], len(subheadings))
        if preparation >= SUBHEADINGS:
            first_record += len(subheadings)
            names = _with_options(names, subheadings[0])
            notes.append(LeftOutNote(f"headings below the column names are left out ({lines})"))
        else:
            notes.append(f"further headings seem to be read as records ({lines}): delete them")
    if doubtful:
        notes.append(f"line {doubtful.begin} is read as a record: delete it if it has headings")
    notes += second_headers.above_records(rows[:first_record], header=rows[place])
    return Start(names, first_record, bool(preamble_length), tuple(notes))


def _subheadings(below: Sequence[Row], width: int) -> tuple[list[Row], Row | None]:
    """Return the subheadings at the top of the rows `below` a header. Also return the row after
    them if it may be either a subheading or a record."""
    rows = [row for row in below[:LARGE_TABLE_ROWS] if len(row.cells) == width]
    # In a short table, the second half is taken for records.
    first_sure_record = min(MAX_SUBHEADINGS, (len(rows) + 1) // 2)
    subheadings: list[Row] = []
    for row in below[:first_sure_record]:
        if len(row.cells) != width:
            break
        # No row of another width has come yet, so `rows` and `below` agree up to this place.
        place = len(subheadings)
        if _numbers_the_columns(row):
            # A record may be 1, 2, 3 too. So take this row for a subheading only if it follows
            # another one, or if one of its numbers is foreign to its column.
            columns = (_column(rows[place + 1 :], index) for index in range(width))
            if not subheadings and not any(map(_is_foreign_to, columns, map(tidy, row.cells))):
                break
        else:
            contradictions = _count_contradictions(rows, place, first_sure_record)
            if contradictions < MIN_CONTRADICTIONS:
                break
            if contradictions - _count_fits(row, rows[first_sure_record:]) < MIN_CONTRADICTIONS:
                return subheadings, row
        subheadings.append(row)
    return subheadings, None


def _count_contradictions(rows: Sequence[Row], place: int, first_sure_record: int) -> int:
    """Count the columns that the row at `place` contradicts: it has a text that no record has, in a
    column of amounts or of repeated values.
    """
    records = rows[first_sure_record:]
    count = 0
    for index, cell in enumerate(map(_value_or_empty, rows[place].cells)):
        if not cell or _is_number(cell) or any(tidy(row.cells[index]) == cell for row in records):
            continue
        column = _column(records, index)
        counts = Counter(_column(rows, index))
        # The text is a new class if it occurs once, while every value of the records repeats. If it
        # occurs more often, it may belong to the first records of a sorted table.
        is_new_class = counts[cell] == 1 and min(map(counts.__getitem__, column), default=0) > 1
        count += are_amounts(column) or is_new_class
    return count


def _count_fits(row: Row, records: Sequence[Row]) -> int:
    """Count the cells of a row that are like those of the `records`. Columns with a single value
    are skipped: a survey writes an option's label both in the subheading and in the records."""
    count = 0
    for index, cell in enumerate(map(_value_or_empty, row.cells)):
        if cell and len(set(column := _column(records, index))) > 1:
            count += cell in column or (_is_number(cell) and are_amounts(column))
    return count


def _numbers_the_columns(row: Row) -> bool:
    """Whether a row is 1, 2, 3 and so on, as below the headings of a printed form."""
    return len(row.cells) > 2 and all(
        tidy(cell) == str(position) for position, cell in enumerate(row.cells, 1)
    )


def _is_foreign_to(column: Sequence[str], cell: str) -> bool:
    """Whether a column has only repeated values, and the cell is none of them."""
    return min(Counter(column).values(), default=0) > 1 and cell not in column


def _column(rows: Sequence[Row], index: int) -> list[str]:
    """Return a column's cells without the missing values."""
    return [cell for row in rows if (cell := _value_or_empty(row.cells[index]))]


def _value_or_empty(cell: str) -> str:
    """Return a tidy cell, or '' for a missing value."""
    cell = tidy(cell)
    return "" if is_missing(cell) or is_missing_word(cell) else cell


def _with_options(names: Sequence[str], subheading: Row) -> tuple[str, ...]:
    """Name the columns of a multiple-choice question by that question and their options.

    SurveyMonkey writes the question only above its first option. So the names "Pain?", "" and the
    subheading "Head", "Back" give "Pain? Head", "Pain? Back"."""
    options = [tidy(cell) for cell in subheading.cells]
    # A question's first option has a name, and is followed by further options without one.
    is_further = [not name and bool(option) for name, option in zip(names, options, strict=True)]
    question = ""
    full_names = []
    for index, name in enumerate(names):
        question = name or question
        is_option = is_further[index] or (bool(name) and any(is_further[index + 1 : index + 2]))
        full_names.append(
            f"{question} {options[index]}".strip() if question and is_option else name
        )
    return tuple(full_names)


def _has_options(names: Sequence[str], below: Sequence[Row]) -> bool:
    """Whether `names` are a survey's questions with options below them (`_with_options`). The sign
    is a column without a name, whose only value is the cell in its subheading.
    """
    if sum(map(bool, names)) < 2 or not (subheadings := _subheadings(below, len(names))[0]):
        return False
    records = [row for row in below[1:LARGE_TABLE_ROWS] if len(row.cells) == len(names)]
    return any(
        not name and set(_column(records, index)) == {tidy(subheadings[0].cells[index])}
        for index, name in enumerate(names)
    )


def _is_number(cell: str) -> bool:
    return number(cell) is not None or bool(AMOUNT.fullmatch(cell)) or has_spaced_number(cell)


def _preamble_length(rows: Sequence[Row], preparation: int) -> int:
    """Return the number of rows in the preamble if it has more than titles and comments; else 0.

    Two searches for the header are compared. `_header_below_titles` skips only titles and comments.
    `find_header` takes the header of the largest table in the rows. It wins if the first search
    fails, or if its table is a separate one further down.
    """
    header = find_header(rows)
    if header is None or not header.place:
        return 0
    with contextlib.suppress(Unclear):
        simple_place, _ = _header_below_titles(rows, preparation)
        # Keep a header that begins with #, because stored jobs may have their names from it.
        if simple_place >= header.place or rows[simple_place].cells[0].startswith("#"):
            return 0
        if is_inside_table(rows, header.place, names_at=simple_place):
            return 0
    return header.place


def _header_below_titles(rows: Sequence[Row], preparation: int) -> tuple[int, tuple[str, ...]]:
    """Like `_header_from`, for a table that has only titles and comments above it."""
    # A job with a preparation below version WHOLE may have taken its names from the first line with
    # #. So try that first, without skipping comments.
    if preparation < WHOLE:
        with contextlib.suppress(Unclear):
            return _header_from(rows, 0, preparation)
    return _header_from(rows, _comment_count(rows), preparation)


def _header_from(rows: Sequence[Row], first: int, preparation: int) -> tuple[int, tuple[str, ...]]:
    """Return the place of the header and the column names. The header is the first row, from the
    index `first` on, that has a name for most columns. Raises Unclear.
    """
    width = Counter(len(row.cells) for row in rows[first:]).most_common(1)[0][0]
    for place, row in enumerate(rows[first : first + MAX_TITLES], first):
        names = [tidy(cell) for cell in row.cells]
        rows_below = rows[place + 1 :]
        full_rows = [other.cells for other in rows_below if len(other.cells) == width]
        looks_like_header = (
            not has_numbers(names) and bool(rows_below) and has_numbers(rows_below[0].cells)
        )
        is_sparse = len(names) == width and 2 * sum(map(bool, names)) <= width
        if is_sparse and not (preparation >= SUBHEADINGS and _has_options(names, rows_below)):
            continue  # a title with empty cells beside it
        names = _repaired(names, width, full_rows, looks_like_header=looks_like_header)
        # A row of another width is skipped as a title. But if it looks like the header of most rows
        # below it, the widths are the problem, and the owner must know.
        if len(names) != width:
            if len(names) > 1 and looks_like_header and len(full_rows) > len(rows_below) / 2:
                # A message joins its parts with "; ", so this reads "Save it with ; between …".
                raise Unclear(
                    Message(
                        f"line {row.begin} has {len(names)} column names, the rows have {width}"
                        " cells. Are there decimal commas between commas? Save it with ",
                        "between the cells",
                    )
                )
            continue
        names[0] = names[0].removeprefix("#").strip()
        _check_names(names, row.begin)
        has_subheadings = preparation >= SUBHEADINGS and _subheadings(rows_below, width)[0]
        # If a second line of names is not left out as a subheading, it would become a record.
        if not has_subheadings and _has_second_header(names, full_rows):
            raise Unclear(
                Message(
                    f"lines {row.begin} and {rows_below[0].begin} both look like column names",
                    "delete one",
                )
            )
        return place, tuple(names)
    raise Unclear(
        Message("there is no line with a name for each column", "write one above the rows")
    )


def _repaired(
    names: list[str], width: int, full_rows: Sequence[Sequence[str]], *, looks_like_header: bool
) -> list[str]:
    """Repair a header that is one cell too long or too short; return any other row unchanged.
    `full_rows` are the rows below it that have the table's `width`.
    """
    # It is too long if a separator follows the last name.
    if len(names) == width + 1 and not names[-1]:
        return names[:-1]
    if len(names) == width - 1 and full_rows and looks_like_header:
        # It is too short if a separator follows the last cell of each data row, or if the first
        # column has row names, which R writes without a column name.
        if not any(cells[-1].strip() for cells in full_rows):
            return [*names, ""]
        if _are_row_names([cells[0] for cells in full_rows]):
            return ["", *names]
    return names


def _has_second_header(names: Sequence[str], full_rows: Sequence[Sequence[str]]) -> bool:
    """Whether the first of the rows below the header `names` is a second line of names, such as a
    line of units. The sign is that neither line has numbers, while all later rows have some.
    """
    if len(full_rows) <= 2 or has_numbers(full_rows[0]):
        return False
    number_counts = [sum(has_numbers((cell,)) for cell in cells) for cells in full_rows[1:]]
    # A number with a space, such as 1 234, also shows that the row is data.
    next_is_data = any(has_spaced_number(tidy(cell)) for cell in full_rows[0])
    return all(number_counts) and not has_numbers(names) and not next_is_data


def _comment_count(rows: Sequence[Row]) -> int:
    """Return how many rows to skip as comments, which begin with #.

    The difficulty is that the header may begin with # too, as numpy and VCF write it. But a header
    without # may also follow comments of its own width, as cBioPortal writes them.
    """
    # The first row without #, at the index `hash_rows`, is either the header or a record.
    hash_rows = next((n for n, row in enumerate(rows) if not row.cells[0].startswith("#")), 0)
    if not hash_rows or has_numbers(rows[hash_rows].cells):
        # Numbers show a record. So the header has a #, and must be as wide as that record.
        widths = [len(row.cells) for row in rows[: hash_rows + 1]]
        return widths.index(widths[-1]) if widths[-1] in widths[:-1] else 0
    names = [tidy(cell) for cell in rows[hash_rows].cells]
    same_width_comments = [n for n in range(hash_rows) if len(rows[n].cells) == len(names)]
    below = [
        row.cells for row in rows[hash_rows + 1 :][:MAX_TITLES] if len(row.cells) == len(names)
    ]
    # A header must be as wide as its records, which may rule out the comments or this row.
    if not same_width_comments or not below:
        return hash_rows if below else 0
    # Both fit. But a column's name is not a missing value, and does not occur again in the column.
    columns = [[tidy(cell) for cell in cells] for cells in zip(*below, strict=True)]
    is_data_row = any(
        is_missing(name) or is_missing_word(name) or name in cells
        for name, cells in zip(names, columns, strict=True)
    )
    # A header with # is a single line, so several comments of this width only describe the columns.
    # A single one is probably the header, unless the records have numbers, which this row lacks.
    are_names = not is_data_row and (len(same_width_comments) > 1 or any(map(has_numbers, columns)))
    return hash_rows if are_names else same_width_comments[0]


def _are_row_names(cells: Sequence[str]) -> bool:
    """Return whether a column looks like R's row names: consecutive integers, or distinct texts."""
    numbers = [cell for cell in cells if cell.isdecimal()]
    if len(numbers) == len(cells):
        return all(int(b) == int(a) + 1 for a, b in itertools.pairwise(cells))
    return not numbers and len(set(cells)) == len(cells)


def _check_names(names: Sequence[str], line: int) -> None:
    """Raise Unclear if the names look like a row of data. Numbers are allowed as names only if they
    are a year, or a regular series such as wavelengths.
    """
    numbers = [name for name in names if NUMBER.fullmatch(name)]
    values = [float(name) for name in numbers]
    steps = {round(b - a, 6) for a, b in itertools.pairwise(values)}
    # A series has equal steps. Two numbers are enough only if they differ by 1.
    is_series = len(steps) == 1 and (len(values) > 2 or steps == {1.0})
    is_year = len(values) == 1 and 1900 <= values[0] <= 2100
    # If all names are numbers, accept only a series that begins with 0, because pandas numbers
    # unnamed columns in that way.
    if len(numbers) == len(names):
        is_series = is_series and len(values) > 2 and values[0] == 0
        is_year = False
    if numbers and not is_series and not is_year:
        raise Unclear(
            Message(
                f"line {line} has numbers ({named(numbers, 3)}) where the column names should be",
                "write a name for each column above the rows",
            )
        )
