"""Read a table from any file: text, workbooks (.xlsx, .xls, .ods) and Parquet.

Rules kept here:
- the contents of a file tell what it is, not its name;
- texts are rewritten as `notation` says; a column that can be read in two ways keeps its question,
  and the others can be used;
- a table beyond the limits in `sizes` is refused before it is read;
- empty rows, a row with sums below the table, and repeated lines of names are left out.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import chain
from pathlib import Path
from typing import Any

import numpy

from gossipd.inputs.columns import NONE, is_missing
from learner.data.tables.files import sizes, text_files, workbooks
from learner.data.tables.files.cells import Cells, Mask, Places, number_text, of_places, of_texts
from learner.data.tables.files.notation import (
    Unclear,
    decimal_mark,
    named,
    plain_dates,
    plain_numbers,
    tidy,
)
from learner.data.tables.files.text_form import table_rows
from learner.job.tables.columns import Own

WORKBOOKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
PARQUET = b"PAR1"
SUM = re.compile(r"(grand )?(total|sum|gesamt|summe|somme|suma)s?:?", re.IGNORECASE)
SHOWN_PLACES = 5
NO_NAME = "has no name: left out"


@dataclass(slots=True)
class Table:
    """`columns` by name. `unclear`: the columns that are not usable yet, with the question to the
    owner. `rows`: for each row its number in the file, from 0."""

    columns: dict[str, Cells]
    notes: list[str]
    unclear: dict[str, str]
    rows: Places
    _lines: Callable[[Sequence[int]], list[int]] = field(repr=False)

    def __len__(self) -> int:
        return len(self.rows)

    @property
    def lines(self) -> list[int]:
        """The line of the file in which each row begins."""
        return self._lines(self.rows.tolist())

    def places(self, chosen: Mask) -> str:
        """Where some rows are in the file: 'lines 2, 52, 102'."""
        found = numpy.flatnonzero(chosen)
        lines = self._lines(self.rows[found[:SHOWN_PLACES]].tolist())
        more = ", …" if len(found) > SHOWN_PLACES else ""
        return f"line{'s' * (len(found) > 1)} {', '.join(map(str, lines))}{more}"


def read(source: str, own: Own | None = None) -> Table:
    """The table in a file; PATH#SHEET is one sheet of a workbook. Raises Unclear, OSError."""
    try:
        return _read(source, own or Own())
    except MemoryError:
        raise Unclear(f"does not fit into the memory; {sizes.SMALLER}") from None


def _read(source: str, own: Own) -> Table:
    path, sheet = Path(source).expanduser(), ""
    if not path.exists() and "#" in source:
        name, _, sheet = source.rpartition("#")
        path = Path(name).expanduser()
    with path.open("rb") as file:
        start = file.read(4)
    if start.startswith(WORKBOOKS):
        return _workbook(path, sheet, own)
    if start == PARQUET:
        return _parquet(path, own)
    found = text_files.read(path, own.decimal)
    form = found.form
    is_known = "double" in form.types or own.decimal

    def mark() -> str:
        texts = chain.from_iterable(column.texts for column in found.columns)
        return form.decimal if is_known else decimal_mark(texts, form.separator)

    return _finished(
        found.names, found.columns, found.notes, mark, own,
        lambda rows: text_files.lines_of(path, form, rows),
    )  # fmt: skip


def _workbook(path: Path, wanted: str, own: Own) -> Table:
    try:
        filled = workbooks.filled_rows(path, wanted)
    except workbooks.WorkbookRefused as error:
        raise Unclear(str(error)) from None
    rows = dict(filled)
    found = table_rows((number, _AsTexts(cells)) for number, cells in filled)
    below = [rows[line] for line in found.lines]
    columns = [_sheet_column([row[place] for row in below]) for place in range(len(found.names))]
    texts = [text for column in columns for text in column.texts]
    return _finished(
        found.names, columns, list(found.notes), lambda: own.decimal or decimal_mark(texts, ""),
        own,
        lambda places: [found.lines[place] for place in places],
    )  # fmt: skip


class _AsTexts(Sequence[str]):
    """The cells of a sheet's row as texts, made when they are needed: mostly in the first rows."""

    def __init__(self, cells: Sequence[float | str]) -> None:
        self._cells = cells

    def __len__(self) -> int:
        return len(self._cells)

    def __getitem__(self, place: Any) -> Any:
        return _text(self._cells[place])


def _text(cell: float | str) -> str:
    return number_text(cell) if isinstance(cell, float) else tidy(str(cell))


def _sheet_column(cells: Sequence[Any]) -> Cells:
    if all(type(cell) in (float, int) or cell == "" for cell in cells):
        numbers = [cell if type(cell) in (float, int) else numpy.nan for cell in cells]
        return Cells(numpy.array(numbers, numpy.float64))
    return of_texts([_text(cell) for cell in cells])


def _parquet(path: Path, own: Own) -> Table:
    import pyarrow

    try:
        fields, table = _parquet_columns(path)
    except Unclear:
        raise
    except (pyarrow.ArrowException, ValueError) as error:
        raise Unclear(f"is no readable Parquet file ({error})") from error
    names, columns, notes = [], [], []
    for name, kind in fields:
        left_out = f"{name}: {kind} is no single value in each row: left out"
        if pyarrow.types.is_nested(kind):
            notes.append(left_out)
            continue
        try:
            columns.append(_arrow_column(table.pop()))
            names.append(tidy(name))
        except pyarrow.ArrowException:
            notes.append(left_out)
    return _finished(
        names, columns, notes, lambda: own.decimal or ".", own,
        lambda rows: [row + 1 for row in rows],
    )  # fmt: skip


