"""Finds in which line of a text file each row is, and where quotation marks are stray.

pyarrow reads the cells, but does not report line numbers, which messages to the owner need. This
module is much slower than pyarrow, so it runs only if there is something to report or repair.
"""

from __future__ import annotations

import csv
import io
import itertools
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import IO

from learner.data.tables.files.notation import SHOWN_LINES, in_lines, named
from learner.data.tables.files.packing import CHUNK_BYTES, Chunks, Packed
from learner.data.tables.files.quotes import Row, rows_in
from learner.data.tables.files.text_form import MAX_BLOCK_BYTES, WINDOWS, Form

MAX_RAGGED = 1000  # the most rows with a wrong number of cells that are listed
ROWS_AT_ONCE = 1000  # `mended` rewrites this many rows at a time


@dataclass(slots=True)
class Some:
    """The number of rows of one kind, and the first few of them."""

    count: int = 0
    first: list[Row] = field(default_factory=list)

    def add(self, row: Row) -> None:
        self.count += 1
        if len(self.first) < SHOWN_LINES:
            self.first.append(row)


@dataclass(slots=True)
class Survey:
    """The irregular rows of a file."""

    stray: Some = field(default_factory=Some)  # Rows with a stray quotation mark.
    several: Some = field(default_factory=Some)  # Rows of several lines.
    # The line numbers of rows with a wrong number of cells.
    ragged: list[int] = field(default_factory=list)

    @property
    def notes(self) -> list[str]:
        notes = []
        if count := self.stray.count:
            lines = in_lines([row.begin for row in self.stray.first], count)
            notes.append(f"{lines}: a quotation mark that is not closed is read as text")
        if count := self.several.count:
            spans = named([f"{row.begin}-{row.end}" for row in self.several.first])
            rows = f"{count} rows have" if count > 1 else "a row has"
            more = ", …" if count > SHOWN_LINES else ""
            notes.append(f"{rows} a cell of several lines in quotes (lines {spans}{more})")
        return notes


def surveyed(packed: Packed, form: Form) -> Survey:
    """Go through all rows, and collect the irregular ones. Raises Unclear, OSError."""
    survey = Survey()
    for row in _rows(packed, form):
        if row.has_stray_quote:
            survey.stray.add(row)
        if row.end > row.begin:
            survey.several.add(row)
        if len(row.cells) != len(form.names) and len(survey.ragged) < MAX_RAGGED:
            survey.ragged.append(row.begin)
    return survey


@contextmanager
def mended(packed: Packed, form: Form) -> Iterator[IO[bytes]]:
    """Open the rows below the column names as a virtual file in which all quotation marks are
    correct. Its encoding is UTF-8, unless the original is Windows text.
    """

    def pieces() -> Iterator[bytes]:
        rows = (row.cells for row in _rows(packed, form))
        encoding = WINDOWS if form.encoding == WINDOWS else "utf-8"
        while next_rows := [*itertools.islice(rows, ROWS_AT_ONCE)]:
            csv.writer(text := io.StringIO(), delimiter=form.separator).writerows(next_rows)
            yield text.getvalue().encode(encoding, "surrogateescape")

    with io.BufferedReader(Chunks(pieces())) as file:
        yield file


def of_rows(
    packed: Packed, form: Form, rejected: Sequence[str] | None, rows: Sequence[int]
) -> list[int]:
    """Return the line numbers at which these `rows` begin. Rows count from 0, and must be sorted.

    `rejected` has the texts of the lines that pyarrow has skipped for their wrong width. Pass None
    if rows may span several lines.
    """
    first_lines: list[int] = []
    rows_before = 0  # the rows in all earlier batches
    for lines in of_all_rows(packed, form, rejected):
        # The wanted rows in this batch: from the first that is not found yet, to the batch's end.
        wanted = rows[len(first_lines) : bisect_left(rows, rows_before + len(lines))]
        first_lines += (lines[row - rows_before] for row in wanted)
        rows_before += len(lines)
        if len(first_lines) == len(rows):
            break
    return first_lines


def of_all_rows(
    packed: Packed, form: Form, rejected: Sequence[str] | None
) -> Iterator[Sequence[int]]:
    """Like `of_rows`, but yield the line numbers of all rows, in batches of any length."""
    if rejected is None:  # rows may span several lines, so the file must be parsed
        yield from ([row.begin] for row in _rows(packed, form) if len(row.cells) == len(form.names))
        return
    # Each line is one row, unless it is empty or rejected. Most chunks of text have no such line,
    # and need not be split.
    not_rows = {"", *rejected}
    for first, chunk in _chunks(packed, form):
        if any(f"\n{text}\n" in chunk for text in not_rows):
            texts = chunk.split("\n")[1:-1]
            yield [line for line, text in enumerate(texts, first) if text not in not_rows]
        else:
            yield range(first, first + chunk.count("\n") - 1)


def with_texts(packed: Packed, form: Form, texts: Sequence[str]) -> list[int]:
    """Find the lines below the column names that have one of these texts, at most `len(texts)`."""
    wanted = set(texts)
    matching = list[int]()
    for first, chunk in _chunks(packed, form) if texts else ():
        if any(f"\n{text}\n" in chunk for text in wanted):
            lines = enumerate(chunk.split("\n")[1:-1], first)
            matching += (line for line, text in lines if text in wanted)
        if len(matching) >= len(texts):
            break
    return matching[: len(texts)]


def _chunks(packed: Packed, form: Form) -> Iterator[tuple[int, str]]:
    """Yield (number of the first line, about CHUNK_BYTES of text). In that text, every line has a
    line feed before and after it, so that whole lines can be searched for.
    """
    with packed.opened() as file, io.TextIOWrapper(file, form.encoding, "replace") as text:
        for _ in range(form.begin):  # skip the lines above the first data row
            text.readline(MAX_BLOCK_BYTES)
        first = form.begin + 1
        while chunk := text.read(CHUNK_BYTES) + text.readline(MAX_BLOCK_BYTES):
            chunk = "\n" + chunk.removesuffix("\n") + "\n"
            yield first, chunk
            first += chunk.count("\n") - 1


def _rows(packed: Packed, form: Form) -> Iterator[Row]:
    """Yield the rows below the column names, without empty lines. Bytes that are invalid in the
    encoding are kept, except in UTF-16, so that pyarrow still reports them in a `mended` file.
    """
    errors = "replace" if form.encoding.startswith("utf-16") else "surrogateescape"
    with packed.opened() as file, io.TextIOWrapper(file, form.encoding, errors, newline="") as text:
        lines = iter(lambda: text.readline(MAX_BLOCK_BYTES), "")
        below = itertools.islice(lines, form.begin, None)
        width = len(form.names)
        longest = form.block_bytes
        rows = rows_in(below, form.separator, longest=longest, above=form.begin, width=width)
        yield from (row for row in rows if row.cells)
