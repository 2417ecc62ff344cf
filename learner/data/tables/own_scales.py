"""Computes the rounded scale of each numeric column of a table, for `gossipctl data share`.

The owners share these numbers, and agree on one scale for each column (`learner.job.scales`).
This module runs in a child process, which calls `answer`.
"""

from __future__ import annotations

from typing import Any

import numpy

from learner.data.tables.encoding import logarithms
from learner.data.tables.groups import are_enough
from learner.data.tables.matching import MatchedTable, fit
from learner.data.tables.source import does_not_fit, opened
from learner.job import columns, scales
from learner.job.columns import OwnTable
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.questions import ColumnFigures


def answer(question: ColumnFigures) -> dict[str, Any]:
    """Read the owner's table, and return its scales. Raises LearnerError if it does not fit."""
    path = question.source.partition(":")[2]
    own = OwnTable(**question.own)
    data = job_from_json(question.job, source="the job", limit=MAX_WHOLE_JOB_BYTES).data
    table = opened(path, own, preparation=data.preparation)
    fitted = fit(table, columns.read(data.columns), own)
    if fitted.problems:
        raise does_not_fit(path, fitted.problems, own, notes=table.notes)
    return own_scales(fitted, least=question.least)


def own_scales(fitted: MatchedTable, *, least: int = 0) -> dict[str, tuple[float, float]]:
    """Return the rounded mean and spread of each column of numbers or dates.

    For privacy, a column is left out if too few people have a value in it. `least` is the owner's
    threshold for small cells."""
    groups = None
    if fitted.group is not None:
        _, ids, has_id = fitted.group
        groups = (ids, has_id)
    min_records = max(least, scales.MIN_ROWS)
    scale_by_name = {}
    for name, column in fitted.columns.items():
        if column.kind not in ("number", "date") or name not in fitted.values:
            continue
        values = fitted.values[name]
        has_value = ~numpy.isnan(values)
        if are_enough(has_value, groups, min_records):
            known = logarithms(values[has_value], column.log_around)  # unchanged unless skewed
            scale_by_name[name] = scales.rounded(float(known.mean()), float(known.std()))
    return scale_by_name
