"""A site's rows as the statistics use them: in the job's names, values and units, in float64, and
neither clipped nor filled. Held-out rows are among them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from gossipd.inputs.columns import folded
from gossipd.inputs.preparation import WHOLE
from gossipd.tasks.scoring import event_of
from learner.data.tables import events
from learner.data.tables.files.cells import number_text
from learner.data.tables.matching import Fit, fit
from learner.data.tables.source import does_not_fit, opened
from learner.job.analysis import Analysis
from learner.job.columns import Column, OwnTable
from learner.job.settings import Job
from learner.statistics.computation import Integers
from learner.statistics.fixed_point import Floats

Mask = NDArray[np.bool_]
OTHER = "(other)"


@dataclass(frozen=True, slots=True)
class Variable:
    """A column's `values` [n], NaN where missing. With `levels`, they are places in these."""

    column: Column
    values: Floats
    levels: tuple[str, ...] = ()

    @property
    def unit(self) -> str:
        """That of its numbers."""
        return "days from 2000" if self.column.kind == "date" else self.column.unit

    def places(self) -> Integers:
        """The places in `levels`; a missing value has the one after the last."""
        return np.nan_to_num(self.values, nan=len(self.levels)).astype(np.int64)

    def as_category(self) -> Variable:
        """Numbers by the few that the job lists as usual."""
        if self.levels:
            return self
        usual = self.column.levels
        places = np.where(np.isnan(self.values), np.nan, len(usual))
        for place, number in enumerate(usual):
            places[self.values == number] = place
        return replace(self, values=places, levels=(*(number_text(float(n)) for n in usual), OTHER))


@dataclass(frozen=True, slots=True)
class Rows:
    """The rows that have an outcome; of two outcomes, the event is the second. Rows of one patient
    have the same number in `ids`, which is None if no patient has two."""

    variables: Mapping[str, Variable]
    ids: Integers | None = None
    without_outcome: int = 0

    def __len__(self) -> int:
        return len(next(iter(self.variables.values())).values)

    def only(self, chosen: Mask) -> Rows:
        """Some of the rows."""
        if chosen.all():
            return self
        variables = {n: replace(v, values=v.values[chosen]) for n, v in self.variables.items()}
        ids = None if self.ids is None else self.ids[chosen]
        return replace(self, variables=variables, ids=ids)

    @property
    def patients(self) -> int:
        """How many different ones there are."""
        return len(self) if self.ids is None else len(np.unique(self.ids))

    def counted(self, cells: Integers, size: int) -> Integers:
        """[2, size]: the rows and the patients in each cell, given each row's cell."""
        rows = np.bincount(cells, minlength=size)
        if self.ids is None:
            return np.stack([rows, rows])
        once = np.unique(self.ids * size + cells) % size
        return np.stack([rows, np.bincount(once, minlength=size)])


def read_rows(job: Job, path: str, own: OwnTable) -> Rows:
    """The columns of a table that the job's statistics need. Raises LearnerError (data)."""
    analysis, asked, preparation = Analysis.of(job), job.statistics, job.data.preparation
    table = opened(path, own, preparation=preparation)
    found = fit(table, analysis.columns, own, is_strict=preparation >= WHOLE)
    if found.problems:
        raise does_not_fit(path, found.problems, own)
    names = {analysis.time, asked.curves_by} - {""}
    names.update(analysis.inputs if asked.table_one else ())
    names.update(analysis.terms if asked.regression != "none" else ())
    variables = {name: _variable(found, name) for name in sorted(names)}
    variables[analysis.outcome] = _outcome(found, analysis.outcome, job.data.event)
    lacks = np.isnan(variables[analysis.outcome].values)
    if analysis.time:
        lacks |= np.isnan(variables[analysis.time].values)
    return Rows(variables, _ids(found), int(lacks.sum())).only(~lacks)


def _variable(found: Fit, name: str) -> Variable:
    """A category's levels are the job's values, and then this site's others."""
    column, values = found.columns[name], found.values[name]
    if column.kind == "yes/no":
        return Variable(column, np.maximum(values, 0), column.classes)
    if name not in found.unlisted:
        return Variable(column, values, column.values)
    is_other = (values < 0) | (values >= len(column.values))
    cells, levels = found.unlisted[name].only(is_other), list(column.values)
    places: dict[str, int] = {}
    for text in sorted(cells.counts):
        if places.setdefault(folded(text, exact=column.exact), len(levels)) == len(levels):
            levels.append(text)
    values[is_other] = cells.converted(lambda text: places.get(folded(text, exact=column.exact)))
    return Variable(column, values, tuple(levels))


def _outcome(found: Fit, name: str, event: str) -> Variable:
    column = found.columns[name]
    if column.events:
        return Variable(column, events.happened(column, found.values[name]), ("censored", "event"))
    outcome = _variable(found, name)
    if len(outcome.levels) == 2 and event_of(outcome.levels, event) == 0:
        return Variable(column, 1 - outcome.values, outcome.levels[::-1])
    return outcome


def _ids(found: Fit) -> Integers | None:
    if found.group is None:
        return None
    _, digests, has_id = found.group
    different, places = np.unique(digests[has_id], return_inverse=True)
    if len(different) == len(places):
        return None
    ids = len(different) + np.arange(len(has_id))  # a row without an id is a patient of its own
    ids[has_id] = places
    return ids
