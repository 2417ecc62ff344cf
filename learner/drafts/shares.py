"""How frequent a job says that each value is, and where an owner's table is far from that."""

from __future__ import annotations

import math
import shlex
from collections.abc import Iterator

import numpy

from gossipd.inputs.value_labels import with_label
from learner.data.tables.matching import Fit
from learner.drafts.codebook import listed_values
from learner.job.columns import Column

# A job's shares are rounded to tenths, and sites differ. Swapped codes are far from 65 : 35 on.
NEAR_SHARE, FAR_SHARE = 0.15, 0.3
STANDARD_ERRORS = 3.0


def job_shares(column: Column) -> dict[str, float]:
    """The share of each listed value; {} if the job does not tell."""
    values = listed_values(column)
    if column.kind == "category":
        return {value: column.shares.get(value, 0.0) for value in values if column.shares}
    second = column.shares.get("yes", math.nan)
    if len(column.levels) == len({*column.levels}) == 2 and not column.log_around:
        second = (column.typical - column.levels[0]) / (column.levels[1] - column.levels[0])
    return {values[0]: 1 - second, values[1]: second} if 0 <= second <= 1 else {}


def far_shares(found: Fit) -> Iterator[str]:
    """A line for each column in which a value is far more or less frequent than in the job."""
    refused = {problem.column for problem in found.problems}
    for name, values in found.values.items():
        column = found.columns[name]
        if name in refused or not (jobs := job_shares(column)):
            continue
        if not len(known := values[~numpy.isnan(values)]):
            continue
        codes = (-1, 1) if column.kind == "yes/no" else column.levels or range(len(jobs))
        own = {one: float((known == code).mean()) for one, code in zip(jobs, codes, strict=True)}
        gaps = {one: round(abs(own[one] - jobs[one]), 6) for one in reversed(jobs)}
        value = max(gaps, key=gaps.__getitem__)
        if gaps[value] >= max(FAR_SHARE, STANDARD_ERRORS * 0.5 / math.sqrt(len(known))):
            flag = shlex.quote(f"{name}:{value}=YOURS")
            yield (
                f"{name}: {with_label(value, column.labels)} in {100 * own[value]:.0f} % of your"
                f" rows, about {100 * jobs[value]:.0f} % in the job. If your codes mean something"
                f" else, give --match {flag} for each value"
            )
