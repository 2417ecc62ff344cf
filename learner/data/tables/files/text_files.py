"""Reads a table from a text file: .csv, .tsv or .txt, also compressed.

Theory of operation. `text_form` finds the file's form from its beginning. pyarrow then reads all
rows with these column types. If a later cell does not fit, the file is read again with that column
as text, and `notation` interprets it. If a cell spans several lines, a *survey* checks the whole
file for stray quotation marks. If it finds any, pyarrow reads a *mended* copy, with correct quotes.

No line is dropped silently: each line is a row, is empty, or is named in a note or in the error. A
*rejected* line has another width than the header, so pyarrow skips it. A *remark* is a rejected
line that is plainly no row, such as a footer.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import numpy

from gossipd.inputs.columns import MISSING, NONE
from gossipd.inputs.limits import amount
from gossipd.messages import Message
from learner.data.tables.files import second_headers, sizes, text_lines
from learner.data.tables.files.cells import EXACT, Cells, Contents
from learner.data.tables.files.notation import SHOWN_LINES, LeftOutNote, Unclear, tidy
from learner.data.tables.files.packing import Packed
from learner.data.tables.files.text_form import WINDOWS, Form, find_form
from learner.errors import LearnerError
from learner.job.reasons import UNREADABLE

MAX_REMARKS = 20  # a file with more remarks is refused
MAX_REJECTED = text_lines.MAX_RAGGED  # reading stops after this many rejected lines
# Each retry reads the file again. After this many, all columns are read as text.
MAX_SURPRISES = 3
# pyarrow's error for a cell that is not a number. The group is the column's index. With one
# processor, pyarrow also names the row.
NOT_A_TYPE = re.compile(
    r"In CSV column #(\d+): (?:Row #\d+: )?CSV conversion error to (?:double|int64)"
)
# Part of pyarrow's error for a row that is longer than a block: the row "straddles" blocks.
TOO_LONG = "straddl"
# The texts that pyarrow reads as a missing number, in lower case, upper case and capitalised.
NO_VALUE = sorted({form for word in {*MISSING, NONE} for form in
                   (word, word.upper(), word.capitalize())} | {"NaN"})  # fmt: skip
# A sample that gets too long is thinned by this factor. It is a prime, so that the sample is
# unlikely to hit the same place in a repeating pattern of rows.
THINNING = 17
ALL = slice(None)  # selects all rows of a block


class TooManyRows(Exception):
    """The sample has grown too long. Reading must begin again, and keep fewer rows."""


@dataclass(slots=True)
class Met:
    """The state of one pass over a file: what pyarrow has encountered so far."""

    rejected: list[str] = field(default_factory=list)  # The texts of the rejected lines.
    may_span_lines: bool = False  # Whether some row may have several lines.
    rows: int = 0  # The number of rows that were not rejected.
    stride: int = 1  # every `stride`-th row is kept


@dataclass(frozen=True, slots=True)
class TextFile:
    """A file that was read to its end."""

    packed: Packed
    form: Form
    notes: list[str]
    # The texts of the rejected lines; None if rows may span several lines.
    rejected: list[str] | None
    rows: int  # the number of valid rows
    stride: int  # every `stride`-th row was kept

    def contents(self, columns: Sequence[Cells], written: Callable[[int], Cells]) -> Contents:
        """Build the contents from some or all of the file's rows. `written(index)` returns a
        column's texts as they are in the file.
        """
        form = self.form
        contents = Contents(
            names=[*form.names], columns=[], notes=[*self.notes], separator=form.separator
        )
        # If pyarrow has read fractions with this decimal mark, it holds for the texts too.
        # Otherwise the caller finds the mark from the texts.
        contents.mark = form.decimal if "double" in form.types else None
        contents.lines = self._lines
        for place, column in enumerate(columns):
            numbers = column.numbers
            # Numbers may really be codes, such as ids, if they are too long for a float64 to hold
            # exactly, or have leading zeros (`form.codes`).
            may_have_lost_digits = numbers is not None and numpy.fmax.reduce(numbers) >= EXACT
            read_texts = partial(written, place)
            are_codes = numbers is not None and (bool(may_have_lost_digits) or place in form.codes)
            contents.columns.append(replace(column, are_codes=are_codes, read_again=read_texts))
        return contents

    def _lines(self, kept: Sequence[int]) -> list[int]:
        """Return the file's line numbers of these rows. `kept` has indices among the kept rows."""
        rows = [row * self.stride for row in kept]
        return text_lines.of_rows(self.packed, self.form, self.rejected, rows)

    def written(self, place: int) -> Cells:
        """The texts of one column in the kept rows. Raises LearnerError (data)."""
        met = Met(stride=self.stride)
        with suppress(OSError, ValueError):
            (cells,) = _read_rows(self.packed, self.form, met, only=place)
            if met.rows == self.rows:
                return cells
        raise self.changed()

    def changed(self) -> LearnerError:
        """The error if a second reading differs."""
        message = f"{self.packed.name} has changed while it was read; try again"
        return LearnerError("data", message, UNREADABLE)


