"""Read text files with tables: .csv, .tsv, .txt, also compressed.

Theory of operation. `text_form` finds out how the file is written. pyarrow then reads all rows with
the types of its beginning. If a later cell does not fit, its column is read again as text, and
`notation` interprets it.
"""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy

from gossipd.inputs.columns import MISSING, NONE
from gossipd.inputs.limits import amount
from learner.data.tables.files import sizes
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.notation import Unclear, tidy
from learner.data.tables.files.text_form import WINDOWS, Form, find_form

# Rows that are no rows of the table, such as "Source: …" below it.
MOST_REMARKS = 20
MOST_REJECTED = 1000  # lines with another number of cells; then the reading ends
# After so many columns that are no numbers after all, all others are read as text as well.
MOST_SURPRISES = 3
# With one processor, pyarrow also names the row.
NOT_A_TYPE = re.compile(
    r"In CSV column #(\d+): (?:Row #\d+: )?CSV conversion error to (?:double|int64)"
)
NO_VALUE = sorted({form for word in {*MISSING, NONE} for form in
                   (word, word.upper(), word.capitalize())} | {"NaN"})  # fmt: skip


@dataclass(slots=True)
class TextTable:
    """The columns with their names, in the file's order."""

    form: Form
    names: tuple[str, ...]
    columns: list[Cells]
    notes: list[str] = field(default_factory=list)


def read(path: Path, decimal: str = "") -> TextTable:
    """`decimal`: the decimal mark if the owner has chosen it. Raises Unclear, OSError."""
    form = find_form(path, decimal)
    notes, surprises = list(form.notes), 0
    rejected: list[str]
    while True:
        try:
            columns = _read_rows(path, form, rejected := [])
            break
        except Unclear:
            raise
        except ValueError as error:  # pyarrow.ArrowInvalid
            if len(rejected) >= MOST_REJECTED:
                _remarks(path, form, rejected)
            form, surprises = _other_form(form, str(error)), surprises + 1
            if surprises > MOST_SURPRISES:
                form = replace(form, types=("text",) * len(form.types))
            if form.encoding == WINDOWS and not any("UTF-8" in note for note in notes):
                notes.append("not UTF-8: read as Windows text; check its accents")
    notes += _remarks(path, form, rejected)
    if not len(columns[0]):
        raise Unclear("there is no row below the column names")
    return TextTable(form, form.names, columns, notes)


def _read_rows(path: Path, form: Form, rejected: list[str]) -> list[Cells]:
    """The columns; lines with another number of cells are added to `rejected`. Raises ArrowInvalid,
    Unclear."""
    import pyarrow
    from pyarrow import csv as arrow

    def reject(row: Any) -> str:
        rejected.append(row.text)
        return "skip" if len(rejected) < MOST_REJECTED else "error"

    known = {
        "int64": pyarrow.int64(), "double": pyarrow.float64(),
        "text": pyarrow.dictionary(pyarrow.int32(), pyarrow.string()),
    }  # fmt: skip
    names = [str(number) for number in range(len(form.names))]  # names may be equal or empty
    encoding = "utf8" if form.encoding == "utf-8-sig" else form.encoding
    columns = [Texts() if kind == "text" else Numbers() for kind in form.types]
    with (
        pyarrow.input_stream(str(path)) as file,
        # In blocks: neither the text of a large file nor a second copy of its numbers is in memory.
        arrow.open_csv(
            file,
            arrow.ReadOptions(
                column_names=names,
                skip_rows=form.begin,
                encoding=encoding,
                block_size=form.block_bytes,
            ),
            arrow.ParseOptions(
                delimiter=form.separator, newlines_in_values=True, invalid_row_handler=reject
            ),
            arrow.ConvertOptions(
                column_types={
                    name: known[kind] for name, kind in zip(names, form.types, strict=True)
                },
                null_values=NO_VALUE,
                strings_can_be_null=False,
                decimal_point=form.decimal or ".",
            ),
        ) as blocks,
    ):
        rows, size = 0, path.stat().st_size
        for number, block in enumerate(blocks):
            rows += block.num_rows
            sizes.check_unpacked(number * form.block_bytes, size)
            sizes.check_cells(rows * len(columns))
            for column, cells in zip(columns, block.columns, strict=True):
                column.add(cells)
    return [column.cells() for column in columns]


