"""Reads a long text file in chunks of equal length, so that memory does not grow with the file.

The file is read twice. The first reading finds the columns' types and the file's mistakes, and
keeps every `stride`-th row as a sample; a short file has the stride 1. The second reading yields
the chunks. `notation` detects how numbers and dates are written from a column's distinct texts, and
must decide alike for all chunks. So each chunk also lists some *shared* texts of the sample, even
if none of its rows has them.

If the sample has texts that can be read in two ways, such as 01/02/2024, one cell anywhere in the
file may decide about all of them. Such a file is read whole.
"""

from __future__ import annotations

import math
import re
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from itertools import chain, islice
from typing import Any

from learner.data.tables.files import sizes, text_files, text_lines
from learner.data.tables.files.cells import Cells, Contents, of_places
from learner.data.tables.files.notation import tidy
from learner.data.tables.files.packing import Packed
from learner.data.tables.files.text_files import Met, Numbers, TextFile, Texts

# The two kinds of ambiguous texts: dates such as 01/02/2024, and numbers such as 1,234.
DAY_OR_MONTH = re.compile(r"((0?[1-9]|1[0-2])[/-]){2}\d{4}")
THOUSAND_OR_FRACTION = re.compile(r"\D{0,4}[1-9]\d{0,2}[.,]\d{3}\D{0,10}$")
SHARED_TEXTS = 1000  # the most texts of a sample's column that are listed in all chunks
SMALLER_BLOCKS = 8  # the second reading begins with blocks that are this many times smaller


def read(packed: Packed, decimal: str, preparation: int) -> Contents:
    """Like `text_files.read`, but a long file gives a sample, whose `chunks` reads all rows."""
    file, columns = text_files.read_through(packed, decimal, preparation, may_sample=True)
    if file.stride > 1 and are_ambiguous((column.texts for column in columns), decimal):
        return text_files.read(packed, decimal, preparation)
    contents = file.contents(columns, file.written)
    if file.stride > 1:
        contents.chunks = partial(_chunks, file, [few_of(column.texts) for column in columns])
    return contents


def are_ambiguous(columns: Iterable[Sequence[str]], decimal: str) -> bool:
    """Whether any text of these columns can be read in two ways. `decimal` is the decimal mark, or
    '' if it is unknown.
    """
    doubts = [DAY_OR_MONTH]
    if not decimal:
        doubts.append(THOUSAND_OR_FRACTION)
    return any(any(map(doubt.match, texts)) for texts in columns for doubt in doubts)


def few_of(texts: Sequence[str]) -> Sequence[str]:
    """Choose the texts of a sample's column that all chunks will list."""
    return texts[:: len(texts) // SHARED_TEXTS + 1]


def _chunks(file: TextFile, shared: Sequence[Sequence[str]]) -> Iterator[Contents]:
    """Yield the chunks. A chunk's columns can be read again as texts only until the next chunk is
    read. Raises LearnerError."""
    types = file.form.types
    count = math.ceil(file.rows / sizes.chunk_rows(len(types)))
    # Chunk k has the rows from ends[k] up to ends[k + 1]. `lines` yields each row's line number in
    # the file, for messages.
    ends = [file.rows * number // count for number in range(count + 1)]
    lines = chain.from_iterable(text_lines.of_all_rows(file.packed, file.form, file.rejected))

    def written(begin: int, end: int, place: int) -> Cells:
        """Read the column with the index `place` again as texts, for the rows of one chunk."""
        # A `Met` collects irregular rows. The first reading has reported them, so it is discarded.
        column = Texts(end - begin, str.strip, Met())
        for block, rows in as_written.between(begin, end):
            column.add(block.column(place).dictionary_encode(), rows)
        return column.cells()

    def read_chunk(begin: int, end: int) -> Contents:
        length = end - begin
        columns = [Texts(length, tidy, Met()) if t == "text" else Numbers(length) for t in types]
        for block, rows in typed.between(begin, end):
            for column, cells in zip(columns, block.columns, strict=True):
                column.add(cells, rows)
        typed.drop_until(end)
        release_memory()
        completed = [
            also_listing(column.cells(), texts)
            for column, texts in zip(columns, shared, strict=True)
        ]
        contents = file.contents(completed, partial(written, begin, end))
        line_numbers = [*islice(lines, length)]
        contents.lines = lambda rows: [line_numbers[row] for row in rows]
        contents.rows_below = file.rows - end
        return contents

    # Two readers go through the file. `typed` converts the cells. `as_written` reads them as texts,
    # and opens the file only if some chunk's written cells are requested.
    with (
        closing(_Blocks(file, types)) as typed,
        closing(_Blocks(file, ["string"] * len(types))) as as_written,
    ):
        yield from map(read_chunk, ends, ends[1:])
    release_memory()


def also_listing(cells: Cells, texts: Sequence[str]) -> Cells:
    """Add these texts to a column's list of distinct texts, without changing any row."""
    return of_places([*cells.texts, *texts], cells.places) if texts else cells


class _Blocks:
    """Reads a file's blocks on demand, in order, and keeps those that are still needed."""

    def __init__(self, file: TextFile, types: Sequence[str]) -> None:
        self._file = file
        self._unread = _blocks(file, types)
        self._held: list[tuple[int, Any]] = []  # each block with the number of its first row
        self._rows = 0  # the number of rows that were read so far

    def between(self, begin: int, end: int) -> list[tuple[Any, slice]]:
        """The blocks with these rows, and where the rows are in each. Raises LearnerError."""
        while self._rows < end:
            try:
                self._held.append((self._rows, block := next(self._unread)))
            # The first reading had these rows, so the file has changed since then.
            except (StopIteration, ValueError):
                raise self._file.changed() from None
            self._rows += len(block)
            self.drop_until(begin)
        return [(block, slice(max(0, begin - first), end - first)) for first, block in self._held]

    def drop_until(self, row: int) -> None:
        """Free the blocks that end before this row."""
        self._held = [(first, block) for first, block in self._held if first + len(block) > row]

    def close(self) -> None:
        self._unread.close()
        self._held.clear()


def _blocks(file: TextFile, types: Sequence[str]) -> Generator[Any]:
    """Yield the file's blocks. pyarrow reads 32 blocks ahead, so small blocks save memory."""
    rows_to_skip = 0
    kinds = dict(enumerate(types))
    small = replace(file.form, block_bytes=file.form.block_bytes // SMALLER_BLOCKS)
    # A ValueError ends this first attempt: pyarrow raises it if a row is longer than a block.
    with suppress(ValueError), text_files.open_blocks(file.packed, small, kinds, Met()) as blocks:
        for block in blocks:
            rows_to_skip += len(block)
            yield block
    # The caller asks for no more rows than the file has, so it gets here only after that error.
    # Read from the start with full-size blocks, and skip the rows that were yielded above.
    with text_files.open_blocks(file.packed, file.form, kinds, Met()) as blocks:
        for block in blocks:
            if rows_to_skip < len(block):
                yield block.slice(max(0, rows_to_skip))
            rows_to_skip -= len(block)


def release_memory() -> None:
    """Make pyarrow return freed memory to the system, so that numpy and PyTorch can use it."""
    import pyarrow

    pyarrow.default_memory_pool().release_unused()
