"""Detects the form of a table in a text file, so that `text_files` can read all of it.

The *sample* here is the file's beginning. It shows the encoding, the separator, the header
(`headings`), the decimal mark, and which columns are numbers. For example:

    Export of ward 3        a title, which is a preamble
    age;weight;sex          the header; the separator is ";", and the width is 3
    71;80,5;m               the first data row; the decimal mark is ","
"""

from __future__ import annotations

import codecs
import contextlib
import csv
import io
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from gossipd.inputs.columns import NONE, NUMBER, is_missing
from gossipd.inputs.limits import amount
from learner.data.tables.files import sizes
from learner.data.tables.files.headings import find_start
from learner.data.tables.files.notation import (
    SHOWN_LINES,
    LeftOutNote,
    Unclear,
    decimal_mark,
    in_lines,
    tidy,
)
from learner.data.tables.files.packing import Packed
from learner.data.tables.files.preambles import (
    PAIR,
    find_header,
    footer_length,
)
from learner.data.tables.files.quotes import Row, rows_in

# The sample has SAMPLE_BYTES. It grows, up to MAX_BYTES, until it has SAMPLE_LINES lines.
SAMPLE_BYTES = 1 << 18
SAMPLE_LINES = 20
MAX_BYTES = 1 << 26
MAX_LINE_BYTES = 32 << 20  # a million numbers as numpy.savetxt writes them
# This many cells of the sample decide the columns' types.
CELLS_FOR_TYPES = 400_000
LINE_END = re.compile(rb"\r\n|\r|\n")
csv.field_size_limit(MAX_BYTES)  # with a wrong separator, a long line is one cell
# The separators that are tried, in order of preference. The last one is the space.
SEPARATORS = ";\t|, "
# pyarrow reads the file in blocks. A block has room for LINES_IN_BLOCK of the longest lines, but is
# at least BLOCK_BYTES and at most MAX_BLOCK_BYTES.
BLOCK_BYTES = 1 << 20
LINES_IN_BLOCK = 64
MAX_BLOCK_BYTES = 1 << 28
# Windows' encoding for most of Europe and America, if a file is not Unicode.
WINDOWS = "cp1252"
NO_TEXT = "is not a text file with a table"
LONG_LINE = (
    f"has a line of more than {amount(MAX_LINE_BYTES)}, which is the limit; check its line breaks,"
    " or save the numbers as an .npz file"
)
# Control characters that show that a file is not text. Tabs and line breaks are not among them.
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
    notes: tuple[str, ...] = ()  # tell the owner how the file was read
    codes: frozenset[int] = frozenset()  # the indices of numeric columns with leading zeros
    expected_rows: int = 0  # the estimated number of rows; 0 for a compressed file
    has_stray_quotes: bool = False  # whether some quotation marks must be read as plain text


