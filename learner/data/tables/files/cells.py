"""The cells of one column.

A column of numbers is an array. Any other has its different texts once, and for each row the place
of its text, so that a text is interpreted once, however many rows have it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy

Numbers = numpy.ndarray[tuple[int], numpy.dtype[numpy.float64]]
Places = numpy.ndarray[tuple[int], numpy.dtype[numpy.int64]]
Mask = numpy.ndarray[tuple[int], numpy.dtype[numpy.bool_]]


@dataclass(frozen=True)
class Cells:
    """Either `numbers`, NaN where a cell is empty, or `texts` and the `places` of the rows in
    it."""

    numbers: Numbers | None = None
    texts: tuple[str, ...] = ()
    places: Places | None = None

    def __len__(self) -> int:
        return len(self.numbers if self.places is None else self.places)  # type: ignore[arg-type]

    @cached_property
    def as_texts(self) -> Cells:
        """The same with texts: 2.0 is '2'."""
        if self.numbers is None:
            return self
        different, places = numpy.unique(self.numbers, return_inverse=True)
        return Cells(None, tuple(map(number_text, different.tolist())), places)

    @cached_property
    def counts(self) -> dict[str, int]:
        """How many rows have each text; '' is an empty cell."""
        same = self.as_texts
        assert same.places is not None
        found = numpy.bincount(same.places, minlength=len(same.texts))
        counts: dict[str, int] = {}
        for text, count in zip(same.texts, found.tolist(), strict=True):
            if count:
                counts[text] = counts.get(text, 0) + count
        return counts

    def converted(self, convert: Callable[[str], float | None]) -> Numbers:
        """What `convert` makes of each cell's text, NaN for None."""
        same = self.as_texts
        values = numpy.array([convert(text) for text in same.texts], numpy.float64)
        return values[same.places]

    def rows_with(self, texts: Iterable[str]) -> Mask:
        """Which rows have one of these texts."""
        same, chosen = self.as_texts, set(texts)
        return numpy.array([text in chosen for text in same.texts], numpy.bool_)[same.places]

    def only(self, rows: Any) -> Cells:
        """Some of the rows: a mask, or their numbers."""
        if self.places is None:
            assert self.numbers is not None
            return Cells(self.numbers[rows])
        return Cells(None, self.texts, self.places[rows])

    def with_texts(self, change: Callable[[str], str]) -> Cells:
        """The same column with other texts."""
        return of_places(map(change, self.texts), self.places)

    def __iter__(self) -> Iterator[str]:
        same = self.as_texts
        assert same.places is not None
        return (same.texts[place] for place in same.places)


def of_texts(texts: Sequence[str]) -> Cells:
    """A column with these cells."""
    different: dict[str, int] = {}
    places = [different.setdefault(text, len(different)) for text in texts]
    return Cells(None, tuple(different), numpy.array(places, numpy.int64))


def of_places(texts: Iterable[str], places: Places | None) -> Cells:
    """A column whose `texts` may be equal."""
    assert places is not None
    different: dict[str, int] = {}
    moved = [different.setdefault(text, len(different)) for text in texts]
    return Cells(None, tuple(different), numpy.array(moved, numpy.int64)[places])


def number_text(value: float) -> str:
    """'2' for 2.0, '' for NaN."""
    return "" if value != value else repr(value).removesuffix(".0")
