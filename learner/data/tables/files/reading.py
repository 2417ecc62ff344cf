"""Reads an owner's table from text, a workbook, Parquet, JSON, SPSS, Stata or SAS.

This module chooses the format's reader, and turns its raw `Contents` into a `Table`. `own` has the
owner's settings for reading the table.

Rules kept here:
- the contents of a file tell what it is, not its name;
- a cell whose file says that it is a number or a date (`Contents.typed`) is just that;
- other cells are rewritten in *standard form*, with decimal points and dates as 2024-03-21
  (`notation`, `negatives`). If a column can be read in two ways, only that column is unusable
  (`unclear`);
- a table beyond the limits in `sizes` is refused before it is read;
- empty rows, a row with sums below the table, and repeated lines of names are left out, with a
  note that names their lines. A line of names that differs from the header stays, with a note
  (`second_headers`) for which `matching` refuses the table.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy

from gossipd.inputs.columns import NONE, is_missing
from gossipd.inputs.preparation import CHECKED, NEWEST, SIGNED, SPACED
from gossipd.messages import Message
from learner.data.disk import limited
from learner.data.tables.files import (
    json_lines,
    packing,
    parquet,
    parquet_folders,
    second_headers,
    sizes,
    statistics,
    text_chunks,
    text_files,
    workbooks,
)
from learner.data.tables.files.cells import (
    Cells,
    Contents,
    Mask,
    Places,
    Typed,
    joined,
    number_text,
)
from learner.data.tables.files.codebook import Codebook
from learner.data.tables.files.negatives import signed_column
from learner.data.tables.files.notation import (
    SHOWN_LINES,
    LeftOutNote,
    Unclear,
    are_bands,
    as_plain_number,
    decimal_mark,
    decimal_mark_after_spaces,
    has_points_only,
    has_spaced_number,
    in_lines,
    named,
    plain_dates,
    plain_numbers,
    tidy,
)
from learner.data.tables.files.per_cent import two_scales
from learner.data.tables.files.text_form import table_rows
from learner.job.columns import OwnTable

# The first bytes of a zip archive (.xlsx, .ods) and of Excel's old format (.xls).
WORKBOOKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
START_BYTES = 1 << 12  # this many bytes are read to recognise the format
# Files that users mistake for readable tables, by their first bytes.
OTHER_FILES = {
    rb"\*\*COMPRESSED\*\*": "was written by SAS's PROC CPORT; export it with the XPORT engine",
    rb"(?s).{257}ustar[\x00 ]": "is a tar archive; unpack it, and name the table",
    rb"RD[AX][23]\n|X\n\x00\x00\x00[\x02\x03]": "is a file of R; save the table with write.csv",
}
# The first cell of a row of sums, in several languages.
SUM = re.compile(r"(grand )?(total|sum|gesamt|summe|somme|suma)s?:?", re.IGNORECASE)
NO_NAME = Message("has no name: left out")  # in `Table.unclear`, for a column without a heading


@dataclass(slots=True)
class Table:
    """A table with its numbers and dates in standard form."""

    columns: dict[str, Cells]  # by heading
    notes: list[str]  # remarks for the owner
    # The columns that cannot be used yet, each with a question to the owner.
    unclear: dict[str, Message]
    rows: Places  # for each row, its index among the file's rows, from 0
    _lines: Callable[[Sequence[int]], list[int]] = field(repr=False)
    folder: Path = Path()  # the folder of the file
    codebook: Codebook = field(default_factory=dict)
    # If this is only a sample of a long file: yields all its chunks.
    chunks: Callable[[], Iterator[Table]] | None = None
    # The columns that the file stores as durations.
    durations: set[str] = field(default_factory=set)
    preparation: int = NEWEST  # the version by which it was read

    def __len__(self) -> int:
        return len(self.rows)

    @property
    def lines(self) -> list[int]:
        """The line of the file in which each row begins."""
        return self._lines(self.rows.tolist())

    def copy(self) -> Table:
        """Return a shallow copy, from which a caller may remove columns."""
        return replace(self, columns=dict(self.columns))

    def named_columns(self) -> dict[str, Cells]:
        return {
            name: cells for name, cells in self.columns.items() if self.unclear.get(name) != NO_NAME
        }

    def places(self, chosen: Mask) -> str:
        """Where some rows are in the file: 'lines 2, 52, 102'."""
        rows = self.rows[chosen]
        return in_lines(self._lines(rows[:SHOWN_LINES].tolist()), len(rows))

    def with_known_lines(self) -> tuple[Table, Places]:
        """Return the same table with its line numbers cached, and these numbers. Otherwise each
        call of `places` or `lines` may search the file again."""
        rows = self.rows
        lines = numpy.array(self.lines, numpy.int64)
        return replace(self, _lines=lambda some: lines[rows.searchsorted(some)].tolist()), lines


def read(
    source: str, own: OwnTable | None = None, *, preparation: int = NEWEST, in_chunks: bool = False
) -> Table:
    """Read the table in a file, or in a folder of Parquet files. Raises Unclear, OSError.

    PATH#SHEET is one sheet of a workbook, and PATH#FILE is one file of a zip archive.

    If `in_chunks` is true and the file is a long text or Parquet file, the result is an evenly
    spaced sample, whose `chunks` yields all chunks. The sample or a chunk may then have no rows.
    """
    own = own or OwnTable()

    def table_of(contents: Contents) -> Table:
        """Convert the whole file, its sample, or one of its chunks."""
        if packed.entry:
            contents.notes.insert(0, f"{packed.entry} of the archive")
        table = replace(_to_table(contents, own, preparation), folder=packed.path.absolute().parent)
        if (chunks := contents.chunks) is not None:
            table.chunks = lambda: map(table_of, chunks())
        return table

    try:
        if (folder := Path(source).expanduser()).is_dir():
            table = _to_table(parquet_folders.read(folder), own, preparation)
            return replace(table, folder=folder.absolute().parent)
        packed = packing.located(source)
        return table_of(_contents(packed, own, preparation, in_chunks))
    except MemoryError:
        raise Unclear(Message("does not fit into the memory", sizes.SMALLER)) from None


def _contents(packed: packing.Packed, own: OwnTable, preparation: int, in_chunks: bool) -> Contents:
    """Recognise the file's format by its first bytes, and read it. Raises Unclear, OSError."""
    start = packed.start(START_BYTES)
    if start.startswith(WORKBOOKS):
        contents = _workbook(packed, preparation)
    elif packed.entry and packed.sheet:  # the name after '#' is neither a file nor a sheet
        raise Unclear(Message(f"has no {packed.sheet}", f"its table is {packed.entry}"))
    elif start.startswith(parquet.START):
        contents = parquet.read(packed, in_chunks=in_chunks)
    elif form := statistics.format_of(start):
        contents = statistics.read(packed, form)
    elif json_lines.is_json(start):
        contents = json_lines.read(packed)
    elif other := next((text for magic, text in OTHER_FILES.items() if re.match(magic, start)), ""):
        raise Unclear(other)
    else:
        contents = (text_chunks.read if in_chunks else text_files.read)(
            packed, own.decimal, preparation
        )
    return contents


