"""The rule on repeats: find a new total whose records differ from an earlier one's by only a few.

Rules kept here:
- a record differs if it is in only one of the two totals, or adds another value. The rows of one
  patient count as one record;
- two totals are compared if subtracting them makes sense. Any two subsets that sum a common column
  are, because their difference has whole records. Sums of a column are compared if the columns and
  the subsets have the same name, or are alike (`column_pairs`);
- a total that was approved under the same name, with the same records, is not new. Under another
  name it is new: the other sites' records behind it may differ;
- a difference that only counts new records is told apart from one that has their sums. A regression
  sums its columns over each value of a term, so that count has sums if they give single records.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import product

import numpy as np

from gossipd_study.statistics.repeats.column_pairs import (
    ColumnPair,
    ValuePair,
    column_pairs,
    have_like_cells,
)
from gossipd_study.statistics.repeats.planned_totals import (
    IS_INCOMPLETE,
    LACKS_FOLLOW_UP,
    CodedColumn,
    Codes,
    Flags,
    Subset,
    quoted,
)
from gossipd_study.statistics.repeats.record_hashes import RecordHashes, SiteRecords
from gossipd_study.statistics.repeats.record_links import Links
from gossipd_study.statistics.rows import OTHER, Mask
from learner.protocol.records import MAX_SOLVABLE, Difference, NearTotal


@dataclass(frozen=True, slots=True)
class _Total:
    """A total of today: a subset's size, a column's sum over it, or the count of a `value`."""

    label: str
    rows: bytes
    column: str = ""
    value: int | None = None


@dataclass(frozen=True, slots=True)
class _Comparison:
    """A total of today beside an earlier one."""

    total: _Total
    difference: NearTotal

    @property
    def is_repeated(self) -> bool:
        near = self.difference
        is_namesake = near.subset == near.earlier_subset and near.column == near.earlier_column
        return is_namesake and not near.records


class _CountsOfNewRecords:
    """The differences in a column that give no more than how many new records have a value."""

    def __init__(self, links: Links, columns: Sequence[CodedColumn], left_out: Flags) -> None:
        """`columns` are today's, in the joint table of the `links`."""
        self._links = links
        self._counted = {column.name: column for column in columns if column.is_counted}
        self._is_regressed = links.of_now((left_out & (IS_INCOMPLETE | LACKS_FOLLOW_UP)) == 0)

    def include(self, pair: ColumnPair, values: ValuePair, differing: Mask) -> bool:
        """Whether a total is among them, if it differs in these rows."""
        counted = self._counted.get(pair.column.name)
        if counted is None or not self._links.are_new(differing):
            return False
        if values is None:  # a sum of usual numbers is a count too, but not with any other number
            usual = [code for code, value in counted.values.items() if value != OTHER]
            if not np.isin(counted.codes[differing], usual).all():
                return False
        if not (pair.column.is_term and pair.earlier.is_term):
            return True
        in_term = _differing(pair.column.codes, pair.earlier.codes, values) & self._is_regressed
        return not 0 < self._links.records(in_term) <= MAX_SOLVABLE


def differences(
    site: SiteRecords, earlier: Sequence[RecordHashes | None], min_records: int
) -> list[Difference | None]:
    """Compare a site's records and totals with each earlier state; None for a damaged one."""
    approved = set()
    compared: list[tuple[Difference, list[_Comparison]] | None] = []
    for before in earlier:
        if before is None:
            compared.append(None)
            continue
        now = site.hashes
        links = Links(now, before, site.hashed_like(before), min_records)
        if not before.subsets:
            now = now.by_outcome_only()
            before = before.by_outcome_only()
        comparisons = list(_close_totals(now, before, links, min_records))
        # Table 1 may rest on all rows or on some. If these have moved, its choice may be another.
        has_moved = links.of_now(now.left_out) != links.of_before(before.left_out)
        if not (has_moved & links.is_linked).any():
            approved |= {comparison.total for comparison in comparisons if comparison.is_repeated}
        compared.append((_changed_records(links, comparisons), comparisons))

    # If the records equal one state, their change from the others in its columns was approved.
    unchanged_columns = [
        set(before.headings)
        for before, result in zip(earlier, compared, strict=True)
        if before and result and not result[0].records
    ]
    results: list[Difference | None] = []
    for before, result in zip(earlier, compared, strict=True):
        if before is None or result is None:
            results.append(None)
            continue
        difference, comparisons = result
        if any(columns >= set(before.headings) for columns in unchanged_columns):
            difference = replace(difference, new=0, gone=0)
        near = [
            comparison.difference
            for comparison in comparisons
            if comparison.difference.records and comparison.total not in approved
        ]
        results.append(replace(difference, near=min(near, key=NearTotal.rank, default=None)))
    return results


