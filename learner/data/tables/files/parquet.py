"""Reads a table from a Parquet file, whole or in chunks.

Texts are read as *dictionaries*: the distinct texts, and each row's index. A chunk loads the whole
dictionary of its Parquet row group, so a column of ids needs more memory. *Nested* fields (lists or
structures) are left out; all others are *plain fields*. A duration becomes a number of days.
"""

from __future__ import annotations

import io
import itertools
import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import numpy

from learner.data.tables.files import sizes, text_chunks, text_files
from learner.data.tables.files.cells import EXACT, Cells, Contents, of_numbers, of_places
from learner.data.tables.files.notation import LeftOutNote, Unclear, tidy
from learner.data.tables.files.packing import Packed

START = b"PAR1"  # the first bytes of a Parquet file
BUFFER_BYTES = 1 << 16  # for each column; without a buffer, pyarrow loads a whole row group
TICKS_PER_DAY = {"s": 86400.0, "ms": 86400e3, "us": 86400e6, "ns": 86400e9}
Fields = list[tuple[str, Any]]  # the name and type of each column


def read(packed: Packed, *, in_chunks: bool = False) -> Contents:
    """Read the file. If `in_chunks` is true and the file is long, return a sample whose `chunks`
    reads all rows. Raises Unclear, OSError.
    """
    if in_chunks and (sample := _sample(packed)) is not None:
        return sample
    return _contents(*stored_columns(packed))


def of_table(table: Any, fields: Fields) -> Contents:
    """Convert a pyarrow table, which has a column for each plain field among `fields`."""
    return _contents(fields, _reversed_columns(table, fields))


def stored_columns(packed: Packed) -> tuple[Fields, list[Any]]:
    """Return all fields, and the plain fields' pyarrow columns in reverse order. Raises Unclear."""
    with opened(packed, is_whole=True) as (file, fields):
        return fields, _reversed_columns(file.read([*plain_fields(fields)]), fields)


@contextmanager
def opened(packed: Packed, *, is_whole: bool) -> Iterator[tuple[Any, Fields]]:
    """Open the file with pyarrow, after checking the size limits. `is_whole` is true if all rows
    will be in memory at once. Raises Unclear, also for errors within the block.
    """
    from pyarrow import ArrowException, parquet, py_buffer

    # Check the footer's size before pyarrow parses it, and the metadata before any row is read.
    source = packed.whole()
    with io.BytesIO(source) if isinstance(source, bytes) else source.open("rb") as raw:
        sizes.check_parquet_footer(raw)
    path = py_buffer(source) if isinstance(source, bytes) else source
    try:
        with parquet.ParquetFile(path) as file:
            metadata = file.metadata
            schema = file.schema_arrow
        # pandas stores an unnamed index under such a name. It is no column of the table.
        fields = [(f.name, f.type) for f in schema if not f.name.startswith("__index_level_")]
        sizes.check_parquet(
            metadata, [*plain_fields(fields).values()], packed.size_bytes, is_whole=is_whole
        )
        all_columns = range(metadata.num_columns)
        buffers = {} if is_whole else {"buffer_size": BUFFER_BYTES, "pre_buffer": False}
        # As dictionaries, so that a long text is in memory once, however many rows have it.
        with parquet.ParquetFile(
            path, metadata=metadata, read_dictionary=all_columns, **buffers
        ) as file:
            yield file, fields
    except Unclear:
        raise
    except (ArrowException, ValueError, OSError) as error:
        # Let errors of the operating system pass. pyarrow's own errors have no `errno`.
        if getattr(error, "errno", None):
            raise
        if "DictAccumulator for Delta" in (cause := " ".join(str(error).split())):
            remedy = "write it again with PLAIN or dictionary encoding, or as .csv"
            raise Unclear(f"has DELTA-encoded texts, which are not supported; {remedy}") from error
        raise Unclear(f"is no readable Parquet file ({cause}); copy or write it again") from error