def _workbook(packed: packing.Packed, preparation: int) -> Contents:
    """Read the table in a workbook's sheet, without any titles above it. Raises Unclear."""
    try:
        filled = workbooks.filled_rows(packed, preparation)
    except limited.Refused as error:
        raise Unclear(Message.of(error)) from None
    rows = dict(filled)
    table = table_rows(((number, _AsTexts(cells)) for number, cells in filled), preparation)
    contents = Contents(
        names=[],
        columns=[],
        notes=[*table.notes],
        lines=lambda some: [table.lines[n] for n in some],
    )
    below = [rows[line] for line in table.lines]
    for place, name in enumerate(table.names):
        contents.add(name, [_sheet_cell(row[place]) for row in below])
    return contents


class _AsTexts(Sequence[str]):
    """The cells of a sheet's row as texts. They are converted on demand, because mostly only the
    first rows need that.
    """

    def __init__(self, cells: Sequence[Any]) -> None:
        self._cells = cells

    def __len__(self) -> int:
        return len(self._cells)

    def __getitem__(self, place: Any) -> Any:
        cell = _sheet_cell(self._cells[place])
        if isinstance(cell, Typed):
            return cell.removesuffix("%")  # a per cent must not be taken for a heading
        return number_text(cell) if isinstance(cell, float) else str(cell)


