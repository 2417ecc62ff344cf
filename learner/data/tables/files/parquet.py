"""Read Parquet files. Columns of lists and structures are left out."""

from __future__ import annotations

import io
from typing import Any

import numpy

from learner.data.tables.files import sizes, text_files
from learner.data.tables.files.cells import EXACT, Cells, Contents, of_numbers, of_places
from learner.data.tables.files.notation import Unclear, tidy
from learner.data.tables.files.packing import Packed

START = b"PAR1"


def read(packed: Packed) -> Contents:
    """Raises Unclear, OSError."""
    import pyarrow

    try:
        fields, table = stored_columns(packed)
    except Unclear:
        raise
    except (pyarrow.ArrowException, ValueError) as error:
        raise Unclear(f"is no readable Parquet file ({error})") from error
    found = Contents([], [], [], mark=".")
    for name, kind in fields:
        left_out = f"{name}: {kind} is no single value in each row: left out"
        if pyarrow.types.is_nested(kind):
            found.notes.append(left_out)
            continue
        try:
            cells = _cells(table.pop())
        except pyarrow.ArrowException:
            found.notes.append(left_out)
            continue
        is_typed = cells.numbers is not None or pyarrow.types.is_temporal(kind)
        if is_typed:
            found.typed[len(found.names)] = cells
        found.columns.append(None if is_typed else cells)
        found.names.append(tidy(name))
    return found


def stored_columns(packed: Packed) -> tuple[list[tuple[str, Any]], list[Any]]:
    """The name and type of each column, and the cells of those that are not nested, the last one
    first. Raises Unclear, ArrowException."""
    from pyarrow import parquet, py_buffer, types

    whole = packed.whole()
    with io.BytesIO(whole) if isinstance(whole, bytes) else whole.open("rb") as raw:
        sizes.check_parquet_footer(raw)
    path = py_buffer(whole) if isinstance(whole, bytes) else whole
    with parquet.ParquetFile(path) as file:
        facts, schema = file.metadata, file.schema_arrow
    fields = [(f.name, f.type) for f in schema if not f.name.startswith("__index_level_")]
    plain = {name: kind for name, kind in fields if not types.is_nested(kind)}
    sizes.check_parquet(facts, [*plain.values()], packed.size_bytes)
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


def _cells(column: Any) -> Cells:
    """Raises ArrowException if the type has no texts."""
    import pyarrow
    from pyarrow import types

    kind = column.type
    if types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind):
        numbers = numpy.concatenate([numpy.empty(0), *map(text_files.numbers_of, column.chunks)])
        if types.is_float64(kind):
            return Cells(numbers)
        if types.is_integer(kind):
            return of_numbers(numbers, lambda: _texts(column))
        # 7.10 of a decimal, and 0.669 of a float32, are not what their float64 would print.
        is_long = types.is_decimal(kind) and bool((abs(numbers) >= EXACT).any())
        return Cells(numbers, are_codes=is_long, read_again=lambda: _texts(column))
    if types.is_temporal(kind) and not types.is_time(kind):
        column = column.cast(pyarrow.date32())
    return _texts(column)


def _texts(column: Any) -> Cells:
    import pyarrow
    from pyarrow import types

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
