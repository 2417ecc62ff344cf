"""Defines `Cells`, one column of a table as it was read from a file, and `Contents`, all columns.

A column of numbers is an array. Any other column is dictionary-encoded, so a text is interpreted
once, however many rows have it.

Whether 000071 is a number or an id depends on what the job says about the column. So a column can
also give its cells exactly as they are `written`. Few columns need that, so these texts are not
kept, but read again on demand.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import numpy

from gossipd.inputs.columns import is_missing
from learner.data.tables.files.codebook import Entry

Numbers = numpy.ndarray[tuple[int], numpy.dtype[numpy.float64]]
Places = numpy.ndarray[tuple[int], numpy.dtype[numpy.int64]]
Mask = numpy.ndarray[tuple[int], numpy.dtype[numpy.bool_]]

EXACT = 2.0**53  # below this, a float64 holds every integer exactly


@dataclass(frozen=True)
class Cells:
    """The cells of a column: either `numbers`, or `texts` and `places`."""

    numbers: Numbers | None = None  # NaN where a cell is empty.
    texts: tuple[str, ...] = ()
    places: Places | None = None
    # Whether the numbers look like ids: they have leading zeros, or more digits than a float.
    are_codes: bool = False
    labelled: Cells | None = None  # For numbers with value labels: the same column with the labels.
    coded: Cells | None = None  # For a column of labels: the same column with the numbers.
    legend: str = ""  # The value labels, such as '1 = no, 2 = yes'.
    # Reads the column's texts from the file again, for `written`.
    read_again: Callable[[], Cells] | None = field(default=None, repr=False, compare=False)

    def __len__(self) -> int:
        return len(self.numbers if self.places is None else self.places)  # type: ignore[arg-type]

    @property
    def as_texts(self) -> Cells:
        """The same column with texts instead of numbers: 2.0 is '2'. Long ids keep all digits."""
        # Only the conversion is cached. Caching `self` would make a reference cycle, which keeps a
        # large column in memory long after its use.
        return self if self.numbers is None else self._numbers_as_texts

    @cached_property
    def _numbers_as_texts(self) -> Cells:
        assert self.numbers is not None
        different, places = numpy.unique(self.numbers, return_inverse=True)
        # A float64 has rounded very long ids, so take their texts from the file. A column with
        # fractions has measurements, not ids.
        has_lost_digits = self.are_codes and (abs(different) >= EXACT).any()
        if has_lost_digits and not (different > numpy.floor(different)).any():
            return self.written.with_texts(lambda text: "" if is_missing(text) else text)
        return Cells(texts=tuple(map(number_text, different.tolist())), places=places)

    @cached_property
    def written(self) -> Cells:
        """The texts as they stand in the file: 000071, 7.10, 21.03.2024. Raises LearnerError (data)
        if the file has changed."""
        if self.read_again is not None:
            return self.read_again()
        if self.numbers is None:
            return self
        different, places = numpy.unique(self.numbers, return_inverse=True)
        return Cells(texts=tuple(map(_all_digits, different.tolist())), places=places)

    @cached_property
    def counts(self) -> dict[str, int]:
        """How many rows have each text; '' is an empty cell."""
        text_cells = self.as_texts
        assert text_cells.places is not None
        rows_of_text = numpy.bincount(text_cells.places, minlength=len(text_cells.texts))
        counts: dict[str, int] = {}
        for text, count in zip(text_cells.texts, rows_of_text.tolist(), strict=True):
            if count:
                counts[text] = counts.get(text, 0) + count
        return counts

    def converted(self, convert: Callable[[str], float | None]) -> Numbers:
        """Apply `convert` to each cell's text. None becomes NaN."""
        text_cells = self.as_texts
        values = numpy.array([convert(text) for text in text_cells.texts], numpy.float64)
        return values[text_cells.places]

    def rows_with(self, texts: Iterable[str]) -> Mask:
        text_cells = self.as_texts
        chosen = set(texts)
        is_chosen = numpy.array([text in chosen for text in text_cells.texts], numpy.bool_)
        return is_chosen[text_cells.places]

    def only(self, rows: Any) -> Cells:
        """Select rows by a mask or by their indices."""
        again = self.read_again
        return Cells(
            None if self.numbers is None else self.numbers[rows],
            self.texts,
            None if self.places is None else self.places[rows],
            self.are_codes,
            None if self.labelled is None else self.labelled.only(rows),
            None if self.coded is None else self.coded.only(rows),
            self.legend,
            None if again is None else lambda: again().only(rows),
        )

    def with_texts(self, change: Callable[[str], str]) -> Cells:
        return of_places(map(change, self.texts), self.places)

    def __iter__(self) -> Iterator[str]:
        text_cells = self.as_texts
        assert text_cells.places is not None
        return (text_cells.texts[place] for place in text_cells.places)