def read(packed: Packed, decimal: str, preparation: int) -> Contents:
    """Read the whole table. `decimal` is the decimal mark if the owner has chosen one, or ''.
    Raises Unclear, OSError.
    """
    file, columns = read_through(packed, decimal, preparation)
    return file.contents(columns, file.written)


def read_through(
    packed: Packed, decimal: str, preparation: int, *, may_sample: bool = False
) -> tuple[TextFile, list[Cells]]:
    """Read the file, retrying with another form as needed, and return it with its columns. If
    `may_sample` is true, a long file gives only an evenly spaced sample of its rows. Raises
    Unclear, OSError.
    """
    form = first_form = find_form(packed, decimal, preparation)
    retries = 0
    survey = None
    met = Met()
    max_rows = sizes.chunk_rows(len(form.names)) if may_sample else math.inf
    while True:
        columns = []
        failure = ""
        met = Met(stride=met.stride)
        try:
            columns = _read_rows(packed, form, met, most=max_rows)
        except TooManyRows:
            met.stride *= THINNING
            continue
        except Unclear:
            raise
        except ValueError as error:  # pyarrow.ArrowInvalid
            failure = str(error)
        # A cell with several lines, or a very long row, may come from a stray quotation mark. Check
        # that once. If it does, start again from the first form: the types that were changed since
        # may have come from wrongly split rows.
        if survey is None and (met.may_span_lines or TOO_LONG in failure):
            survey = text_lines.surveyed(packed, form)
            if survey.stray.count:
                form = replace(first_form, encoding=form.encoding, has_stray_quotes=True)
                continue
        if not failure:
            break
        if len(met.rejected) >= MAX_REJECTED:
            # Too many lines were rejected. This call raises Unclear, with their line numbers.
            _remarks(packed, form, met, survey)
        form = _form_for_retry(form, failure)
        retries += 1
        if retries > MAX_SURPRISES:
            form = replace(form, types=("text",) * len(form.types))
    notes = [*form.notes, *_remarks(packed, form, met, survey)]
    notes += survey.notes if survey else []
    if form.encoding != first_form.encoding:
        notes.append("not UTF-8: read as Windows text; check its accents")
    if not len(columns[0]):
        raise Unclear("there is no row below the column names")
    rejected = None if survey else met.rejected  # a survey has run if rows may span lines
    return TextFile(packed, form, notes, rejected, met.rows, met.stride), columns