def numbers_of(block: Any) -> Any:
    """A pyarrow array as float64, with NaN for what is missing. Its own `to_numpy` and `fill_null`
    would import pandas, for most of a second."""
    import pyarrow

    floats = block.cast(pyarrow.float64(), safe=False)  # integers above 2^53 are rounded
    known = numpy.from_dlpack(floats.is_valid().cast(pyarrow.uint8()))
    values = [None, floats.buffers()[1]]
    whole = pyarrow.Array.from_buffers(floats.type, len(floats), values, offset=floats.offset)
    return numpy.where(known, numpy.from_dlpack(whole), numpy.nan)


class Numbers:
    """Collects the blocks of a column of numbers in one array that grows."""

    def __init__(self) -> None:
        self._array, self._length = numpy.empty(0), 0

    def add(self, block: Any) -> None:
        """Append a pyarrow array."""
        end = self._length + len(block)
        if end > len(self._array):
            grown = numpy.empty(2 * end)  # memory that is never written costs nothing
            grown[: self._length] = self._array[: self._length]
            self._array = grown
        self._array[self._length : end] = numbers_of(block)
        self._length = end

    def cells(self) -> Cells:
        """The whole column."""
        return Cells(self._array[: self._length])


class Texts:
    """Collects the blocks of a column of texts, each with its own dictionary."""

    def __init__(self) -> None:
        self._places: dict[str, int] = {}
        self._blocks = [numpy.empty(0, numpy.int64)]

    def add(self, block: Any) -> None:
        """Append a pyarrow DictionaryArray."""
        known = self._places
        moved = [known.setdefault(tidy(text), len(known)) for text in block.dictionary.to_pylist()]
        places: Any = numpy.from_dlpack(block.indices)
        self._blocks.append(numpy.array(moved, numpy.int64)[places])

    def cells(self) -> Cells:
        """The whole column."""
        return Cells(None, tuple(self._places), numpy.concatenate(self._blocks))


def _other_form(form: Form, error: str) -> Form:
    """The form after pyarrow's error. Raises Unclear."""
    if "invalid UTF8" in error and form.encoding != WINDOWS:
        return replace(form, encoding=WINDOWS)
    if "straddl" in error:  # pyarrow's word for a row that is longer than a block
        raise Unclear(
            f"has a row of more than {amount(form.block_bytes)}, which is the limit after such"
            " short first rows; look for a quote that is not closed"
        ) from None
    if (found := NOT_A_TYPE.search(error)) is None:
        raise Unclear(f"cannot be read: {error}") from None
    types = list(form.types)
    types[int(found[1])] = "text"
    return replace(form, types=tuple(types))


def _remarks(path: Path, form: Form, rejected: Sequence[str]) -> list[str]:
    """A note on lines beside the table, such as its source. Raises Unclear if rows have too few or
    too many cells."""

    def cells(line: str) -> list[str]:
        return [cell for cell in line.split(form.separator) if cell.strip()]

    remarks = [line for line in rejected if len(cells(line)) < 2]
    if len(remarks) == len(rejected) <= MOST_REMARKS:
        return [f"left out: {line.strip():.80}" for line in remarks if line.strip()]
    wrong = [line for line in rejected if len(cells(line)) > 1] or remarks
    places = lines_with(path, form, wrong[:5])
    count = f"{len(wrong)}{' or more' * (len(rejected) >= MOST_REJECTED)}"
    raise Unclear(
        f"{count} lines have another number of cells than the {len(form.names)} names"
        f" (line {', '.join(map(str, places))}); put cells with {form.separator!r} in quotes"
    )


def lines_with(path: Path, form: Form, texts: Sequence[str]) -> list[int]:
    """Where these lines are in the file."""
    import pyarrow

    wanted, found = set(texts), []
    with pyarrow.input_stream(str(path)) as file:
        for line, text in enumerate(io.TextIOWrapper(file, form.encoding, "replace"), 1):
            if text.rstrip("\r\n") in wanted:
                found.append(line)
                if len(found) == len(texts):
                    break
    return found


def lines_of(path: Path, form: Form, rows: Sequence[int]) -> list[int]:
    """In which lines of the file these rows begin; `rows` count from 0, in the order of the
    file."""
    import pyarrow

    wanted, found, row = set(rows), [], 0
    with pyarrow.input_stream(str(path)) as file:
        text = io.TextIOWrapper(file, form.encoding, "replace", newline="")
        reader, end = csv.reader(text, delimiter=form.separator), 0
        for cells in reader:
            begin, end = end + 1, reader.line_num
            if end <= form.begin or len(cells) != len(form.names):
                continue
            if row in wanted:
                found.append(begin)
                if len(found) == len(wanted):
                    break
            row += 1
    return found
