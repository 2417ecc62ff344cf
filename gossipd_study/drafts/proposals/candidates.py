"""An owner's column as a proposal sees it, and how the best of several candidates is chosen.

The job has no cells to compare with, only figures such as a column's scale. That is the scale of
the logarithms if the column has `log_around`.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

import numpy

from gossipd.inputs.columns import is_missing
from gossipd.inputs.units import unit_in
from gossipd_study.drafts.measurements import read_numbers
from learner.data.tables import suspicions
from learner.data.tables.encoding import logarithms
from learner.data.tables.files.cells import Cells, Numbers
from learner.data.tables.files.codebook import Entry
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.files.reading import missing
from learner.data.tables.suspicions import known_sample, missing_codes
from learner.job.columns import Column

MAX_MATCHED_VALUES = 50  # a column with more is not matched value by value
SAMPLED_ROWS = 2000  # the standard error of their mean is about 2 % of the spread


@dataclass(frozen=True)
class Candidate:
    """A column of the owner, and what the owner's codebook says of it."""

    heading: str
    cells: Cells
    entry: Entry  # from the codebook: description, unit, and the labels of codes

    @cached_property
    def unit(self) -> str:
        """The unit in its heading or codebook, or ''."""
        return unit_in(self.heading) or unit_in(self.entry.description) or self.entry.unit

    @cached_property
    def is_empty(self) -> bool:
        """Whether no cell has a value."""
        return bool(missing(self.cells).all())

    @cached_property
    def numbers(self) -> Numbers:
        """A sample of its numbers, without codes such as 999. Empty if many cells are texts."""
        values = read_numbers(self.cells, Column("number", self.unit))
        filled_count = (~missing(self.cells)).sum()
        if numpy.isfinite(values).sum() < MOSTLY * filled_count:
            return numpy.empty(0)
        known = known_sample(values)
        known = known[~numpy.isin(known, list(missing_codes(known)))]
        stride = len(known) // SAMPLED_ROWS + 1
        return known[::stride]

    @cached_property
    def shares(self) -> dict[str, float]:
        """Each text's share of the filled rows; {} if it has more than MAX_MATCHED_VALUES."""
        if len(numpy.unique(self.numbers)) > MAX_MATCHED_VALUES:
            return {}  # without making texts of all its numbers
        return shares_in(self.cells)

    def distance(self, column: Column, factor: float) -> float:
        """Measure how unlike a column of the job its numbers are, if multiplied by `factor`.

        A mean that is one spread away gives 1, and so does twice or half the job's spread.
        The distance is infinite if there are too few numbers, or if either side has no spread."""
        values = logarithms(self.numbers * factor, column.log_around)  # unchanged unless skewed
        if len(values) < suspicions.MIN_COMPARED_ROWS or not column.spread:
            return math.inf
        spread = float(values.std())
        if spread == 0:
            return math.inf
        shift = (float(values.mean()) - column.typical) / column.spread
        doublings = math.log2(spread) - math.log2(column.spread)
        return math.hypot(shift, doublings)


def shares_in(cells: Cells) -> dict[str, float]:
    """Return each text's share of the filled cells; {} for more than MAX_MATCHED_VALUES texts."""
    counts = {text: rows for text, rows in cells.counts.items() if not is_missing(text)}
    if len(counts) > MAX_MATCHED_VALUES:
        return {}
    total = sum(counts.values())
    return {text: rows / total for text, rows in counts.items()}


def best_pairs(scores: Mapping[tuple[str, str], float], margin: float) -> dict[str, str]:
    """Pair left with right items one to one, the highest positive scores first.

    A pair is skipped if either item has another free partner whose score is less than `margin`
    lower. Returns the right item of each paired left one.

    With {("age", "age1"): 0.9, ("age", "age2"): 0.88} and a margin of 0.05, "age" stays
    unpaired."""
    ranked = sorted((pair for pair in scores if scores[pair] > 0), key=lambda pair: -scores[pair])
    partners_of_left = defaultdict(list)
    partners_of_right = defaultdict(list)
    for left, right in ranked:
        partners_of_left[left].append(right)
        partners_of_right[right].append(left)

    pairs: dict[str, str] = {}
    paired_rights: set[str] = set()
    for left, right in ranked:
        if left in pairs or right in paired_rights:
            continue
        close_score = scores[left, right] - margin
        other_rights = (
            other
            for other in partners_of_left[left]
            if other != right and other not in paired_rights
        )
        if any(scores[left, other] > close_score for other in other_rights):
            continue
        other_lefts = (
            other for other in partners_of_right[right] if other != left and other not in pairs
        )
        if any(scores[other, right] > close_score for other in other_lefts):
            continue
        pairs[left] = right
        paired_rights.add(right)
    return pairs
