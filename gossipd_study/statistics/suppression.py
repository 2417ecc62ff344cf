"""Decides which counts of a column's table are withheld, and which of its lines are merged.

The table counts its lines in all rows, and in the groups of Table 1, such as the arms, whose sizes
are known.

The rule: no exposed count is printed, or follows by subtraction from what is printed. A set of
patients whose size is withheld is not divided further, because even an empty part would tell
something about each of them. For the same reason, a column in which too few patients of some group
have any value has no counts by group.

No more is withheld than this needs. The sites get there in two steps, for all rows and then for
the groups:

1. Merge each exposed line with other lines until their sum is not exposed. That sum is printed. A
   step of a scale (see `answer.bands`) takes in only the steps next to it, so a column can have
   several pools. Other lines join a step only if they are not enough for each other.
2. *Release* the cells of each pool one by one, as long as the rule holds.

Beside 0.3.0 and 0.4.0, there is only the first step, with one pool a column (see `pooling`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations

import numpy as np

from gossipd_study.answer.bands import scale_order, unfinished_end
from gossipd_study.statistics.computation import Computation, Group, Integers, totals_of_counts
from gossipd_study.statistics.disclosure import exposed
from gossipd_study.statistics.rows import OTHER, Mask, Rows

# Groups that differ in which cells of a pool are withheld. The check takes 2 ** this many sums.
MAX_PATTERNS = 10


@dataclass(frozen=True, slots=True)
class Suppression:
    """What all sites have agreed on for one table [lines, groups]."""

    pools: Integers  # [lines]: the first line of each line's pool; itself if it is in none
    withheld: Mask  # [lines, groups]

    @classmethod
    def of_pool(cls, pool: Mask, group_count: int) -> Suppression:
        """Withhold the lines of a single pool in all groups."""
        pools = np.where(pool, pool.argmax(), np.arange(len(pool)))
        return cls(pools, np.repeat(pool[:, None], group_count, axis=1))

    @property
    def withheld_lines(self) -> Mask:
        """The lines that have a withheld cell."""
        lines: Mask = self.withheld.sum(1) > 0
        return lines

    def merged_lines(self) -> list[Mask]:
        """Return the lines of each pool that has several."""
        firsts, sizes = np.unique(self.pools, return_counts=True)
        return [self.pools == first for first in firsts[sizes > 1]]

    def count(self, groups: Sequence[Rows], name: str) -> Integers:
        """Count this site's part of the table: [rows and patients, lines, groups].

        The withheld cells of a pool and group are counted together, in the first of them."""
        counts = []
        for rows, withheld in zip(groups, self.withheld.T, strict=True):
            counted_in = np.arange(len(self.pools))
            for lines in self.merged_lines():
                counted_in[lines & withheld] = (lines & withheld).argmax()
            lines_of_rows = counted_in[rows.variables[name].level_indices()]
            counts.append(rows.count_by_cell(lines_of_rows, len(self.pools)))
        return np.stack(counts, axis=-1)


class _Table:
    """This site's part of one column's table, and the pools so far."""

    def __init__(self, groups: Sequence[Rows], name: str, start: Integers | None) -> None:
        """The pools of `start` are never taken apart."""
        variable = groups[0].variables[name]
        levels = variable.levels
        self.start = np.arange(len(levels) + 1) if start is None else start
        self.pools = self.start.copy()
        self.bands = scale_order(levels, variable.column.values)
        self._unfinished_end = unfinished_end(levels)
        self._other = levels.index(OTHER) if OTHER in levels else None
        self.exposed: set[int] = set()  # the pools that have an exposed cell
        self.sizes = np.zeros_like(self.pools)  # of each line at all sites, roughly
        self.is_sparse = False
        self.withheld = np.zeros((len(self.pools), len(groups)), np.bool_)
        self._groups = groups
        self._lines = [rows.variables[name].level_indices() for rows in groups]
        self._counts = np.stack([np.bincount(x, minlength=len(self.pools)) for x in self._lines], 1)

    def patients_by_group(self, lines: Mask) -> list[int]:
        """Count this site's patients in these lines together."""
        if self._groups[0].ids is None:
            return [int(count) for count in self._counts[lines].sum(0)]
        pairs = zip(self._groups, self._lines, strict=True)
        return [rows.patients_among(lines[own]) for rows, own in pairs]

    def patients(self, cells: Mask) -> int:
        """Count this site's patients in these cells [lines, groups] together."""
        ids = [
            rows.ids[chosen[own]]
            for rows, own, chosen in zip(self._groups, self._lines, cells.T, strict=True)
            if rows.ids is not None
        ]
        return len(np.unique(np.concatenate(ids))) if ids else int(self._counts[cells].sum())

    def merge_candidates(self, pool: int) -> list[int]:
        """Return the pools with which one may be merged: exposed ones first, then the smallest."""
        occupied = [
            other
            for other in np.unique(self.pools).tolist()
            if other in self.exposed or self.sizes[self.pools == other].any()
        ]
        bands = [other for other in dict.fromkeys(self.pools[self.bands].tolist())]
        bands = [other for other in bands if other in occupied]
        others = [other for other in occupied if other not in bands and other != pool]
        if pool in bands:
            at = bands.index(pool)
            merge_candidates = [*bands[max(0, at - 1) : at], *bands[at + 1 : at + 2]] or others
        else:
            merge_candidates = others or bands
        merge_candidates.sort(
            key=lambda other: (other not in self.exposed, self.sizes[self.pools == other].sum())
        )
        has_other = self._other is not None and self.pools[self._other] == pool
        if has_other and pool not in bands and self._unfinished_end is not None:
            # An unlisted value is most likely the band that the scale lacks.
            end = self.pools[self._unfinished_end]
            merge_candidates.sort(key=lambda other: bool(other != end))
        return merge_candidates

    def merge(self, pool: int, other: int, *, is_exposed: bool) -> None:
        """Make two pools one."""
        self.pools[np.isin(self.pools, (pool, other))] = min(pool, other)
        self.exposed -= {pool, other}
        if is_exposed:
            self.exposed.add(min(pool, other))