def find_form(packed: Packed, decimal: str, preparation: int) -> Form:
    """Detect how the file is written, from its beginning. `decimal` is the decimal mark that the
    owner has set, or '' to detect it. Raises Unclear, OSError.
    """
    packed.check_beginning()
    raw, is_whole, longest_line = _sample(packed)
    text, encoding = _decoded(raw)
    notes = []
    if encoding == WINDOWS:
        line = _first_non_utf8_line(raw)
        notes.append(f"line {line} is not UTF-8: read as Windows text; check its accents")
    # Excel may write a first line that names the separator, such as "sep=;".
    sep_line = re.match(r'"?sep=(.)"?\s*\n', text)
    separator = sep_line[1] if sep_line else _table_separator(text, is_whole)
    rows = _rows(text, separator, is_whole)[1 if sep_line else 0 :]
    if not rows:
        raise Unclear("the file is empty")
    start = find_start(rows, preparation)
    names = start.names
    if separator != ",":
        notes.append(f"cells separated by {separator!r}")
    notes += start.notes
    # Refuse a table that will be too large. A compressed file's size allows no such estimate.
    data_rows = [row.cells for row in rows[start.first_record :] if len(row.cells) == len(names)]
    expected_rows = 0 if packed.codec else len(data_rows) * packed.size_bytes // len(raw)
    sizes.check_cells(expected_rows * len(names))
    data_rows = data_rows[: max(SAMPLE_LINES, CELLS_FOR_TYPES // len(names))]
    cells = [tidy(cell) for row in data_rows for cell in row]
    try:
        mark = decimal or decimal_mark(cells, separator)
        is_decimal_sure = bool(decimal) or _shows_decimal_mark(cells)
    except Unclear:  # the rest of the file may decide it
        mark = ""
        is_decimal_sure = False
    types = tuple(
        _type([tidy(row[n]) for row in data_rows], mark, is_sure=is_decimal_sure)
        for n in range(len(names))
    )
    block_bytes = min(max(BLOCK_BYTES, LINES_IN_BLOCK * longest_line), MAX_BLOCK_BYTES)
    codes = frozenset(
        n
        for n, kind in enumerate(types)
        if kind != "text" and _has_codes(row[n] for row in data_rows)
    )
    return Form(
        encoding=encoding,
        separator=separator,
        names=names,
        begin=rows[start.first_record - 1].end,
        decimal=mark,
        types=types,
        block_bytes=block_bytes,
        notes=tuple(notes),
        codes=codes,
        expected_rows=expected_rows,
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
        wanted_pieces = 1
        lines = 0
        longest = 0
        # The length of the last line, which may continue in the next piece, and how often each
        # separator occurs in it.
        line_length = 0
        separator_counts = Counter[int]()
        # Read piece by piece, so that a line which is too long or has too many columns is refused
        # before all of it is in memory. A sample that has grown for long lines could meet millions
        # of short ones, so the number SAMPLE_BYTES also serves as the limit on lines.
        while len(pieces) < wanted_pieces and lines < SAMPLE_BYTES:
            pieces.append(file.read(SAMPLE_BYTES))
            # `line_rest` continues the last line of the previous piece.
            line_rest, *new_lines = (
                pieces[-1].replace(b"\r\n", b"\n").replace(b"\r", b"\n").split(b"\n")
            )
            line_length += len(line_rest)
            separator_counts += _separators(line_rest)
            longest = max([longest, line_length, *map(len, new_lines)])
            if longest > MAX_LINE_BYTES:
                raise Unclear(LONG_LINE)
            sizes.check_columns(1 + max(separator_counts.values(), default=0))
            if new_lines:
                lines += len(new_lines)
                line_length = len(new_lines[-1])
                separator_counts = _separators(new_lines[-1])
            if len(pieces[-1]) < SAMPLE_BYTES:  # the end of the file
                return b"".join(pieces), True, longest
            # With thousands of columns, lines are so long that the sample must grow.
            if len(pieces) == wanted_pieces < MAX_BYTES // SAMPLE_BYTES and lines < SAMPLE_LINES:
                wanted_pieces *= 2
    return b"".join(pieces), False, longest


def _separators(line: bytes) -> Counter[int]:
    return Counter({mark: line.count(mark) for mark in SEPARATORS.encode()})


def _decoded(raw: bytes) -> tuple[str, str]:
    """Detect the encoding, and return the text and the encoding. The end of `raw` may be in the
    middle of a character. Raises Unclear if the bytes are not text.
    """
    # UTF-16 without a byte order mark shows in its zeros: in an ASCII character, one of the two
    # bytes is zero.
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


def _first_non_utf8_line(raw: bytes) -> int:
    try:
        codecs.getincrementaldecoder("utf-8")().decode(raw)
    except UnicodeDecodeError as error:
        return len(LINE_END.findall(raw[: error.start])) + 1
    return 1


def _table_separator(text: str, is_whole: bool) -> str:
    """Find the table's separator. It is the separator of most lines, unless those lines are a
    preamble above a table with another separator.
    """
    most_common = _separator(text, is_whole)
    header = find_header(_rows(text, most_common, is_whole))
    # Accept it if it gives a header with more than two (PAIR) names. Lines with two cells may be a
    # preamble of names and values, and spaces also separate the words of any text.
    if header is not None and header.names > PAIR and most_common != " ":
        return most_common
    # Otherwise try the other separators, except the space. One of them wins if it finds a header
    # below the first row, and is the best separator for the text from that header on.
    for candidate in SEPARATORS.strip(" "):
        if candidate == most_common or candidate not in text:
            continue
        with contextlib.suppress(Unclear):
            rows = _rows(text, candidate, is_whole)
            if (header := find_header(rows)) is not None and header.place:
                text_from_header = text.split("\n", rows[header.place].begin - 1)[-1]
                if _separator(text_from_header, is_whole) == candidate:
                    return candidate
    return most_common


def _separator(text: str, is_whole: bool) -> str:
    """Find the separator with which most rows have the same number of cells."""
    best_fraction = 0.0
    best_separator = ","
    for candidate in (candidate for candidate in SEPARATORS if candidate in text):
        try:
            widths = Counter(len(row.cells) for row in _rows(text, candidate, is_whole))
        except Unclear:  # with this separator, the quotation marks make no sense
            continue
        width, count = widths.most_common(1)[0] if widths else (0, 0)
        # The margin of 2% lets the order of SEPARATORS decide close cases.
        if width > 1 and count / widths.total() > best_fraction + 0.02:
            best_fraction = count / widths.total()
            best_separator = candidate
    return best_separator


def _rows(text: str, separator: str, is_whole: bool) -> list[Row]:
    """Split the text into rows, and return those that are not empty. Unless the text is the whole
    file (`is_whole`), the last row may be cut off, and is left out.
    """
    all_rows = rows_in(io.StringIO(text), separator, longest=len(text), is_whole=is_whole)
    rows = [row for row in all_rows if any(map(str.strip, row.cells))]
    return rows if is_whole or len(rows) < 2 else rows[:-1]


@dataclass(frozen=True, slots=True)
class SheetRows:
    """The table in a workbook's sheet: the column names, the numbers (from 1) of the data rows, and
    notes for the owner about the rows that are left out.
    """

    names: tuple[str, ...]
    lines: tuple[int, ...]
    notes: tuple[str, ...]


def table_rows(sheet: Iterable[tuple[int, Sequence[str]]], preparation: int) -> SheetRows:
    """Find the table in a workbook's sheet, given each row's number and texts. Raises Unclear."""
    rows = [Row(cells, number, number) for number, cells in sheet if any(cells)]
    if len(rows) < 2:
        raise Unclear("there is no row below the column names")
    start = find_start(rows, preparation)
    records = rows[start.first_record :]
    below = [row.begin for row in records]
    notes = list(start.notes)
    # Leave out a footer only if the table also has a preamble. In other tables, earlier releases
    # read these lines as rows, and stored jobs must keep their rows.
    if start.has_preamble and (count := footer_length(records)):
        lines = in_lines(below[-count:][:SHOWN_LINES], count)
        notes.append(LeftOutNote(f"what is below the table is left out ({lines})"))
        del below[-count:]
    return SheetRows(start.names, tuple(below), tuple(notes))


def _has_codes(cells: Iterable[str]) -> bool:
    """Return whether a cell has digits with a leading zero, such as the postal code 01234."""
    return any(cell[:1] == "0" and cell[1:].isdecimal() for cell in cells)


def _shows_decimal_mark(cells: Sequence[str]) -> bool:
    """Whether the cells tell the decimal mark without a hint from the separator."""
    try:
        return bool(decimal_mark(cells, separator=""))
    except Unclear:
        return False


def _type(cells: Sequence[str], mark: str, *, is_sure: bool) -> str:
    """Choose the type in which pyarrow reads a column. Only plain numbers get a numeric type, and
    fractions only once the decimal mark is certain.
    """
    known = [cell for cell in cells if not is_missing(cell) and cell.lower() != NONE]
    # While the decimal mark is uncertain, whole numbers are read as int64. A later cell such as
    # 1.234 then fails, and the column is read again as text, so that the mark is not guessed.
    if known and all(cell.isdecimal() and (cell == "0" or cell[0] != "0") for cell in known):
        return "double" if is_sure else "int64"
    plain = [cell.replace(",", ".") if mark == "," else cell for cell in known]
    is_number = is_sure and known and all(map(NUMBER.fullmatch, plain))
    # With a decimal comma, a point may separate thousands, so such a column is read as text.
    if not is_number or (mark == "," and any("." in cell for cell in known)):
        return "text"
    return "double"
