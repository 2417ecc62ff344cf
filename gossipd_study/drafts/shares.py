"""Notice swapped codes, by comparing how frequent each value is in an owner's table and the job.

A job lists values (`listed_values`) for a category, for a yes/no (no, then yes), and for a number
with only a few `levels`, such as 1 and 2.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

import numpy

from gossipd.inputs.value_labels import with_label
from gossipd.messages import Message, Remedy
from gossipd.system import shell
from gossipd_study.drafts.codebook import listed_values
from learner.data.tables.converting import Note
from learner.data.tables.files.cells import Numbers
from learner.data.tables.matching import MatchedTable
from learner.job.columns import Column

# Differences of shares. A job's shares are rounded to tenths, and sites differ, so up to NEAR_SHARE
# they count as equal.
NEAR_SHARE = 0.15
FAR_SHARE = 0.3  # swapping two codes gives this if their shares are 65 % and 35 %
MIN_STANDARD_ERRORS = 3.0  # of a difference that is reported


def job_shares(column: Column) -> dict[str, float]:
    """Return the share of each value that the job lists; {} if the job does not tell."""
    values = listed_values(column)
    if column.kind == "category":
        if not column.shares:
            return {}
        return {value: column.shares.get(value, 0.0) for value in values}

    has_two_levels = len(column.levels) == 2 and column.levels[0] != column.levels[1]
    if has_two_levels and not column.log_around:  # not on a logarithmic scale
        # The typical number is the mean, so its place between the two tells their shares.
        # With the levels 1 and 2, a mean of 1.3 says that 30 % of the rows have 2.
        first, second = column.levels
        second_share = (column.typical - first) / (second - first)
    elif "yes" in column.shares:
        second_share = column.shares["yes"]
    else:
        return {}
    if not 0 <= second_share <= 1:
        return {}
    return {values[0]: 1 - second_share, values[1]: second_share}


def far_shares(fitted: MatchedTable) -> Iterator[Note]:
    """Yield a note for each column with a value far more or less frequent than in the job."""
    refused = {problem.column for problem in fitted.problems}
    for name, numbers in fitted.values.items():
        column = fitted.columns[name]
        expected = job_shares(column)
        if name in refused or not expected:
            continue
        known = numbers[~numpy.isnan(numbers)]
        if not len(known):
            continue
        observed = _own_shares(column, known)
        # Reversed, so that of no and yes, which differ equally, the note names yes.
        gaps = {
            value: round(abs(observed[value] - expected[value]), 6) for value in reversed(expected)
        }
        value, gap = max(gaps.items(), key=lambda item: item[1])
        max_standard_error = 0.5 / math.sqrt(len(known))  # √(p(1 - p) / n) peaks at p = 0.5
        if gap >= max(FAR_SHARE, MIN_STANDARD_ERRORS * max_standard_error):
            finding = (
                f"{with_label(value, column.labels)} in {100 * observed[value]:.0f} % of your rows,"
                f" about {100 * expected[value]:.0f} %"
            )
            yield Note(
                name,
                Message(
                    f"{finding} in the job.",
                    _match_values(name, value),
                    page=f"{finding} in the study.",
                ),
            )


def _own_shares(column: Column, known: Numbers) -> dict[str, float]:
    """Return the share of each listed value among the numbers that `fit` has made of the cells."""
    values = listed_values(column)
    codes: Sequence[float]
    if column.kind == "yes/no":
        codes = (-1, 1)  # no, yes
    elif column.levels:
        codes = column.levels
    else:
        codes = range(len(values))  # a category's cells are indices into its values
    return {value: float((known == code).mean()) for value, code in zip(values, codes, strict=True)}


def _match_values(name: str, value: str) -> Remedy:
    condition = "If your codes mean something else"
    argument = shell.quote(f"{name}:{value}=YOURS")
    return Remedy(
        f"{condition}, give --match {argument} for each value",
        page=f"{condition}, match your values",
    )