def merged_levels(
    rows: Rows, names: Sequence[str], group: Group
) -> Computation[dict[str, Integers]]:
    """Take only the first step, in all rows. Return the `Suppression.pools` of each column."""
    tables = {name: _Table([rows], name, None) for name in names}
    yield from _merge(list(tables.values()), group)
    return {name: table.pools for name, table in tables.items()}


def suppress(
    groups: Sequence[Rows],
    names: Sequence[str],
    group: Group,
    overall: Mapping[str, Suppression] | None = None,
) -> Computation[dict[str, Suppression]]:
    """Agree on what is withheld of these categorical columns. No group may be exposed itself.

    Call this first with all rows as the only group, and pass the result as `overall` when asking
    about several groups."""
    tables = {
        name: _Table(groups, name, overall[name].pools if overall else None) for name in names
    }
    yield from _merge(list(tables.values()), group)
    yield from _release(list(tables.values()), group)
    return {name: _result(table) for name, table in tables.items()}


def _merge(tables: Sequence[_Table], group: Group) -> Computation[None]:
    """Merge lines until no pool is exposed in any group."""
    # If few patients have a value at all, the lines to which a site objects would be their values.
    with_value = [
        table.patients_by_group(np.arange(len(table.pools)) < len(table.pools) - 1)
        for table in tables
    ]
    for table, is_sparse in zip(tables, (yield from exposed(with_value, group)), strict=True):
        if is_sparse:
            table.is_sparse = True
            table.pools[:] = 0

    asked = [(table, pool) for table in tables for pool in np.unique(table.pools).tolist()]
    questions = [table.patients_by_group(table.pools == pool) for table, pool in asked]
    for (table, pool), is_exposed in zip(
        asked, (yield from exposed(questions, group)), strict=True
    ):
        if is_exposed:
            table.exposed.add(pool)

    tables = [table for table in tables if table.exposed]
    if not tables:
        return
    all_sizes = yield from totals_of_counts(*map(_rough_sizes, tables))
    for table, sizes in zip(tables, all_sizes, strict=True):
        table.sizes = sizes

    while trials := [(table, *trial) for table in tables for trial in _trials(table)]:
        questions = [
            table.patients_by_group(np.isin(table.pools, (pool, other)))
            for table, pool, other in trials
        ]
        are_exposed = yield from exposed(questions, group)
        for table in tables:
            results = [
                (bool(is_exposed), pool, other)
                for (owner, pool, other), is_exposed in zip(trials, are_exposed, strict=True)
                if owner is table
            ]
            if results:  # take the first pool that is enough, or else the first
                is_exposed, pool, other = min(results, key=lambda result: result[0])
                table.merge(pool, other, is_exposed=is_exposed)
                table.sizes[min(pool, other)] = max(1, table.sizes[min(pool, other)])