def _sheet_cell(cell: float | str | list[str]) -> float | str:
    """Convert a cell of `workbooks.filled_rows`. That wraps a text in a list if the file states its
    type, as for a date.
    """
    if isinstance(cell, list):
        return Typed(cell[0])
    return tidy(cell) if isinstance(cell, str) else cell


def _to_table(contents: Contents, own: OwnTable, preparation: int) -> Table:
    """Rewrite numbers and dates in standard form, and drop what is no data. Raises Unclear."""
    # Only texts need to be rewritten. A column is None if all its cells are typed.
    index_by_name, unclear = _named(contents)
    text_columns = {
        name: column
        for name, place in index_by_name.items()
        if (column := contents.columns[place]) is not None and column.numbers is None
    }
    notes = contents.notes
    # Older preparations do not read numbers such as 1 234.
    spaced = [
        name
        for name, column in text_columns.items()
        if preparation >= SPACED and any(map(has_spaced_number, column.texts))
    ]
    # Ranges such as "5 000 - 9 999" stay as written.
    bands = {name for name in spaced if are_bands(text_columns[name].texts)}
    # One decimal mark holds for the whole table. If the ordinary numbers leave it unclear, numbers
    # such as 1 234,5 may still show it.
    try:
        mark = (own.decimal or _mark(contents, [*text_columns.values()])) if text_columns else ""
    except Unclear:
        mark = decimal_mark_after_spaces(text_columns[name].texts for name in spaced)
        if not mark:
            raise
    if mark == ",":
        notes.append("your file is read with decimal commas")
    columns: dict[str, Cells] = {}
    for name, place in index_by_name.items():
        column = contents.columns[place]
        typed = contents.typed.get(place)
        if column is None or name not in text_columns:
            columns[name] = contents.typed[place] if column is None else column
            continue
        try:
            rewritten = plain_dates(column, own.dates)
        except Unclear as question:
            unclear[name] = Message.of(question)
            rewritten = column
        else:
            has_dates = rewritten is not column  # `plain_dates` returns other columns as they are
            # A column from another program may have decimal points where the others have commas.
            # It is left as it is.
            keeps_points = mark == "," and not own.decimal and has_points_only(column.texts)
            if keeps_points and not has_dates:
                notes.append(f"{name} has decimal points")
            elif mark and not has_dates and name not in bands:
                rewritten = plain_numbers(column, mark)
            if name in spaced and name not in bands:
                rewritten = rewritten.with_texts(as_plain_number)
        # Keep a way to get the cells as the file has them.
        read_original = column.read_again or partial(joined, column, typed)
        rewritten = joined(rewritten, typed)
        if preparation >= SIGNED:
            rewritten = signed_column(name, rewritten, notes)
        columns[name] = replace(rewritten, read_again=read_original)
    all_rows = numpy.arange(len(next(iter(columns.values()))))
    table = Table(
        columns,
        notes,
        unclear,
        all_rows,
        contents.lines,
        codebook=contents.codebook,
        durations=contents.durations,
        preparation=preparation,
    )
    _drop_superfluous_rows(table, contents)
    if preparation >= CHECKED:
        for name, cells in table.columns.items():
            if about_scales := two_scales(cells):
                unclear.setdefault(name, about_scales)
    table.notes += second_headers.among_records(table.named_columns(), table.places)
    return table


def _drop_superfluous_rows(table: Table, contents: Contents) -> None:
    """Remove the rows that are no records, in place. Raises Unclear if a whole table has no other
    rows. A sample or a chunk of a long file may have none.
    """
    is_sample = contents.chunks is not None
    is_chunk = contents.rows_below is not None  # only a chunk counts the file's rows after it
    has_later_chunk = bool(contents.rows_below)
    is_left_out = (
        _superfluous_rows(table, has_later_chunk) if len(table) else numpy.empty(0, numpy.bool_)
    )
    if is_left_out.all() and not is_sample and not is_chunk:
        raise Unclear("there is no row below the column names")
    if is_left_out.any():
        table.rows = numpy.flatnonzero(~is_left_out)
        table.columns = {name: column.only(table.rows) for name, column in table.columns.items()}


