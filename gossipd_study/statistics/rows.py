"""Reads a site's table into the arrays on which the statistics work.

The site's columns are first matched to the job's names, values and units. Unlike the inputs for
training, the values are float64, and are neither clipped nor filled in. Held-out rows are included.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from gossipd.inputs.columns import folded
from gossipd.inputs.preparation import WHOLE
from gossipd.tasks.scoring import event_of
from gossipd_study.answer import bands
from gossipd_study.statistics.computation import Integers
from gossipd_study.statistics.fixed_point import Floats
from learner.data.tables import events
from learner.data.tables.files.cells import number_text
from learner.data.tables.matching import MatchedTable, fit
from learner.data.tables.source import does_not_fit, opened
from learner.job.analysis import Analysis
from learner.job.columns import Column, OwnTable
from learner.job.settings import Job

Mask = NDArray[np.bool_]
OTHER = bands.OTHER


@dataclass(frozen=True, slots=True)
class Variable:
    """One column of a site's table."""

    column: Column  # the job's description of it
    values: Floats  # [rows]: numbers, or indices into `levels`; NaN where missing
    levels: tuple[str, ...] = ()  # empty for a numeric column

    @property
    def unit(self) -> str:
        """The unit of a numeric column."""
        return "days from 2000" if self.column.kind == "date" else self.column.unit

    def known_values(self) -> Floats:
        """Return the values that are not missing."""
        return self.values[~np.isnan(self.values)]

    def level_indices(self) -> Integers:
        """Return each row's index into `levels`, or `len(levels)` where the value is missing."""
        return np.nan_to_num(self.values, nan=len(self.levels)).astype(np.int64)

    def in_line_order(self) -> Variable:
        """Order levels such as <50 and 50-64 by their numbers, unless the job has an order."""
        order = bands.line_order(self.levels, self.column.values)
        old_to_new = np.append(np.argsort(order), np.nan)
        levels = tuple(self.levels[index] for index in order)
        return replace(self, values=old_to_new[self.level_indices()], levels=levels)

    def as_category(self) -> Variable:
        """Convert a numeric column into a categorical one.

        The job may list a few usual numbers for it, such as the stages 1 to 4. These become levels,
        and all other numbers share the level OTHER."""
        if self.levels:
            return self
        usual_numbers = self.column.levels
        indices = np.where(np.isnan(self.values), np.nan, len(usual_numbers))
        for index, number in enumerate(usual_numbers):
            indices[self.values == number] = index
        names = [number_text(float(number)) for number in usual_numbers]
        return replace(self, values=indices, levels=(*names, OTHER))


@dataclass(frozen=True, slots=True)
class Rows:
    """A site's rows that have an outcome. In a binary outcome, level 1 is the event."""

    variables: Mapping[str, Variable]  # by the column's name
    ids: Integers | None = None  # each row's patient number; None if no patient has two rows
    without_outcome: int = 0  # how many rows of the table were dropped

    def __len__(self) -> int:
        any_variable = next(iter(self.variables.values()))
        return len(any_variable.values)

    def only(self, chosen: Mask) -> Rows:
        """Return the rows for which `chosen` is true."""
        if chosen.all():
            return self
        variables = {
            name: replace(variable, values=variable.values[chosen])
            for name, variable in self.variables.items()
        }
        ids = None if self.ids is None else self.ids[chosen]
        return replace(self, variables=variables, ids=ids)

    @property
    def patients(self) -> int:
        """The number of distinct patients."""
        return len(self) if self.ids is None else len(np.unique(self.ids))

    def patients_among(self, chosen: Mask) -> int:
        """Count the distinct patients of the rows for which `chosen` is true."""
        return int(chosen.sum()) if self.ids is None else len(np.unique(self.ids[chosen]))

    def have_values(self, names: Iterable[str]) -> Mask:
        """Mark the rows that have a value in each of these columns."""
        is_complete = np.ones(len(self), np.bool_)
        for name in names:
            is_complete &= ~np.isnan(self.variables[name].values)
        return is_complete

    def count_by_cell(self, cell_of_row: Integers, cell_count: int) -> Integers:
        """Count the rows, and the distinct patients, in each cell of a contingency table.

        `cell_of_row` [rows] is each row's cell. Returns [2, cell_count]: rows, then patients."""
        rows = np.bincount(cell_of_row, minlength=cell_count)
        if self.ids is None:
            return np.stack([rows, rows])
        # Encode (patient, cell) as one integer, so that a patient counts once in each cell.
        distinct_pairs = np.unique(self.ids * cell_count + cell_of_row)
        patients = np.bincount(distinct_pairs % cell_count, minlength=cell_count)
        return np.stack([rows, patients])