def _read_rows(
    packed: Packed, form: Form, met: Met, only: int | None = None, most: float = math.inf
) -> list[Cells]:
    """Read all columns, or only the column with the index `only` as unchanged texts. Raises
    TooManyRows if more than `most` rows would be kept, and ArrowInvalid, Unclear, OSError.
    """
    types = dict(enumerate(form.types)) if only is None else {only: "text"}
    cleaned = tidy if only is None else str.strip
    # Reserve a quarter more than the estimated number of kept rows.
    expected_length = int(min(most, form.expected_rows * 5 // 4 // met.stride))
    columns = [
        Texts(expected_length, cleaned, met) if kind == "text" else Numbers(expected_length)
        for kind in types.values()
    ]
    with open_blocks(packed, form, types, met) as blocks:
        for number, block in enumerate(blocks):
            # Keep the rows whose index in the whole file is a multiple of `stride`.
            kept_rows = slice(-met.rows % met.stride, None, met.stride)
            met.rows += block.num_rows
            if met.rows > most * met.stride:
                raise TooManyRows
            sizes.check_unpacked(number * form.block_bytes, packed.size_bytes)
            sizes.check_cells(met.rows // met.stride * len(columns))
            for column, cells in zip(columns, block.columns, strict=True):
                column.add(cells, kept_rows)
    return [column.cells() for column in columns]


@contextmanager
def open_blocks(packed: Packed, form: Form, kinds: Mapping[int, str], met: Met) -> Iterator[Any]:
    """Open pyarrow's reader of blocks. `kinds` maps the index of each wanted column to its type.
    Raises ArrowInvalid, Unclear, OSError.
    """
    import pyarrow
    from pyarrow import csv as arrow

    def reject(row: Any) -> str:
        """Note a row with a wrong number of cells, and tell pyarrow whether to go on."""
        met.rejected.append(row.text)
        met.may_span_lines |= '"' in row.text  # a quoted cell may contain line breaks
        return "skip" if len(met.rejected) < MAX_REJECTED else "error"

    arrow_types = {
        "int64": pyarrow.int64(), "double": pyarrow.float64(), "string": pyarrow.string(),
        "text": pyarrow.dictionary(pyarrow.int32(), pyarrow.string()),
    }  # fmt: skip
    names = [str(number) for number in range(len(form.names))]  # names may be equal or empty
    types = {names[place]: kind for place, kind in kinds.items()}
    # A mended copy begins at the first data row, and is UTF-8 unless the file is Windows text.
    is_mended = form.has_stray_quotes
    is_utf8 = form.encoding == "utf-8-sig" or (is_mended and form.encoding != WINDOWS)
    with (
        text_lines.mended(packed, form) if is_mended else packed.for_arrow() as file,
        # Read in blocks, so that neither the text of a large file nor a second copy of its numbers
        # is in memory.
        arrow.open_csv(
            file,
            arrow.ReadOptions(
                column_names=names,
                skip_rows=0 if is_mended else form.begin,
                encoding="utf8" if is_utf8 else form.encoding,
                block_size=form.block_bytes,
            ),
            arrow.ParseOptions(
                delimiter=form.separator, newlines_in_values=True, invalid_row_handler=reject
            ),
            arrow.ConvertOptions(
                column_types={name: arrow_types[kind] for name, kind in types.items()},
                include_columns=[] if len(types) == len(names) else [*types],
                null_values=NO_VALUE,
                strings_can_be_null=False,
                decimal_point=form.decimal or ".",
            ),
        ) as blocks,
    ):
        yield blocks


def numbers_of(block: Any) -> Any:
    """Convert a pyarrow array to float64, with NaN for missing values. The result may be read-only.
    pyarrow's own `to_numpy` and `fill_null` would import pandas, which takes most of a second.
    """
    import pyarrow

    if block.type != pyarrow.float64():
        block = block.cast(pyarrow.float64(), safe=False)  # integers above 2^53 are rounded
    if not len(block):
        return numpy.empty(0)
    # An Arrow array has two buffers: one bit for each value, which is 0 if the value is missing,
    # and the values. The array begins at `offset` in both.
    (validity_bitmap, data) = block.buffers()
    end = block.offset + len(block)
    values = numpy.frombuffer(data, numpy.float64, end)[block.offset :]
    if not block.null_count:
        return values
    is_valid = numpy.unpackbits(numpy.frombuffer(validity_bitmap, numpy.uint8), bitorder="little")
    return numpy.where(is_valid[block.offset : end].view(numpy.bool_), values, numpy.nan)


class Growing:
    """An array to which blocks are appended. It begins with room for the `expected` length, because
    growing is slow, while room that is never written takes no memory."""

    def __init__(self, expected: int, kind: type) -> None:
        self._array: Any = numpy.empty(expected, kind)
        self._length = 0

    def add(self, values: Any) -> None:
        end = self._length + len(values)
        if end > len(self._array):
            grown = numpy.empty(2 * end, self._array.dtype)
            grown[: self._length] = self.whole
            self._array = grown
        self._array[self._length : end] = values
        self._length = end

    @property
    def whole(self) -> Any:
        return self._array[: self._length]


class Numbers:
    """Collects the blocks of a column of numbers."""

    def __init__(self, expected: int) -> None:
        self._numbers = Growing(expected, numpy.float64)

    def add(self, block: Any, rows: slice = ALL) -> None:
        self._numbers.add(numbers_of(block)[rows])

    def cells(self) -> Cells:
        return Cells(self._numbers.whole)


class Texts:
    """Collects the blocks of a column of texts. Each has its own dictionary of distinct texts."""

    def __init__(self, expected: int, cleaned: Callable[[str], str], met: Met) -> None:
        self._cleaned = cleaned  # normalises each text
        self._met = met
        self._known: dict[str, int] = {}  # each distinct text's index, for the whole column
        self._places = Growing(expected, numpy.int64)  # for each row, the index of its text

    def add(self, block: Any, rows: slice = ALL) -> None:
        """Append these rows of a pyarrow DictionaryArray."""
        known = self._known
        texts = block.dictionary.to_pylist()
        all_texts = "".join(texts)
        self._met.may_span_lines |= "\n" in all_texts or "\r" in all_texts
        places: Any = numpy.from_dlpack(block.indices)[rows]
        # If only some rows are kept, drop the texts that none of them has.
        if len(places) < len(block):
            used, places = numpy.unique(places, return_inverse=True)
            texts = [texts[place] for place in used.tolist()]
        # Translate the indices of this block's dictionary into those of the whole column.
        column_indices = [known.setdefault(text, len(known)) for text in map(self._cleaned, texts)]
        self._places.add(numpy.array(column_indices, numpy.int64).take(places))

    def cells(self) -> Cells:
        return Cells(texts=tuple(self._known), places=self._places.whole)


def _form_for_retry(form: Form, error: str) -> Form:
    """Return the form with which to try again after pyarrow's error. Raises Unclear."""
    if "invalid UTF8" in error and form.encoding != WINDOWS:
        return replace(form, encoding=WINDOWS)
    if TOO_LONG in error:
        raise Unclear(
            Message(
                f"has a row of more than {amount(form.block_bytes)}, which is the limit after such"
                " short first rows",
                "look for a quote that is not closed",
            )
        ) from None
    if (match := NOT_A_TYPE.search(error)) is None:
        raise Unclear(f"cannot be read: {error}") from None
    types = list(form.types)
    types[int(match[1])] = "text"
    return replace(form, types=tuple(types))


def _remarks(packed: Packed, form: Form, met: Met, survey: text_lines.Survey | None) -> list[str]:
    """Return a note for each line that is not part of the table, such as a footer. Raises Unclear
    if real rows have too few or too many cells.
    """
    rejected = met.rejected

    def is_remark(text: str) -> bool:
        """Whether a rejected text has at most one filled cell, and only a few lines."""
        filled = sum(bool(cell.strip()) for cell in text.split(form.separator))
        return filled < 2 and text.strip().count("\n") < MAX_REMARKS

    def lines(places: Sequence[int]) -> list[int]:
        """Return the file's line numbers for these indices into `rejected`."""
        if survey is not None:  # it has listed the numbers of the rejected ("ragged") lines
            return [survey.ragged[place] for place in places if place < len(survey.ragged)]
        return text_lines.with_texts(packed, form, [rejected[place] for place in places])

    # Indices into `rejected`: the lines that are not blank, and those of them that are no remarks.
    filled = [place for place, text in enumerate(rejected) if text.strip()]
    wrong = [place for place in filled if not is_remark(rejected[place])]
    are_few = len(filled) <= MAX_REMARKS
    if wrong and met.rows and are_few:
        # Accept the wrong lines as a footer if all of them come after the table's last row, and the
        # line right after that row is empty.
        last_row = text_lines.of_rows(packed, form, None if survey else rejected, [met.rows - 1])
        footer = lines(wrong)
        if (
            last_row
            and footer
            and footer[0] > last_row[0] + 1
            and last_row[0] + 1 not in lines(filled)
        ):
            wrong = []
    cells = [rejected[place].split(form.separator) for place in filled[:MAX_REMARKS]]
    if not wrong and are_few and len(rejected) < MAX_REJECTED:
        notes: list[str] = []
        numbers = lines(filled)
        numbers += [0] * (len(filled) - len(numbers))  # for the lines that were not found
        for line, place in zip(numbers, filled, strict=True):
            note = f"left out: {' '.join(rejected[place].split()):.80}"
            notes.append(LeftOutNote(f"line {line} is {note}" if line else note))
        return [*notes, *second_headers.among_left_out(cells, numbers, form.names)]
    header = second_headers.header_of_other_part(cells, form.names)
    if header is not None and (header_lines := lines([filled[header]])):
        finding = (
            f"column names stand again (line {header_lines[0]}), with other columns or another"
            " separator"
        )
        raise Unclear(Message(finding, second_headers.ALIGN))
    reported = wrong or filled or [*range(len(rejected))]
    raise _ragged_error(form, rejected, reported, lines(reported[:SHOWN_LINES]))


def _ragged_error(
    form: Form, rejected: Sequence[str], wrong: Sequence[int], shown_lines: Sequence[int]
) -> Unclear:
    """Build the error for the `rejected` lines with the indices `wrong`. It guesses the cause: an
    unquoted separator, a wrong quotation mark, or missing cells.
    """
    count = str(len(wrong))
    if len(rejected) >= MAX_REJECTED:
        count += " or more"
    hint = f"put cells with {form.separator!r} in quotes"
    if any('"' in rejected[place] for place in wrong[:SHOWN_LINES]):
        hint += ', close each quote, and write " inside one as ""'
    elif all(rejected[place].count(form.separator) + 1 < len(form.names) for place in wrong):
        hint = "add the missing cells, or remove lines that are no records, such as totals"
    have = "line has" if count == "1" else "lines have"
    return Unclear(
        Message(
            f"{count} {have} another number of cells than the {len(form.names)} names (line"
            f" {', '.join(map(str, shown_lines))})",
            hint,
        )
    )
