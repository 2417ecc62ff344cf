"""Chooses which arms of the column `statistics.compare` a study can show.

Arms are never merged. One that is too small to show (see `disclosure`) is withheld, and its rows
are left out of *all* statistics: if any total had them, their figures would follow by subtraction.
So are the rows without an arm, and those of the level OTHER, which can stand for several arms.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from gossipd.messages import Message, Remedy
from gossipd_study.statistics.computation import Computation, Group, total_of_counts
from gossipd_study.statistics.disclosure import exposed, too_few
from gossipd_study.statistics.rows import OTHER, Rows
from learner.protocol.totals import MINIMAL_WITHHOLDING

LIST_IN_JOB = Remedy(
    "If they are to be told apart, list them in the job's data.columns, or match them to listed"
    " values.",
    page="If they are other spellings, each site can match them to the study's values.",
)
LIST_WITH_FLAG = Remedy(
    "If they are to be told apart, draft the study again with --values COLUMN=A,B,C, or match them"
    " to listed values.",
    page=LIST_IN_JOB.page,
)


def remedy_for_unlisted(group: Group) -> Remedy:
    """Say how to tell unlisted values apart. A study keeps the note of its version."""
    return LIST_WITH_FLAG if group.version >= MINIMAL_WITHHOLDING else LIST_IN_JOB


def rows_of_shown_arms(
    rows: Rows, name: str, group: Group, notes: list[Message]
) -> Computation[Rows | None]:
    """Return the rows of the arms that may be shown; None if these are fewer than two.

    The column `name` has the same levels at all sites. Omissions are explained in `notes`."""
    variable = rows.variables[name]
    level_of_row = variable.level_indices()
    _, own_patients = rows.count_by_cell(level_of_row, len(variable.levels) + 1)  # last: missing
    is_exposed = yield from exposed(list(own_patients), group)
    patients = yield from total_of_counts(np.where(is_exposed, 0, own_patients))
    is_present = is_exposed | (patients > 0)

    shown = []
    for index, arm in enumerate(variable.levels):
        if not is_present[index]:
            continue
        if arm == OTHER:
            text = f"Values of {name} that the study does not list are withheld, and form no arm."
            notes.append(Message(text, remedy_for_unlisted(group)))
        elif is_exposed[index]:
            text = f"The arm {arm} of {name} is withheld: {too_few(group.least_records)}."
            notes.append(Message(text, "It needs more records or sites."))
        else:
            shown.append(index)
    if len(shown) < 2:
        text = f"Table 1 and curves are not by {name}: fewer than two arms can be shown."
        notes.append(Message(text))
        return None

    if is_present.sum() > len(shown):
        left_out = patients.sum() - patients[shown].sum()
        count = "" if is_exposed.any() else f" ({left_out:,} patients)"
        text = f"All statistics leave out the records whose {name} is missing or withheld{count}."
        notes.append(Message(text))
    rows = rows.only(np.isin(level_of_row, shown))

    # Drop the levels of withheld arms, or the regression would say that no row has them.
    kept = [
        index for index, arm in enumerate(variable.levels) if arm == OTHER or not is_exposed[index]
    ]
    values = np.searchsorted(kept, rows.variables[name].values).astype(np.float64)
    arms = replace(variable, values=values, levels=tuple(variable.levels[index] for index in kept))
    return replace(rows, variables={**rows.variables, name: arms})