def _rough_sizes(table: _Table) -> Integers:
    """Round the sizes of unexposed pools down to powers of two; exact ones would give the rest."""
    sizes = np.zeros_like(table.pools)
    for pool in set(table.pools.tolist()) - table.exposed:
        size = sum(table.patients_by_group(table.pools == pool))
        sizes[pool] = (1 << size.bit_length()) // 2
    return sizes


def _trials(table: _Table) -> list[tuple[int, int]]:
    """Return the pairs of pools about whose sum to ask next."""
    # Exposed lines that are no bands all go into one pool, so only that pool is asked about.
    loose = sorted(table.exposed - set(table.pools[table.bands].tolist()))
    for other in loose[2:]:
        table.merge(loose[0], other, is_exposed=True)
    if len(loose) > 1:
        return [(loose[0], loose[1])]
    if not table.exposed:
        return []
    pool = min(table.exposed)
    merge_candidates = table.merge_candidates(pool)
    if merge_candidates and merge_candidates[0] in table.exposed:  # that withholds no further line
        merge_candidates = merge_candidates[:1]
    return [(pool, other) for other in merge_candidates]


def _release(tables: Sequence[_Table], group: Group) -> Computation[None]:
    """Withhold the cells of all pools, and then release those that the rule does not need.

    A cell that cannot be released now never can, because more sums follow with each release."""
    candidates: list[tuple[_Table, int, int]] = []  # each with its line and group
    for table in tables:
        is_undivided = np.bincount(table.start)[table.start] > 1
        table.withheld[np.bincount(table.pools)[table.pools] > 1] = True
        table.withheld[np.isin(table.pools, list(table.exposed))] = True
        if not table.is_sparse:
            cells = np.argwhere(table.withheld & ~is_undivided[:, None]).tolist()
            cells.sort(key=lambda cell: -table.sizes[cell[0]])
            candidates += [(table, line, index) for line, index in cells]

    # Ask about the cells alone first, so that no sum is asked about for an exposed one.
    questions = [[table.patients(_only(table, line, index))] for table, line, index in candidates]
    are_exposed = yield from exposed(questions, group)
    candidates = [cell for cell, is_bad in zip(candidates, are_exposed, strict=True) if not is_bad]

    while candidates:
        trials = []
        questions = []
        for table, line, index in candidates:
            in_pool = (table.pools == table.pools[line])[:, None]
            rest = table.withheld & in_pool & ~_only(table, line, index)
            if np.unique(rest, axis=1).shape[1] <= MAX_PATTERNS:
                trials.append((table, line, index))
                sums = _sums_that_follow(rest, table.start)
                questions.append([0, *map(table.patients, sums)])
        are_exposed = yield from exposed(questions, group)
        candidates = []
        changed = []  # a release outdates the other answers about its pool
        for (table, line, index), is_exposed in zip(trials, are_exposed, strict=True):
            if is_exposed:
                continue
            if (table, table.pools[line]) in changed:
                candidates.append((table, line, index))
            else:
                table.withheld[line, index] = False
                changed.append((table, table.pools[line]))


def _only(table: _Table, line: int, index: int) -> Mask:
    cells = np.zeros_like(table.withheld)
    cells[line, index] = True
    return cells


def _sums_that_follow(withheld: Mask, start: Integers) -> Iterator[Mask]:
    """Yield sets of a pool's `withheld` cells [lines, groups] whose sums follow by subtraction.

    Every other such set is a union of these, and a union of unexposed sets is not exposed. They are
    the cells of one group, those of one line, and those of several groups less the lines that are
    withheld only in these groups. The lines of a pool in `start` have only a common total."""
    group_count = withheld.shape[1]
    for index in range(group_count):
        yield withheld & (np.arange(group_count) == index)
    if group_count == 1:  # the table of all rows, whose lines have no other total
        return
    for first in np.unique(start[withheld.any(1)]):
        yield withheld & (start == first)[:, None]
    # To part two groups with the same pattern gives only unions of the other sets.
    patterns, pattern_of_group = np.unique(withheld, axis=1, return_inverse=True)
    for size in range(1, patterns.shape[1]):
        for chosen in combinations(range(patterns.shape[1]), size):
            is_chosen = np.isin(pattern_of_group.ravel(), chosen)
            reaches_others = withheld[:, ~is_chosen].any(axis=1, keepdims=True)
            yield withheld & is_chosen & reaches_others


def _result(table: _Table) -> Suppression:
    """Take the lines out of their pools that have no withheld cell left."""
    pools = np.arange(len(table.pools))
    for pool in np.unique(table.pools):
        lines = (table.pools == pool) & table.withheld.any(1)
        pools[lines] = lines.argmax()
    return Suppression(pools, table.withheld)
