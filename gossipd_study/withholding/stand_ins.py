"""Make stand-ins for the tables of a study's sites from the founder's rows.

The first site is the founder. Each other site gets the founder's patients, drawn with replacement
(a Poisson bootstrap), at the size that the founder expects.

Large sites are thinned, so that an estimate takes seconds. What is withheld depends on the small
cells: the patients with one value of a column in one group of Table 1. So a patient in a small
cell is drawn as often as without thinning, and a large cell stays far above the threshold.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from gossipd_study.statistics.computation import Integers
from gossipd_study.statistics.fixed_point import Floats
from gossipd_study.statistics.rows import Rows, Variable

USUAL_ROWS = 1500  # of a thinned site, beside those that its small cells need
LARGE_CELL = 5  # times the threshold; a Poisson count with this mean is almost never below it
MAX_ROWS_OF_PATIENT = 20  # in a thinned site; thresholds count patients, so more add little


class StandIns:
    """Draws sites from the founder's `rows`.

    Table 1 is divided `by` a column, and the regression needs the `terms`. `threshold` is the
    highest that will be tried."""

    def __init__(self, rows: Rows, *, by: str, terms: Sequence[str], threshold: int) -> None:
        if rows.ids is not None:
            rows = replace(rows, ids=np.unique(rows.ids, return_inverse=True)[1])
            if len(rows) > USUAL_ROWS:
                rows = _with_few_rows_per_patient(rows)
        self._rows = rows
        self._patient_of_row = np.arange(len(rows)) if rows.ids is None else rows.ids
        smallest_cells = np.full(rows.patients, np.inf)
        np.minimum.at(smallest_cells, self._patient_of_row, _smallest_cells(rows, by, terms))
        # How often each patient is needed in a site, at most.
        self._max_copies: Floats = np.maximum(
            LARGE_CELL * threshold / smallest_cells, USUAL_ROWS / len(rows)
        )

    def draw(self, others: int, size_ratio: float, seed: int) -> list[Rows]:
        """Return the founder's site, and `others` that are `size_ratio` times as large."""
        random = np.random.default_rng(seed)
        is_kept = random.random(len(self._max_copies)) < self._max_copies
        sites = [self._with_copies(is_kept.astype(np.int64))]
        for _ in range(others):
            copies = random.poisson(np.minimum(size_ratio, self._max_copies))
            sites.append(self._with_copies(copies))
        return sites

    def _with_copies(self, copies: Integers) -> Rows:
        """Return a table with so many `copies` of each patient. Each copy is a new patient."""
        rows = self._rows
        row_copies = copies[self._patient_of_row]
        chosen = np.repeat(np.arange(len(rows)), row_copies)
        variables = {
            name: replace(variable, values=variable.values[chosen])
            for name, variable in rows.variables.items()
        }
        ids = None
        if rows.ids is not None:
            copy_number = np.arange(len(chosen)) - np.searchsorted(chosen, chosen)
            ids = (np.cumsum(copies) - copies)[rows.ids[chosen]] + copy_number
        return replace(rows, variables=variables, ids=ids, without_outcome=0)


def _smallest_cells(rows: Rows, by: str, terms: Sequence[str]) -> Floats:
    """Count for each row the patients in its smallest cell. Incomplete rows have own cells."""
    strata = 2 * _lines(rows.variables[by]) + rows.have_values(terms)
    stratum_count = int(strata.max()) + 1
    smallest = np.full(len(rows), np.inf)
    for variable in rows.variables.values():
        cells = _lines(variable) * stratum_count + strata
        _, patients = rows.count_by_cell(cells, int(cells.max()) + 1)
        smallest = np.minimum(smallest, patients[cells])
    return smallest


def _lines(variable: Variable) -> Integers:
    """Number each row's value. The values that the job does not list share a number."""
    listed_count = len(variable.column.classes or variable.column.levels)
    counted = variable.as_category()
    lines = np.minimum(counted.level_indices(), listed_count)
    return np.where(np.isnan(counted.values), listed_count + 1, lines)


def _with_few_rows_per_patient(rows: Rows) -> Rows:
    """Keep a seeded choice of at most MAX_ROWS_OF_PATIENT rows of each patient."""
    assert rows.ids is not None
    order = np.lexsort((np.random.default_rng(0).random(len(rows)), rows.ids))
    sorted_ids = rows.ids[order]
    rank = np.empty(len(rows), np.int64)
    rank[order] = np.arange(len(rows)) - np.searchsorted(sorted_ids, sorted_ids)
    return rows.only(rank < MAX_ROWS_OF_PATIENT)
