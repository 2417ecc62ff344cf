"""Checks the column that says how long, or from when, each row of a regression is at risk.

In a Poisson regression that is the exposure: a row's person-time or expected count. In Cox's it is
the time of entry. Rows without a usable value are left out and counted.
"""

from __future__ import annotations

import numpy as np

from gossipd.messages import Message
from gossipd_study.statistics.computation import Computation, all_agree
from gossipd_study.statistics.rows import Mask, Rows
from learner.job.analysis import Analysis


def rows_at_risk(rows: Rows, analysis: Analysis, notes: list[Message]) -> Computation[Mask]:
    """Mark the rows that are at risk for some time, and add a note on the others."""
    name = analysis.follow_up
    if not name:
        return np.ones(len(rows), np.bool_)
    values = rows.variables[name].values
    faults = {"missing": np.isnan(values)}
    if analysis.settings.exposure:
        faults["zero"] = values == 0
        faults["negative"] = values < 0
        remedy = "Each site should check these cells."
    else:
        ends = rows.variables[analysis.time].values
        faults[f"equal to {analysis.time}"] = values == ends
        faults[f"after {analysis.time}"] = values > ends
        remedy = (
            "Each site should check these cells; an event on the day of entry needs half a day."
        )

    counts = yield np.array([is_faulty.sum() for is_faulty in faults.values()], np.int64)
    findings = [
        f"{fault} ({count:,})" for fault, count in zip(faults, counts, strict=True) if count
    ]
    if findings:
        text = f"The regression leaves out the records whose {name} is {' or '.join(findings)}."
        notes.append(Message(text, remedy))
    is_at_risk: Mask = ~np.any(list(faults.values()), axis=0)

    if analysis.settings.entry:
        are_apart = yield from all_agree(not _have_overlap(rows.only(is_at_risk), analysis))
        if not are_apart:
            text = "Some rows of one id overlap in time, so it is at risk more than once then."
            remedy = f"If ids are patients, each site should check {name} and {analysis.time}."
            notes.append(Message(text, remedy))
    return is_at_risk


def _have_overlap(rows: Rows, analysis: Analysis) -> bool:
    """Return whether a row starts before an earlier one of the same patient has ended."""
    if rows.ids is None:
        return False
    starts = rows.variables[analysis.settings.entry].values
    ends = rows.variables[analysis.time].values
    order = np.lexsort((starts, rows.ids))
    earlier = order[:-1]
    later = order[1:]
    return bool(((rows.ids[earlier] == rows.ids[later]) & (starts[later] < ends[earlier])).any())