def _sample(packed: Packed) -> Contents | None:
    """Read an evenly spaced sample of a long file. Return None if the file must be read whole: if
    it is short, or if one cell outside the sample could change how it is read. Such a cell may show
    what 01/02/2024 means, or that a column of bytes is not UTF-8 and must be left out.
    """
    import pyarrow

    with opened(packed, is_whole=False) as (file, fields):
        rows = file.metadata.num_rows
        names = [*plain_fields(fields)]
        # `count` is the number of chunks. The sample has every `count`-th row, so it is about as
        # long as one chunk.
        if not names or (count := math.ceil(rows / sizes.chunk_rows(len(names)))) < 2:
            return None
        if any("binary" in str(kind) for kind in plain_fields(fields).values()):
            return None
        # The length of a chunk: rows / count, rounded up to a multiple of `count`. So taking every
        # `count`-th row of each chunk gives every `count`-th row of the file.
        length = count * math.ceil(rows / count**2)
        sample = pyarrow.concat_tables(_compact(t[::count]) for t in _tables(file, names, length))
    contents = of_table(sample, fields)
    texts = {
        n: c.texts for n, c in zip(contents.names, contents.columns, strict=True) if c is not None
    }
    if text_chunks.are_ambiguous(texts.values(), decimal="."):
        return None
    shared = {name: text_chunks.few_of(some) for name, some in texts.items()}
    # `lines` converts row indices of the sample to the file's row numbers, which start at 1.
    contents.lines = lambda some: [row * count + 1 for row in some]
    contents.chunks = partial(_chunks, packed, length, shared)
    return contents


def _chunks(packed: Packed, length: int, shared: dict[str, Sequence[str]]) -> Iterator[Contents]:
    """Yield the chunks. The notation of numbers and dates is detected from a column's distinct
    texts. So each chunk also lists the sample's texts in `shared`, and all are interpreted alike.
    """

    def read_chunk(begin: int, table: Any) -> Contents:
        contents = of_table(_compact(table), fields)
        contents.columns = [
            None if cells is None else text_chunks.also_listing(cells, shared.get(name, ()))
            for name, cells in zip(contents.names, contents.columns, strict=True)
        ]
        contents.lines = lambda some: [begin + row + 1 for row in some]
        contents.rows_below = file.metadata.num_rows - begin - len(table)
        return contents

    with opened(packed, is_whole=False) as (file, fields):
        yield from map(
            read_chunk, itertools.count(0, length), _tables(file, [*plain_fields(fields)], length)
        )


def _tables(file: Any, names: list[str], length: int) -> Iterator[Any]:
    """Yield all rows, in tables of `length` rows and a shorter last one. pyarrow's batches are not
    enough for that, because they may end early, at the end of a row group.
    """
    from pyarrow import Table

    held = []
    rows = 0
    for batch in file.iter_batches(length, columns=names, use_threads=False):
        held.append(batch)
        if (rows := rows + len(batch)) >= length:
            table = Table.from_batches(held)
            held = table[length:].to_batches()
            rows = rows - length
            text_chunks.release_memory()
            yield table[:length]
    if rows:
        yield Table.from_batches(held)


def _compact(table: Any) -> Any:
    """Remove from a table's dictionaries the texts that none of its rows uses."""
    from pyarrow import DictionaryArray, chunked_array, types

    def own(array: Any) -> Any:
        used = array.indices.dictionary_encode()
        return DictionaryArray.from_arrays(used.indices, array.dictionary.take(used.dictionary))

    columns = [
        chunked_array([*map(own, cells.chunks)]) if types.is_dictionary(cells.type) else cells
        for cells in table.columns
    ]
    return table.from_arrays(columns, table.column_names)


def plain_fields(fields: Fields) -> dict[str, Any]:
    from pyarrow import types

    return {name: kind for name, kind in fields if not types.is_nested(kind)}