def _named(contents: Contents) -> tuple[dict[str, int], dict[str, Message]]:
    """Give each column a unique name. Return the columns' indices by name, and questions to the
    owner about duplicate or missing names. Raises Unclear.
    """
    places: dict[str, int] = {}
    unclear: dict[str, Message] = {}
    total = Counter(contents.names)
    for place, name in enumerate(contents.names):
        # The first of several columns with one name keeps it. All of them get a question.
        if name and total[name] > 1:
            question = Message(f"{total[name]} columns are called {name}", "rename them")
            name = name if name not in places else f"{name} (column {place + 1})"
            unclear[name] = question
        # A column without a name gets one if it has values. If it is empty too, it is dropped.
        if not name and not all(map(is_missing, _all_texts(contents, place))):
            name = f"column {place + 1}"
            if name in total:
                name += " (no name)"
            unclear[name] = NO_NAME
        if name:
            places[name] = place
    if len(places) - list(unclear.values()).count(NO_NAME) < 2:
        raise Unclear(Message("there is one column only", "at least two are needed"))
    return places, unclear


def _all_texts(contents: Contents, place: int) -> Iterator[str]:
    """Yield the distinct texts of a column, including those of its typed cells."""
    for column in (contents.columns[place], contents.typed.get(place)):
        if column is not None:
            # A column of numbers has no `texts`, but the keys of its `counts` are texts.
            yield from column.texts or column.counts


def _mark(contents: Contents, columns: Sequence[Cells]) -> str:
    """The decimal mark of the texts, '' if they have none. Raises Unclear."""
    if contents.mark is not None:
        return contents.mark
    texts = [text for column in columns for text in column.texts]
    try:
        return decimal_mark(texts, contents.separator)
    except Unclear:
        # A sheet may mix texts and typed numbers in one column. Beside typed fractions, the text
        # 1.234 is a fraction too. 1,234 stays unclear.
        typed_texts = [
            text
            for place, typed in contents.typed.items()
            if contents.columns[place] is not None
            for text in typed.texts
        ]
        if has_points_only([*texts, *typed_texts]):
            return "."
        raise


def _superfluous_rows(table: Table, has_later_chunk: bool) -> Mask:
    """Return the mask of the rows that are no records, and add notes about them to the table."""
    columns = table.columns
    notes = table.notes
    first_column = next(iter(columns.values()))
    first_name = next(iter(columns))
    is_left_out = numpy.ones(len(first_column), numpy.bool_)
    for column in columns.values():
        if not is_left_out.any():
            break
        is_left_out &= missing(column)
    if count := int(is_left_out.sum()):
        rows = f"{count} rows without any value are" if count > 1 else "a row without any value is"
        notes.append(LeftOutNote(f"{rows} left out ({table.places(is_left_out)})"))
    # The header may be repeated, as when several files were joined.
    if first_name in first_column.texts:
        repeated = first_column.rows_with([first_name])
        for other, column in columns.items():
            repeated &= column.rows_with([other])
        if repeated.any():
            notes.append(
                LeftOutNote(
                    f"the column names are repeated {repeated.sum()} times: left out"
                    f" ({table.places(repeated)})"
                )
            )
            is_left_out |= repeated
    # The last remaining row may be a sum. If more chunks follow, records may follow too. The row
    # then counts as last only if this chunk ends with a left-out row, such as an empty one.
    last_kept_row = len(is_left_out) - 1 - int(numpy.argmin(is_left_out[::-1]))
    if first_column.numbers is None and first_column.places is not None and not is_left_out.all():
        text = first_column.texts[first_column.places[last_kept_row]]
        if SUM.fullmatch(text) and (is_left_out[-1] or not has_later_chunk):
            line = table.places(table.rows == last_kept_row)
            notes.append(LeftOutNote(f"the last row ({named([text])}) is a sum: left out ({line})"))
            is_left_out[last_kept_row] = True
    return is_left_out


def missing(column: Cells) -> Mask:
    """Which rows have no value."""
    if column.numbers is not None:
        return ~numpy.isfinite(column.numbers)
    return column.rows_with(t for t in column.texts if is_missing(t) or t.lower() == NONE)
