"""Detects the *form* of a table in a text file, from the file's beginning (the *sample*): the
encoding, the separator of the cells, the line of the column names, the decimal mark, and which
columns are numbers. `text_files` then reads the whole file in that form.

A *preamble* is the lines above the column names (`preambles`). The *preparation* is the version of
the preprocessing that the job uses. Older versions must keep finding the same column names, because
stored jobs refer to them. `Packed` is the file, which may be compressed. `Unclear` is the error for
a file that cannot be read, with a message for its owner.
"""

from __future__ import annotations

import codecs
import contextlib
import csv
import io
import itertools
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from gossipd.inputs.columns import NONE, NUMBER, is_missing
from gossipd.inputs.limits import amount
from gossipd.inputs.missing_words import is_missing_word
from gossipd.inputs.preparation import WHOLE
from gossipd.messages import Message
from learner.data.tables.files import sizes
from learner.data.tables.files.notation import (
    SHOWN_LINES,
    LossNote,
    Unclear,
    decimal_mark,
    has_spaced_number,
    in_lines,
    named,
    tidy,
)
from learner.data.tables.files.packing import Packed
from learner.data.tables.files.preambles import (
    PAIR,
    find_header,
    footer_length,
    has_numbers,
    is_inside_table,
)
from learner.data.tables.files.quotes import Row, rows_in

SAMPLE_BYTES = 1 << 18
SAMPLE_LINES = 20
MAX_BYTES = 1 << 26
MAX_LINE_BYTES = 32 << 20  # a million numbers as numpy.savetxt writes them
# This many cells of the sample decide the columns' types.
TELLING_CELLS = 400_000
LINE_END = re.compile(rb"\r\n|\r|\n")
csv.field_size_limit(MAX_BYTES)  # with a wrong separator, a long line is one cell
SEPARATORS = ";\t|, "
BLOCK_BYTES = 1 << 20
LINES_IN_BLOCK = 64
MAX_BLOCK_BYTES = 1 << 28
# Windows' encoding for most of Europe and America, if a file is not Unicode.
WINDOWS = "cp1252"
MAX_TITLES = 50
NO_TEXT = "is not a text file with a table"
LONG_LINE = (
    f"has a line of more than {amount(MAX_LINE_BYTES)}, which is the limit; check its line breaks,"
    " or save the numbers as an .npz file"
)
CONTROL = re.compile(r"[\x00-\x08\x0e-\x1a]")


@dataclass(frozen=True, slots=True)
class Form:
    """How a text file is written."""

    encoding: str
    separator: str
    names: tuple[str, ...]  # the column names
    begin: int  # the number of lines above the first data row
    decimal: str  # the decimal mark; '' if the sample does not show it
    types: tuple[str, ...]  # for each column: "int64", "double" or "text"
    block_bytes: int  # the size of pyarrow's blocks; a line must fit into one
    notes: tuple[str, ...] = ()
    codes: frozenset[int] = frozenset()  # the indices of numeric columns with leading zeros
    expected_rows: int = 0  # 0 if the size of the file does not tell
    has_stray_quotes: bool = False  # whether some quotation marks must be read as plain text