def _parquet_columns(path: Path) -> tuple[list[tuple[str, Any]], list[Any]]:
    """The name and type of each column, and the cells of those that are not nested, the last one
    first. Raises Unclear, ArrowException."""
    from pyarrow import parquet, types

    sizes.check_parquet_footer(path)
    with parquet.ParquetFile(path) as file:
        facts, schema = file.metadata, file.schema_arrow
    fields = [(f.name, f.type) for f in schema if not f.name.startswith("__index_level_")]
    plain = {name: kind for name, kind in fields if not types.is_nested(kind)}
    sizes.check_parquet(facts, [*plain.values()], path.stat().st_size)
    leaves = range(facts.num_columns)
    # As dictionaries, so that a long text is in memory once, however many rows have it.
    with parquet.ParquetFile(path, metadata=facts, read_dictionary=leaves) as file:
        table = file.read([*plain])
    # A name may occur twice, and "a" also selects the parts of a nested column "a".
    named = zip(table.schema, table.columns, strict=True)
    found: dict[str, list[Any]] = {}
    for column, cells in named:
        if not types.is_nested(column.type):
            found.setdefault(column.name, []).append(cells)
    return fields, [found[name].pop() for name, kind in fields[::-1] if not types.is_nested(kind)]


def _arrow_column(column: Any) -> Cells:
    """Raises ArrowException if the type has no texts."""
    import pyarrow
    from pyarrow import types

    kind = column.type
    if types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind):
        chunks = column.cast(pyarrow.float64()).chunks
        return Cells(numpy.concatenate([numpy.empty(0), *map(text_files.numbers_of, chunks)]))
    if types.is_temporal(kind) and not types.is_time(kind):
        column = column.cast(pyarrow.date32())
    if not types.is_dictionary(column.type):
        column = column.cast(pyarrow.string()).dictionary_encode()
    whole = column.unify_dictionaries().combine_chunks()
    chunk = whole.chunk(0) if isinstance(whole, pyarrow.ChunkedArray) else whole
    values = chunk.dictionary
    if types.is_binary(values.type) or types.is_large_binary(values.type):
        values = values.cast(pyarrow.string())
    texts = ["", *(tidy(str(text)) for text in values.to_pylist())]
    places = numpy.nan_to_num(text_files.numbers_of(chunk.indices), nan=-1).astype(numpy.int64)
    return of_places(texts, places + 1)


def _finished(
    names: Sequence[str],
    columns: Sequence[Cells],
    notes: list[str],
    mark: Callable[[], str],
    own: Own,
    lines: Callable[[Sequence[int]], list[int]],
) -> Table:
    """The table without its empty rows and unnamed columns. Raises Unclear."""
    found: dict[str, Cells] = {}
    unclear: dict[str, str] = {}
    total = Counter(names)
    for place, (name, column) in enumerate(zip(names, columns, strict=True), 1):
        if name and total[name] > 1:
            question = f"{total[name]} columns are called {name}; rename them"
            name = name if name not in found else f"{name} (column {place})"
            unclear[name] = question
        if not name and any(not is_missing(text) for text in column.texts or column.counts):
            name = f"column {place}"
            unclear[name] = NO_NAME
        if name:
            found[name] = column
    if len(found) - list(unclear.values()).count(NO_NAME) < 2:
        raise Unclear("there is one column only; at least two are needed")
    texts = {name: column for name, column in found.items() if column.numbers is None}
    if texts:
        decimal = mark()
        notes += ["decimal commas"] if decimal == "," else []
    for name, column in texts.items():
        try:
            dated = plain_dates(column, own.dates)
        except Unclear as question:
            unclear[name] = str(question)
            continue
        is_dated = dated is not column
        found[name] = dated if is_dated or not decimal else plain_numbers(column, decimal)
    rows = numpy.flatnonzero(~_superfluous(found, notes))
    if not len(rows):
        raise Unclear("there is no row below the column names")
    if len(rows) < len(next(iter(found.values()))):
        found = {name: column.only(rows) for name, column in found.items()}
    return Table(found, notes, unclear, rows, lines)


def _superfluous(columns: dict[str, Cells], notes: list[str]) -> Mask:
    """Rows without any value, repeated column names, and a last row of sums."""
    first, name = next(iter(columns.values())), next(iter(columns))
    empty = numpy.ones(len(first), numpy.bool_)
    for column in columns.values():
        if not empty.any():
            break
        empty &= missing(column)
    if name in first.texts:
        repeated = first.rows_with([name])
        for other, column in columns.items():
            repeated &= column.rows_with([other])
        if repeated.any():
            notes.append(f"the column names are repeated {repeated.sum()} times: left out")
            empty |= repeated
    last = len(empty) - 1 - int(numpy.argmin(empty[::-1]))
    if first.numbers is None and first.places is not None and not empty.all():
        text = first.texts[first.places[last]]
        if SUM.fullmatch(text):
            notes.append(f"the last row ({named([text])}) is a sum: left out")
            empty[last] = True
    return empty


def missing(column: Cells) -> Mask:
    """Which rows have no value."""
    if column.numbers is not None:
        return ~numpy.isfinite(column.numbers)
    return column.rows_with(t for t in column.texts if is_missing(t) or t.lower() == NONE)
