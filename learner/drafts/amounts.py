"""Which predicted numbers a draft marks as `never_negative`, for the task `amount`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from gossipd.inputs.columns import UNUSUAL
from learner.data.tables.files.cells import Numbers
from learner.drafts.drafting import Draft


def with_amounts(drafted: Mapping[str, Draft], values: Mapping[str, Numbers]) -> dict[str, Draft]:
    """The same columns; the predicted ones are marked if all are counts or amounts in the founder's
    `values`. Numbers far above zero, such as a body temperature, keep least squares: there it is
    the same loss, and its first answer is already the typical number."""
    found = dict(drafted)
    predicted = {name: one.column for name, one in drafted.items() if one.column.predict}
    if all(
        column.kind == "number"
        and column.typical <= UNUSUAL * column.spread
        and not (values[name] < 0).any()
        for name, column in predicted.items()
    ):
        for name, column in predicted.items():
            found[name] = replace(found[name], column=replace(column, never_negative=True))
    return found
