"""Find a site's earlier records among those of today. Tables need no ids for that.

Equal rows are linked first. But a new export may have rewritten or replaced a column, as when
follow-up goes on, and then few rows are equal. So the other rows are compared without the column
that has changed most, then without two, and so on. That ends when half of the columns would be
missing, unless the rest still tells nearly all rows apart.

Where the common columns do not tell rows apart, several ways to link them are right. The cautious
one is taken: that by which a new column is most like one that has vanished. It can cost a needless
question, whereas another one could hide a small difference.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from typing import Any

import numpy as np
from numpy.typing import NDArray

from gossipd_study.statistics.repeats.planned_totals import CodedColumn
from gossipd_study.statistics.repeats.record_hashes import RecordHashes
from learner.data.held_out import digests
from learner.data.held_out.digests import Digests, Mask

# The share of distinct keys from which they tell rows apart. About a fifth of another cohort's rows
# then find a link by chance.
MIN_DISTINCT = 0.9
MAX_REPLACEMENTS = 1000  # pairs of a new and a vanished column; more belong to another table

Cells = NDArray[Any]
CellPair = tuple[Cells, Cells]  # of one column: today's rows, and the earlier ones


class Links:
    """Puts today's rows and the earlier ones into the joint table, to which its masks refer.

    A row `is_unchanged` if it is equal in all common columns, and `is_recognised` if chance is no
    likely cause of its link. `shares_columns` is false if only the outcomes could be compared."""

    def __init__(
        self, now: RecordHashes, before: RecordHashes, hashes: Digests | None, min_records: int
    ) -> None:
        """`hashes` are those of today's rows over the earlier columns, if the table has these."""
        self._now = now
        self._before = before
        self._places = np.full(len(before.rows), -1)  # of each earlier row in the joint table
        self._is_free = np.ones(len(now.rows), np.bool_)  # today's rows without a link

        columns = list(_common_columns(now, before))
        self.shares_columns = len(columns) > 1
        if hashes is not None:
            self._link(hashes, before.rows)
            is_recognised = ~self._is_free
        else:
            self._link_equal_rows(columns, min_records)
            is_recognised = ~self._is_free & _tell_apart(_keys(columns)[0])
        is_unchanged = ~self._is_free & (hashes is not None or self.shares_columns)
        is_recognised |= self._link_changed_rows(columns)

        is_gone = self._places < 0
        self._places[is_gone] = len(now.rows) + np.arange(is_gone.sum())
        self._size = len(now.rows) + int(is_gone.sum())
        self.is_linked = self.of_now(~self._is_free)
        self.is_unchanged = self.of_now(is_unchanged)
        self.is_recognised = self.of_now(is_recognised)

    def of_now(self, values: Cells) -> Cells:
        """Spread a value for each of today's rows over the joint table, with 0 for the others."""
        joint = np.zeros(self._size, values.dtype)
        joint[: len(values)] = values
        return joint

    def of_before(self, values: Cells) -> Cells:
        """As `of_now`, for the earlier rows."""
        joint = np.zeros(self._size, values.dtype)
        joint[self._places] = values
        return joint

    def patients_now(self, chosen: Mask) -> int:
        """Count today's patients in the chosen rows of the joint table."""
        return len(digests.different(self._now.patients[chosen[: len(self._now.rows)]]))

    def patients_before(self, chosen: Mask) -> int:
        """Count the earlier patients in the chosen rows of the joint table."""
        return len(digests.different(self._before.patients[chosen[self._places]]))

    def records(self, chosen: Mask) -> int:
        """Count the records in the chosen rows. A new one may be a corrected one that is gone."""
        if not chosen.any():
            return 0
        return max(self.patients_now(chosen), self.patients_before(chosen))

    def are_new(self, chosen: Mask) -> bool:
        """Whether none of the chosen rows of the joint table was there before."""
        return not chosen[self._places].any()

    def are_most(self, chosen: Mask) -> bool:
        """Whether these linked rows are most of the smaller table."""
        others = min(self.patients_now(~chosen), self.patients_before(~chosen))
        return self.patients_now(chosen) > others

    def _link(self, keys: Digests, earlier_keys: Digests) -> Mask:
        """Link the free rows with equal keys, in their order. Returns a mask of today's."""
        free = np.flatnonzero(self._is_free)
        free_before = np.flatnonzero(self._places < 0)
        _, chosen, chosen_before = np.intersect1d(
            digests.numbered(keys[free]),
            digests.numbered(earlier_keys[free_before]),
            return_indices=True,
        )
        self._places[free_before[chosen_before]] = free[chosen]
        is_linked = np.zeros(len(keys), np.bool_)
        is_linked[free[chosen]] = True
        self._is_free &= ~is_linked
        return is_linked

    def _link_equal_rows(self, columns: list[CellPair], min_records: int) -> None:
        """Link the rows that agree in the common columns; first those that agree in more."""
        common = _keys(columns)
        replaced = []
        if self.shares_columns and not digests.are_different(common[0]):
            replaced = _replaced_columns(self._now, self._before, common, min_records)
        for keys, earlier_keys in _ever_fewer([*replaced, common]):
            self._link(keys, earlier_keys)

    def _link_changed_rows(self, columns: list[CellPair]) -> Mask:
        """Link the other rows by ever fewer columns. Returns those that `is_recognised`."""
        is_recognised = np.zeros(len(self._now.rows), np.bool_)
        if self._is_complete:
            return is_recognised
        columns = sorted(columns, key=self._usefulness)
        max_omitted = max(1, (len(columns) - 1) // 2)
        for omitted, (keys, earlier_keys) in enumerate(_ever_fewer(columns)):
            tell_apart = _tell_apart(keys)
            if self._is_complete or (omitted > max_omitted and not tell_apart):
                break
            is_recognised |= self._link(keys, earlier_keys) & tell_apart
        return is_recognised

    @property
    def _is_complete(self) -> bool:
        return not self._is_free.any() or bool((self._places >= 0).all())

    def _usefulness(self, column: CellPair) -> tuple[int, int]:
        """Return how many free rows a column alone could link, and then its number of values."""
        cells, earlier_cells = column
        linkable = _count_common(cells[self._is_free], earlier_cells[self._places < 0])
        return linkable, len(digests.different(cells))


def _keys(columns: list[CellPair]) -> tuple[Digests, Digests]:
    """Hash today's rows and the earlier ones over some columns. Each adds a term of its own."""
    keys = np.zeros(len(columns[0][0]), np.uint64)
    earlier_keys = np.zeros(len(columns[0][1]), np.uint64)
    for position, (cells, earlier_cells) in enumerate(columns):
        keys += digests.mixed(cells, position)
        earlier_keys += digests.mixed(earlier_cells, position)
    return keys, earlier_keys


def _ever_fewer(columns: list[CellPair]) -> Iterator[tuple[Digests, Digests]]:
    """Yield the keys over all columns, then over all but the first, and so on."""
    keys, earlier_keys = _keys(columns)
    for position, (cells, earlier_cells) in enumerate(columns):
        yield keys, earlier_keys
        keys = keys - digests.mixed(cells, position)
        earlier_keys = earlier_keys - digests.mixed(earlier_cells, position)


def _tell_apart(keys: Digests) -> bool:
    return len(digests.different(keys)) >= MIN_DISTINCT * len(keys)


def _count_common(keys: Cells, earlier_keys: Cells) -> int:
    """Count the rows that these keys could link."""
    numbered = digests.numbered(keys.astype(np.uint64))
    return int(digests.among(numbered, digests.numbered(earlier_keys.astype(np.uint64))).sum())


def _common_columns(now: RecordHashes, before: RecordHashes) -> Iterator[CellPair]:
    """Yield each column that both have. Two outcomes count as one column, whatever their names."""
    earlier = {(column.heading, column.is_counted): column for column in before.columns}
    common: dict[str, CellPair] = {}
    for column in now.columns:
        if (earlier_column := earlier.get((column.heading, column.is_counted))) is not None:
            common.setdefault(column.heading, (column.codes, earlier_column.codes))
    if now.outcome != before.outcome or now.outcome not in common:
        yield now.outcomes, before.outcomes
    yield from common.values()


def _replaced_columns(
    now: RecordHashes, before: RecordHashes, common: CellPair, min_records: int
) -> list[CellPair]:
    """Return the pairs of a new and a vanished column in which all but a few rows could agree.

    The rows must agree in their `common` keys too. The least exact pair is the first."""
    linkable = _count_common(*common)
    growth = abs(len(now.rows) - len(before.rows))
    replaced = []
    for cells, earlier_cells in _possible_replacements(now, before):
        if abs(np.count_nonzero(cells) - np.count_nonzero(earlier_cells)) < growth + min_records:
            lost = linkable - _count_common(*_keys([common, (cells, earlier_cells)]))
            if lost < min_records:
                replaced.append((lost, (cells, earlier_cells)))
    replaced.sort(key=lambda entry: -entry[0])
    return [pair for _, pair in replaced]


def _possible_replacements(now: RecordHashes, before: RecordHashes) -> Iterator[CellPair]:
    """Pair each new sum with each that has vanished, and so too the counts of their values."""
    headings = {column.heading for column in now.columns}
    earlier_headings = {column.heading for column in before.columns}
    new = [column for column in now.columns if column.heading not in earlier_headings]
    vanished = [column for column in before.columns if column.heading not in headings]
    if len(new) * len(vanished) > MAX_REPLACEMENTS:
        return
    for column, earlier in product(new, vanished):
        if column.is_counted == earlier.is_counted:
            yield from product(_totals_of(column), _totals_of(earlier))


def _totals_of(column: CodedColumn) -> list[Cells]:
    if not column.is_counted:
        return [column.codes]
    return [column.codes == code for code in np.setdiff1d(column.codes, [0])]
