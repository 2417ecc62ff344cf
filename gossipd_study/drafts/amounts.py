"""Mark predicted counts and amounts as `never_negative`, which selects the task `amount`.

Numbers far above zero, such as a body temperature, are not marked. They keep least squares, which
is nearly the same loss there, and whose untrained model already answers the typical number.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from gossipd.inputs.columns import UNUSUAL
from gossipd_study.drafts.column_draft import Draft
from learner.data.tables.files.cells import Numbers
from learner.job.columns import Column


def with_amounts(drafts: Mapping[str, Draft], values: Mapping[str, Numbers]) -> dict[str, Draft]:
    """Mark the predicted columns if all of them are amounts. `values` has their numbers, by name.

    A job has one task for all its outcomes, so either all are marked or none."""
    marked = dict(drafts)
    outcomes = [name for name, drafted in drafts.items() if drafted.column.predict]
    if all(_is_amount(drafts[name].column, values[name]) for name in outcomes):
        for name in outcomes:
            column = replace(drafts[name].column, never_negative=True)
            marked[name] = replace(drafts[name], column=column)
    return marked


def _is_amount(column: Column, values: Numbers) -> bool:
    """Return whether a column has numbers that come near to zero, but never below it."""
    if column.kind != "number":
        return False
    # UNUSUAL is 5, so a stay of 6 ± 4 days is near zero, and a temperature of 37 ± 0.5 is not.
    is_near_zero = column.typical <= UNUSUAL * column.spread
    return is_near_zero and not (values < 0).any()
