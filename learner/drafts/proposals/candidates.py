"""An owner's column as a proposal sees it, and how the best of several candidates is chosen."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

import numpy

from gossipd.inputs.columns import is_missing, number
from gossipd.inputs.units import unit_in
from learner.data.tables.encoding import logarithms
from learner.data.tables.files.cells import Cells, Numbers
from learner.data.tables.files.codebook import Entry
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.files.reading import missing
from learner.data.tables.suspicions import FEWEST, known_sample, missing_codes
from learner.job.columns import Column

MOST_VALUES = 50  # that are matched one by one
SAMPLE = 2000  # rows, which give a mean to a fiftieth of the spread


@dataclass(frozen=True)
class Candidate:
    """A column of the owner, and what the owner's codebook says of it."""

    heading: str
    cells: Cells
    entry: Entry

    @cached_property
    def unit(self) -> str:
        """That in its heading or codebook, or ''."""
        return unit_in(self.heading) or unit_in(self.entry.description) or self.entry.unit

    @cached_property
    def is_empty(self) -> bool:
        """Whether no cell has a value."""
        return bool(missing(self.cells).all())

    @cached_property
    def numbers(self) -> Numbers:
        """Some of its numbers, without codes for missing values; none if it has mostly texts."""
        values = self.cells.numbers
        if values is None:
            values = self.cells.converted(lambda text: number(text, self.unit))
        if numpy.isfinite(values).sum() < MOSTLY * (~missing(self.cells)).sum():
            return values[:0]
        known = known_sample(values)
        known = known[~numpy.isin(known, [*missing_codes(known)])]
        return known[:: len(known) // SAMPLE + 1]

    @cached_property
    def shares(self) -> dict[str, float]:
        """Of its values; {} if it has more than MOST_VALUES."""
        return {} if len(numpy.unique(self.numbers)) > MOST_VALUES else shares_in(self.cells)

    def distance(self, column: Column, factor: float) -> float:
        """How unlike the job's its numbers are with this factor. A mean that is one spread away
        adds 1, and so does a spread that is twice or half the job's."""
        seen = logarithms(self.numbers * factor, column.log_around)
        if len(seen) < FEWEST or not column.spread or not (spread := float(seen.std())):
            return math.inf
        shift = (float(seen.mean()) - column.typical) / column.spread
        return math.hypot(shift, math.log2(spread) - math.log2(column.spread))


def shares_in(cells: Cells) -> dict[str, float]:
    """Of the rows that have a value; {} if there are more than MOST_VALUES."""
    counts = {text: rows for text, rows in cells.counts.items() if not is_missing(text)}
    total = sum(counts.values())
    return {text: rows / total for text, rows in counts.items() if len(counts) <= MOST_VALUES}


def best_pairs(scores: Mapping[tuple[str, str], float], margin: float) -> dict[str, str]:
    """The pairs with a positive score that is `margin` above that of each rival: a pair with one of
    the same two, whose other part is still free."""
    rights: dict[str, dict[str, float]] = {}
    lefts: dict[str, dict[str, float]] = {}
    positive = sorted((pair for pair in scores if scores[pair] > 0), key=lambda p: -scores[p])
    for left, right in positive:
        rights.setdefault(left, {})[right] = lefts.setdefault(right, {})[left] = scores[left, right]
    found: dict[str, str] = {}
    taken: set[str] = set()
    for left, right in positive:
        least = scores[left, right] - margin
        if not (
            left in found
            or right in taken
            or any(
                s > least for one, s in rights[left].items() if one != right and one not in taken
            )
            or any(s > least for one, s in lefts[right].items() if one != left and one not in found)
        ):
            found[left] = right
            taken.add(right)
    return found
