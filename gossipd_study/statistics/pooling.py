"""Chooses the values of a column that are only counted together, as release 0.4.0 does.

This holds beside 0.4.0 or 0.3.0. Otherwise `suppression` decides.

A column's lines are counted in one or more strata of rows, such as the outcomes. The size of each
stratum is known, so a single withheld line would follow from the others. The exposed lines
therefore form a pool, which takes in the smallest other lines until it is not exposed itself.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np

from gossipd_study.statistics.computation import Computation, Group, Integers, totals_of_counts
from gossipd_study.statistics.disclosure import must_withhold
from gossipd_study.statistics.rows import Mask, Rows
from gossipd_study.statistics.suppression import Suppression

Pools = dict[str, Mask]  # by column: which of its lines are in the pool


def no_pools(rows: Rows, names: Sequence[str]) -> Pools:
    """Return an empty pool for each of these categorical columns."""
    return {name: np.zeros(len(rows.variables[name].levels) + 1, np.bool_) for name in names}


def _count_lines(strata: Sequence[Rows], name: str, pool: Mask) -> Integers:
    return Suppression.of_pool(pool, len(strata)).count(strata, name)


def widen_pools(
    strata: Sequence[Rows], start: Mapping[str, Mask], group: Group
) -> Computation[Pools]:
    """Widen the pools until no line is exposed in any stratum. The strata must not be exposed."""
    pools = {name: pool.copy() for name, pool in start.items()}
    # If few patients have a value at all, the lines to which a site objects would be their values.
    with_value = [
        [rows.patients_among(~np.isnan(rows.variables[name].values)) for rows in strata]
        for name in pools
    ]
    are_sparse = yield from must_withhold(with_value, group)
    for pool, is_sparse in zip(pools.values(), are_sparse, strict=True):
        pool |= is_sparse

    patients = {name: _count_lines(strata, name, pool)[1] for name, pool in pools.items()}
    lines = [(name, line) for name, pool in pools.items() for line in np.flatnonzero(~pool)]
    are_exposed = yield from must_withhold([patients[name][line] for name, line in lines], group)
    for (name, line), is_exposed in zip(lines, are_exposed, strict=True):
        pools[name][line] = is_exposed

    names = [name for name, pool in pools.items() if pool.any() and not pool.all()]
    if not names:
        return pools
    totals = yield from totals_of_counts(
        *(_rough_sizes(patients[name], pools[name]) for name in names)
    )
    sizes = dict(zip(names, totals, strict=True))
    while names:
        # Ask about each pool as it is, and with each further line, the smallest first.
        trials = [(name, pool) for name in names for pool in _wider(pools[name], sizes[name])]
        in_pool = [_count_lines(strata, name, pool)[1, pool.argmax()] for name, pool in trials]
        are_exposed = yield from must_withhold(in_pool, group)
        for (name, pool), is_exposed in zip(trials, are_exposed, strict=True):
            if name in names and not is_exposed:
                pools[name] = pool
                names.remove(name)
        for name in names:  # no single line is enough
            _, *wider = _wider(pools[name], sizes[name])
            pools[name] = wider[0] if wider else np.ones_like(pools[name])
        names = [name for name in names if not pools[name].all()]
    return pools


def _rough_sizes(patients: Integers, pool: Mask) -> Integers:
    """Round the lines outside the pool down to powers of two; exact sizes would give the rest."""
    sizes = np.where(pool, 0, patients.sum(1)).tolist()
    return np.array([(1 << size.bit_length()) // 2 for size in sizes], np.int64)


def _wider(pool: Mask, sizes: Integers) -> list[Mask]:
    """Return the pool, and then the pool with each other occupied line, by rising size."""
    pools = [pool]
    for line in np.argsort(sizes, kind="stable"):
        if sizes[line] and not pool[line]:
            pools.append(pool | (np.arange(len(pool)) == line))
    return pools