class Typed(str):
    """The text of a cell whose type the file states, such as a date. It needs no interpreting."""

    __slots__ = ()


@dataclass(slots=True)
class Contents:
    """A table as the reader of a file format returns it, before its texts are interpreted."""

    names: list[str]  # the headings
    # For each column: its cells without a stated type, as in a text file; None if there are none.
    columns: list[Cells | None]
    notes: list[str]  # remarks for the owner
    # By the column's index: the cells whose type the file states. A spreadsheet's column may have
    # both kinds of cells. It is then in `columns` and in `typed`, each with '' in the other's rows.
    typed: dict[int, Cells] = field(default_factory=dict)
    separator: str = ""  # Between cells. If the texts leave the decimal mark open, this decides.
    mark: str | None = None  # The decimal mark, if it is known.
    # Maps sorted row indices, which count from 0, to line numbers of the file.
    lines: Callable[[Sequence[int]], list[int]] = lambda rows: [row + 1 for row in rows]
    # Descriptions and value labels, by heading.
    codebook: dict[str, Entry] = field(default_factory=dict)
    # If set, the rows are only a sample of a long file, and this function yields all its chunks.
    chunks: Callable[[], Iterator[Contents]] | None = None
    rows_below: int | None = None  # In a chunk: the number of rows that follow it.
    # The columns that the file stores as durations.
    durations: set[str] = field(default_factory=set)

    def add(self, name: str, cells: Sequence[float | str]) -> None:
        """Append a column of numbers, texts and `Typed` texts; '' is an empty cell."""
        column_index = len(self.names)
        kinds = {type(cell) for cell in cells if cell != ""}
        self.names.append(name)
        if kinds <= {int, float}:
            numbers = [numpy.nan if cell == "" else cell for cell in cells]
            self.typed[column_index] = of_numbers(
                numpy.array(numbers, numpy.float64), lambda: of_texts([*map(_all_digits, cells)])
            )
        elif kinds != {str}:  # beside texts, numbers are stored as texts too
            typed = ("" if type(cell) is str else _all_digits(cell) for cell in cells)
            self.typed[column_index] = of_texts([*typed])
        texts = [cell if type(cell) is str else "" for cell in cells] if str in kinds else None
        self.columns.append(None if texts is None else of_texts(texts))


def of_numbers(numbers: Numbers, exact: Callable[[], Cells]) -> Cells:
    """Build a column of typed numbers. `exact` returns their texts; it is kept only if a float
    cannot hold all digits.
    """
    if (abs(numbers) >= EXACT).any():
        return Cells(numbers, are_codes=True, read_again=exact)
    return Cells(numbers)


def joined(texts: Cells, typed: Cells | None) -> Cells:
    """Join a column's entries in `Contents.columns`, once interpreted, and `Contents.typed`."""
    if typed is None:
        return texts
    assert texts.places is not None
    assert typed.places is not None
    # Each row takes its typed cell, unless that is empty. The typed texts are listed last, so their
    # places move up.
    places = numpy.where(typed.rows_with([""]), texts.places, typed.places + len(texts.texts))
    return of_places([*texts.texts, *typed.texts], places)


def of_texts(texts: Sequence[str]) -> Cells:
    """Build a column from one text for each row."""
    different: dict[str, int] = {}
    places = [different.setdefault(text, len(different)) for text in texts]
    return Cells(texts=tuple(different), places=numpy.array(places, numpy.int64))


def of_places(texts: Iterable[str], places: Places | None) -> Cells:
    """Build a column whose row i has `texts[places[i]]`. Equal texts are merged."""
    assert places is not None
    different: dict[str, int] = {}
    new_places = [different.setdefault(text, len(different)) for text in texts]
    if len(different) == len(new_places):  # no text repeats, so the places stay
        return Cells(texts=tuple(different), places=places)
    return Cells(texts=tuple(different), places=numpy.array(new_places, numpy.int64)[places])


def _all_digits(cell: float | str) -> str:
    """'9100000000000004', not '9.100000000000004e+15'."""
    if not isinstance(cell, float):
        return str(cell)
    return f"{cell:.0f}" if EXACT <= abs(cell) < 1e21 else number_text(cell)


def number_text(value: float) -> str:
    """'2' for 2.0, '' for NaN."""
    return "" if value != value else repr(value).removesuffix(".0")