def _changed_records(links: Links, comparisons: list[_Comparison]) -> Difference:
    # Few columns link the rows of another cohort too. With a near total, that risk is not taken.
    has_near_total = any(comparison.difference.records for comparison in comparisons)
    may_be_same = links.shares_columns and has_near_total and links.are_most(links.is_linked)
    return Difference(
        new=links.patients_now(~links.is_unchanged),
        gone=links.patients_before(~links.is_unchanged),
        is_same_source=may_be_same or links.are_most(links.is_recognised),
    )


def _close_totals(
    now: RecordHashes, before: RecordHashes, links: Links, min_records: int
) -> Iterator[_Comparison]:
    """Yield the pairs of totals that are equal, or differ by fewer than `min_records`."""
    subsets = [replace(subset, rows=links.of_now(subset.rows)) for subset in now.subsets]
    earlier_subsets = [
        replace(subset, rows=links.of_before(subset.rows)) for subset in before.subsets
    ]
    columns = [replace(column, codes=links.of_now(column.codes)) for column in now.columns]
    earlier_columns = [
        replace(column, codes=links.of_before(column.codes)) for column in before.columns
    ]
    pairs = list(column_pairs(columns, earlier_columns, links.is_linked, min_records))
    # A regression also sums the product of any two of its columns.
    terms = _names(pair for pair in pairs if pair.column.is_term and pair.earlier.is_term)
    counts = _CountsOfNewRecords(links, columns, now.left_out)

    for subset, earlier in product(subsets, earlier_subsets):
        summed = [
            pair
            for pair in pairs
            if pair.column.name in subset.names and pair.earlier.name in earlier.names
        ]
        size = _Total(subset.label, np.packbits(subset.rows[: len(now.rows)]).tobytes())
        near = NearTotal(links.records(subset.rows != earlier.rows), subset.label, earlier.label)
        is_near = near.records < min_records
        is_alike = not near.records or _are_alike(subset, earlier, links, min_records)
        if is_near and (is_alike or summed or not before.columns):
            has_sums = bool(summed) or not before.columns
            is_count = not has_sums and links.are_new(subset.rows != earlier.rows)
            of_size = replace(near, shows=_names(summed), counts_new_records=is_count)
            yield _Comparison(size, of_size)
        if not (is_near or is_alike):
            continue
        for pair in summed:
            name = quoted(pair.column.name)
            is_term = pair.column.is_term and pair.earlier.is_term
            cells = pair.column.codes * subset.rows
            earlier_cells = pair.earlier.codes * earlier.rows
            for values in pair.values:
                differing = _differing(cells, earlier_cells, values)
                records = links.records(differing)
                if records < min_records:
                    is_count = counts.include(pair, values, differing)
                    total = replace(
                        size, column=pair.column.name, value=values[0] if values else None
                    )
                    value = pair.column.values.get(values[0]) if values else None
                    difference = replace(
                        near,
                        records=records,
                        column=name,
                        earlier_column=quoted(pair.earlier.name),
                        value=quoted(value) if value else "",
                        shows=terms if is_term else (name,),
                        counts_new_records=is_count,
                    )
                    yield _Comparison(total, difference)


def _names(pairs: Iterable[ColumnPair]) -> tuple[str, ...]:
    return tuple(sorted({quoted(pair.column.name) for pair in pairs}))


def _differing(cells: Codes, earlier_cells: Codes, values: ValuePair) -> Mask:
    if values is None:
        return np.asarray(cells != earlier_cells)
    return np.asarray((cells == values[0]) != (earlier_cells == values[1]))


def _are_alike(subset: Subset, earlier: Subset, links: Links, min_records: int) -> bool:
    if subset.label == earlier.label:
        return True
    linked = links.is_linked
    return have_like_cells(subset.rows[linked], earlier.rows[linked], min_records)