def _reversed_columns(table: Any, fields: Fields) -> list[Any]:
    """Return the table's columns in the reverse order of `fields`. Matching by name needs care: a
    name may occur twice, and reading "a" also selects the children of a nested column "a".
    """
    from pyarrow import types

    by_name: dict[str, list[Any]] = {}
    for column, cells in zip(table.schema, table.columns, strict=True):
        if not types.is_nested(column.type):
            by_name.setdefault(column.name, []).append(cells)
    return [by_name[name].pop() for name, kind in fields[::-1] if not types.is_nested(kind)]


def _contents(fields: Fields, columns: list[Any]) -> Contents:
    """Convert pyarrow's columns, which are in reverse order so that each can be popped and
    freed."""
    import pyarrow

    contents = Contents(names=[], columns=[], notes=[], mark=".")
    for name, kind in fields:
        left_out = LeftOutNote(f"{name}: {kind} is no single value in each row: left out", name)
        if pyarrow.types.is_nested(kind):
            contents.notes.append(left_out)
            continue
        try:
            cells = _cells(columns.pop())
        except pyarrow.ArrowException:
            no_text = LeftOutNote(f"{name}: its bytes are not all UTF-8 text: left out", name)
            contents.notes.append(no_text if "binary" in str(kind) else left_out)
            continue
        if pyarrow.types.is_duration(kind):
            contents.durations.add(tidy(name))
            contents.notes.append(f"{name}: its durations are read as days")
        # Numbers and dates need no interpreting.
        is_typed = cells.numbers is not None or pyarrow.types.is_temporal(kind)
        if is_typed:
            contents.typed[len(contents.names)] = cells
        contents.columns.append(None if is_typed else cells)
        contents.names.append(tidy(name))
    return contents


def _cells(column: Any) -> Cells:
    """Convert a pyarrow column. Raises ArrowException if its type cannot be cast to text."""
    import pyarrow
    from pyarrow import types

    kind = column.type
    if types.is_duration(kind):
        ticks = map(text_files.numbers_of, column.cast(pyarrow.int64()).chunks)
        return Cells(numpy.concatenate([numpy.empty(0), *ticks]) / TICKS_PER_DAY[kind.unit])
    if types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind):
        numbers = numpy.concatenate([numpy.empty(0), *map(text_files.numbers_of, column.chunks)])
        if types.is_float64(kind):
            return Cells(numbers)
        if types.is_integer(kind):
            return of_numbers(numbers, lambda: _texts(column))
        # As float64, the decimal 7.10 and the float32 0.669 would print differently, so keep a way
        # to get their texts. A decimal from EXACT (2**53) on loses digits, and counts as an id.
        is_long = types.is_decimal(kind) and bool((abs(numbers) >= EXACT).any())
        return Cells(numbers, are_codes=is_long, read_again=lambda: _texts(column))
    if types.is_temporal(kind) and not types.is_time(kind):
        column = column.cast(pyarrow.date32())
    return _texts(column)


def _texts(column: Any) -> Cells:
    """Convert a pyarrow column to texts. A null becomes the empty text."""
    import pyarrow
    from pyarrow import types

    if not types.is_dictionary(column.type):
        column = column.cast(pyarrow.string()).dictionary_encode()
    combined = column.unify_dictionaries().combine_chunks()
    array = combined.chunk(0) if isinstance(combined, pyarrow.ChunkedArray) else combined
    values = array.dictionary
    if types.is_binary(values.type) or types.is_large_binary(values.type):
        values = values.cast(pyarrow.string())
    # Index 0 is the empty text. Nulls get the index -1, and then all indices move up by one.
    texts = ["", *(tidy(str(text)) for text in values.to_pylist())]
    places = numpy.nan_to_num(text_files.numbers_of(array.indices), nan=-1).astype(numpy.int64)
    return of_places(texts, places + 1)