def find_form(packed: Packed, decimal: str, preparation: int) -> Form:
    """How the file is written, from its beginning. Raises Unclear, OSError."""
    packed.check_beginning()
    raw, is_whole, longest = _sample(packed)
    text, encoding = _decoded(raw)
    notes = [] if encoding != WINDOWS else [
        f"line {_line_of_other_text(raw)} is not UTF-8: read as Windows text; check its accents"
    ]  # fmt: skip
    # Excel may write a first line that names the separator.
    chosen = re.match(r'"?sep=(.)"?\s*\n', text)
    separator = chosen[1] if chosen else _table_separator(text, is_whole)
    rows = _rows(text, separator, is_whole)[1 if chosen else 0 :]
    if not rows:
        raise Unclear("the file is empty")
    place, names = _header(rows, preparation)
    if separator != ",":
        notes.append(f"cells separated by {separator!r}")
    if place > (1 if chosen else 0) or rows[place].begin > rows[0].begin:
        notes.append(
            LossNote(f"the column names are in line {rows[place].begin}; what is above is left out")
        )
    body = [row.cells for row in rows[place + 1 :] if len(row.cells) == len(names)]
    expected = 0 if packed.codec else len(body) * packed.size_bytes // len(raw)
    sizes.check_cells(expected * len(names))
    body = body[: max(SAMPLE_LINES, TELLING_CELLS // len(names))]
    cells = [tidy(cell) for row in body for cell in row]
    try:
        mark = decimal or decimal_mark(cells, separator)
        is_sure = bool(decimal) or _is_sure(cells)
    except Unclear:  # the rest of the file may decide it
        mark = ""
        is_sure = False
    types = tuple(_type([tidy(row[n]) for row in body], mark, is_sure=is_sure)
                  for n in range(len(names)))  # fmt: skip
    block = min(max(BLOCK_BYTES, LINES_IN_BLOCK * longest), MAX_BLOCK_BYTES)
    codes = frozenset(
        n for n, kind in enumerate(types) if kind != "text" and _has_codes(row[n] for row in body)
    )
    begin = rows[place].end
    return Form(
        encoding, separator, names, begin, mark, types, block, tuple(notes), codes, expected
    )


def check_plain_size(packed: Packed) -> None:
    """Apply the size limits of `find_form` to a table of numbers with commas between them. Raises
    Unclear, OSError.
    """
    raw, _, _ = _sample(packed)
    sizes.check_cells(raw.count(b",") * packed.size_bytes // max(len(raw), 1))


def _sample(packed: Packed) -> tuple[bytes, bool, int]:
    """Read the beginning of a file. Return its bytes, whether they are the whole file, and the
    length of its longest line. Raises Unclear, OSError.
    """
    with packed.opened() as file:
        pieces: list[bytes] = []
        wanted = 1
        lines = 0
        longest = 0
        # The length and the separators of the line that is not complete yet.
        length = 0
        marks = Counter[int]()
        while len(pieces) < wanted and lines < SAMPLE_BYTES:
            pieces.append(file.read(SAMPLE_BYTES))
            first, *others = pieces[-1].replace(b"\r\n", b"\n").replace(b"\r", b"\n").split(b"\n")
            length += len(first)
            marks += _separators(first)
            longest = max([longest, length, *map(len, others)])
            if longest > MAX_LINE_BYTES:
                raise Unclear(LONG_LINE)
            sizes.check_columns(1 + max(marks.values(), default=0))
            if others:
                lines += len(others)
                length = len(others[-1])
                marks = _separators(others[-1])
            if len(pieces[-1]) < SAMPLE_BYTES:
                return b"".join(pieces), True, longest
            if len(pieces) == wanted < MAX_BYTES // SAMPLE_BYTES and lines < SAMPLE_LINES:
                wanted *= 2  # thousands of columns make long lines
    return b"".join(pieces), False, longest


def _separators(line: bytes) -> Counter[int]:
    return Counter({mark: line.count(mark) for mark in SEPARATORS.encode()})


def _decoded(raw: bytes) -> tuple[str, str]:
    """The text and its encoding. The end of `raw` may be in the middle of a character."""
    half = len(raw) // 2
    if raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        encoding = "utf-16"
    elif raw[1::2].count(0) > 0.4 * half:
        encoding = "utf-16-le"
    elif raw[::2].count(0) > 0.4 * half:
        encoding = "utf-16-be"
    else:
        encoding = "utf-8-sig"
    try:
        text = codecs.getincrementaldecoder(encoding)().decode(raw)
    except UnicodeDecodeError:
        encoding = WINDOWS
        text = raw.decode(encoding, "replace")
    if control := CONTROL.search(text):
        line = len(LINE_END.findall(text[: control.start()].encode())) + 1
        raise Unclear(f"{NO_TEXT}: line {line} has the control character {control[0]!r}")
    return text.replace("\r\n", "\n").replace("\r", "\n"), encoding


def _line_of_other_text(raw: bytes) -> int:
    try:
        codecs.getincrementaldecoder("utf-8")().decode(raw)
    except UnicodeDecodeError as error:
        return len(LINE_END.findall(raw[: error.start])) + 1
    return 1


def _table_separator(text: str, is_whole: bool) -> str:
    """Find the table's separator. It is the separator of most lines, unless those lines are a
    preamble above a table with another separator.
    """
    usual = _separator(text, is_whole)
    header = find_header(_rows(text, usual, is_whole))
    if header is not None and header.names > PAIR and usual != " ":
        return usual
    for mark in SEPARATORS.strip(" "):
        if mark == usual or mark not in text:
            continue
        with contextlib.suppress(Unclear):
            rows = _rows(text, mark, is_whole)
            if (header := find_header(rows)) is not None and header.place:
                table = text.split("\n", rows[header.place].begin - 1)[-1]
                if _separator(table, is_whole) == mark:
                    return mark
    return usual


def _separator(text: str, is_whole: bool) -> str:
    """Find the separator with which most rows have the same number of cells."""
    best_share = 0.0
    best_mark = ","
    for mark in (mark for mark in SEPARATORS if mark in text):
        try:
            widths = Counter(len(row.cells) for row in _rows(text, mark, is_whole))
        except Unclear:  # with this separator, the quotation marks make no sense
            continue
        width, count = widths.most_common(1)[0] if widths else (0, 0)
        if width > 1 and count / widths.total() > best_share + 0.02:
            best_share = count / widths.total()
            best_mark = mark
    return best_mark


def _rows(text: str, separator: str, is_whole: bool) -> list[Row]:
    """The rows that are not empty, without the last one if the sample may end in it."""
    all_rows = rows_in(io.StringIO(text), separator, longest=len(text), is_whole=is_whole)
    rows = [row for row in all_rows if any(map(str.strip, row.cells))]
    return rows if is_whole or len(rows) < 2 else rows[:-1]


def _header(rows: Sequence[Row], preparation: int) -> tuple[int, tuple[str, ...]]:
    """The place of the row with the column names, and a name for each column. Raises Unclear."""
    first = _preamble_length(rows, preparation)
    return _header_from(rows, first) if first else _first_header(rows, preparation)


def _preamble_length(rows: Sequence[Row], preparation: int) -> int:
    """Count the rows above the header; 0 if there are none, or only titles and comments."""
    header = find_header(rows)
    if header is None or not header.place:
        return 0
    with contextlib.suppress(Unclear):
        place, _ = _first_header(rows, preparation)
        # Stored jobs may have their names from a line with #.
        if place >= header.place or rows[place].cells[0].startswith("#"):
            return 0
        if is_inside_table(rows, header.place, names_at=place):
            return 0
    return header.place


def _first_header(rows: Sequence[Row], preparation: int) -> tuple[int, tuple[str, ...]]:
    """Like `_header`, for a table that has only titles and comments above it."""
    if preparation < WHOLE:  # an older job may have taken its names from the first line with #
        with contextlib.suppress(Unclear):
            return _header_from(rows, 0)
    return _header_from(rows, _comments(rows))


def _header_from(rows: Sequence[Row], first: int) -> tuple[int, tuple[str, ...]]:
    """Like `_header`, but ignore the rows before `first`."""
    width = Counter(len(row.cells) for row in rows[first:]).most_common(1)[0][0]
    for place, row in enumerate(rows[first : first + MAX_TITLES], first):
        names = [tidy(cell) for cell in row.cells]
        body = rows[place + 1 :]
        following = [other.cells for other in body if len(other.cells) == width]
        are_names = not has_numbers(names) and bool(body) and has_numbers(body[0].cells)
        if len(names) == width and 2 * sum(map(bool, names)) <= width:
            continue  # a title with empty cells beside it
        if len(names) == width + 1 and not names[-1]:
            names.pop()
        elif len(names) == width - 1 and following and are_names:
            # A separator after the last cell of each row, or R's column of row names.
            if not any(cells[-1].strip() for cells in following):
                names.append("")
            elif _are_row_names([cells[0] for cells in following]):
                names.insert(0, "")
        if len(names) != width:
            if len(names) > 1 and are_names and len(following) > len(body) / 2:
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
        if following and len(following) > 2 and not has_numbers(following[0]):
            numbers = [sum(map(has_numbers, zip(cells, strict=True))) for cells in following[1:]]
            is_record = any(has_spaced_number(tidy(cell)) for cell in following[0])
            if min(numbers) and not has_numbers(names) and not is_record:
                raise Unclear(
                    Message(
                        f"lines {row.begin} and {body[0].begin} both look like column names",
                        "delete one",
                    )
                )
        return place, tuple(names)
    raise Unclear(
        Message("there is no line with a name for each column", "write one above the rows")
    )


def _comments(rows: Sequence[Row]) -> int:
    """How many rows above the column names begin with #. The names may begin with # too (numpy,
    VCF), or follow such rows of the same width (cBioPortal)."""
    count = next((n for n, row in enumerate(rows) if not row.cells[0].startswith("#")), 0)
    if not count or has_numbers(rows[count].cells):
        widths = [len(row.cells) for row in rows[: count + 1]]
        return widths.index(widths[-1]) if widths[-1] in widths[:-1] else 0
    names = [tidy(cell) for cell in rows[count].cells]
    wide = [n for n in range(count) if len(rows[n].cells) == len(names)]
    below = [row.cells for row in rows[count + 1 :][:MAX_TITLES] if len(row.cells) == len(names)]
    if not wide or not below:
        return count if below else 0
    columns = [[tidy(cell) for cell in cells] for cells in zip(*below, strict=True)]
    is_record = any(
        is_missing(name) or is_missing_word(name) or name in cells
        for name, cells in zip(names, columns, strict=True)
    )
    are_names = not is_record and (len(wide) > 1 or any(map(has_numbers, columns)))
    return count if are_names else wide[0]


@dataclass(frozen=True, slots=True)
class SheetRows:
    """Of a sheet: the column names, and the numbers (from 1) of the rows below them."""

    names: tuple[str, ...]
    lines: tuple[int, ...]
    notes: tuple[str, ...]


def table_rows(sheet: Iterable[tuple[int, Sequence[str]]], preparation: int) -> SheetRows:
    """Find the table in a workbook's sheet, given each row's number and texts. Raises Unclear."""
    rows = [Row(cells, number, number) for number, cells in sheet if any(cells)]
    if len(rows) < 2:
        raise Unclear("there is no row below the column names")
    first = _preamble_length(rows, preparation)
    place, names = _header_from(rows, first) if first else _first_header(rows, preparation)
    below = [row.begin for row in rows[place + 1 :]]
    notes = []
    if place:
        line = rows[place].begin
        notes.append(LossNote(f"the column names are in line {line}; what is above is left out"))
    # Without a preamble, such lines have always been rows, and stored jobs count them.
    if first and (count := footer_length(rows[place + 1 :])):
        lines = in_lines(below[-count:][:SHOWN_LINES], count)
        notes.append(LossNote(f"what is below the table is left out ({lines})"))
        del below[-count:]
    return SheetRows(names, tuple(below), tuple(notes))


def _are_row_names(cells: Sequence[str]) -> bool:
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
    is_series = len(steps) == 1 and (len(values) > 2 or steps == {1.0})
    is_year = len(values) == 1 and 1900 <= values[0] <= 2100
    if len(numbers) == len(names):  # pandas numbers unnamed columns from 0
        is_series = is_series and len(values) > 2 and values[0] == 0
        is_year = False
    if numbers and not is_series and not is_year:
        raise Unclear(
            Message(
                f"line {line} has numbers ({named(numbers, 3)}) where the column names should be",
                "write a name for each column above the rows",
            )
        )


def _has_codes(cells: Iterable[str]) -> bool:
    return any(cell[:1] == "0" and cell[1:].isdecimal() for cell in cells)


def _is_sure(cells: Sequence[str]) -> bool:
    """Whether the cells themselves tell the decimal mark."""
    try:
        return bool(decimal_mark(cells, ""))
    except Unclear:
        return False


def _type(cells: Sequence[str], mark: str, *, is_sure: bool) -> str:
    """Choose the type in which pyarrow reads a column. Only plain numbers get a numeric type, and
    fractions only once the decimal mark is certain.
    """
    known = [cell for cell in cells if not is_missing(cell) and cell.lower() != NONE]
    if known and all(cell.isdecimal() and (cell == "0" or cell[0] != "0") for cell in known):
        return "double" if is_sure else "int64"
    plain = [cell.replace(",", ".") if mark == "," else cell for cell in known]
    is_number = is_sure and known and all(map(NUMBER.fullmatch, plain))
    return "double" if is_number and not any(mark == "," and "." in cell for cell in known) else (
        "text"
    )  # fmt: skip