def read_rows(job: Job, path: str, own: OwnTable) -> Rows:
    """Read the columns that the job's statistics need. Raises LearnerError (data).

    `own` has the owner's settings for matching this table to the job."""
    analysis = Analysis.of(job)
    settings = job.statistics
    # From version WHOLE on, dropping cells or rows in a way that biases the results is an error,
    # and not only a note.
    preparation = job.data.preparation
    table = opened(path, own, preparation=preparation)
    matched = fit(table, analysis.columns, own, is_strict=preparation >= WHOLE)
    if matched.problems:
        raise does_not_fit(path, matched.problems, own, notes=table.notes)

    names = {analysis.time, settings.curves_by, settings.compare, analysis.follow_up} - {""}
    if settings.table_one:
        names.update(analysis.inputs)
    if settings.regression != "none":
        names.update(analysis.terms)
    variables = {name: _read_variable(matched, name) for name in sorted(names)}
    if settings.compare and not variables[settings.compare].levels:  # arms such as 1, 2 and 3
        variables[settings.compare] = _numbers_as_arms(variables[settings.compare])
    variables[analysis.outcome] = _read_outcome(matched, analysis.outcome, job.data.event)

    lacks_outcome = np.isnan(variables[analysis.outcome].values)
    if analysis.time:
        lacks_outcome |= np.isnan(variables[analysis.time].values)
    rows = Rows(variables, _patient_numbers(matched), int(lacks_outcome.sum()))
    return rows.only(~lacks_outcome)


def _read_variable(matched: MatchedTable, name: str) -> Variable:
    """Convert one column. A category's levels are the job's values, then this site's others."""
    column = matched.columns[name]
    values = matched.values[name]
    if column.kind == "yes/no":
        return Variable(column, np.maximum(values, 0), column.classes)  # "no" is −1, and becomes 0
    if name not in matched.unlisted:  # numbers, or a category with only the job's values
        return Variable(column, values, column.values)

    # Give each value that the job does not list a level of its own.
    is_unlisted = (values < 0) | (values >= len(column.values))
    unlisted_cells = matched.unlisted[name].only(is_unlisted)
    levels = list(column.values)
    level_of: dict[str, int] = {}  # by normalised spelling
    for text in sorted(unlisted_cells.counts):
        spelling = folded(text, exact=column.exact)
        if spelling not in level_of:
            level_of[spelling] = len(levels)
            levels.append(text)
    values[is_unlisted] = unlisted_cells.converted(
        lambda text: level_of.get(folded(text, exact=column.exact))
    )
    return Variable(column, values, tuple(levels))


def _numbers_as_arms(variable: Variable) -> Variable:
    """Give each number a level: first those that the job lists, then this site's others."""
    values = variable.values.tolist()
    numbers = dict.fromkeys([*variable.column.levels, *np.unique(variable.known_values()).tolist()])
    level_of = {number: level for level, number in enumerate(numbers)}
    indices = np.array([level_of.get(value, np.nan) for value in values], np.float64)
    return replace(variable, values=indices, levels=tuple(f"{number:.15g}" for number in numbers))


def _read_outcome(matched: MatchedTable, name: str, event: str) -> Variable:
    """Convert the outcome's column. If it has two levels, make the event the second."""
    column = matched.columns[name]
    if column.events:  # a time to an event: these values of the column mean the event
        has_event = events.happened(column, matched.values[name])
        return Variable(column, has_event, ("censored", "event"))
    outcome = _read_variable(matched, name)
    if len(outcome.levels) == 2 and event_of(outcome.levels, event) == 0:
        return Variable(column, 1 - outcome.values, outcome.levels[::-1])
    return outcome


def _patient_numbers(matched: MatchedTable) -> Integers | None:
    """Number the patients by the table's id column; return None if no id occurs twice."""
    if matched.group is None:
        return None
    _, digests, has_id = matched.group  # each row's hashed id, and whether it has one
    distinct, numbers = np.unique(digests[has_id], return_inverse=True)
    if len(distinct) == len(numbers):
        return None
    ids = len(distinct) + np.arange(len(has_id))  # a row without an id is a patient of its own
    ids[has_id] = numbers
    return ids
