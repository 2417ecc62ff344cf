"""The columns that `gossipd init` writes into a job, tried on the table that they came from.

Rules kept here:
- a draft fits its own table. An input that does not is left out, and its comment says so;
- if a predicted column does not fit, or no input is left, there is no draft;
- comments quote no cell, because the job's file may be handed to others.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy

from gossipd.inputs.columns import UNSEEN, one_line
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import NO_NAME, Table
from learner.data.tables.matching import fit
from learner.data.tables.own_codes import as_meant, unknown_columns
from learner.drafts.drafting import Draft, draft
from learner.drafts.outcomes import draft_with_time, with_warnings
from learner.job.columns import Column, OwnTable, tasks_for

MOST_NAMED = 30


def drafted_columns(
    table: Table,
    predict: Sequence[str],
    kind: str,
    own: OwnTable,
    *,
    least: int,
    time: str = "",
    events: Sequence[str] = (),
    classes: Sequence[str] = (),
) -> dict[str, Draft]:
    """A job's columns by name; the arguments are those of `draft_job`. Raises Unclear or
    ValueError."""
    names = [" ".join(name.split()) for name in table.columns if table.unclear.get(name) != NO_NAME]
    there_are = f"there are {named(names, MOST_NAMED)}"
    if not predict:
        raise Unclear(
            "say which column the model is to predict:"
            f" --predict {shlex.quote(names[-1])} ({there_are})"
        )
    if classes and (len(predict) > 1 or time or kind == "number"):
        raise Unclear("--classes needs one column to predict, and no --time or --kind number")
    if unknown := unknown_columns(table.columns, own):
        raise Unclear(f"{unknown[0]} names no column; {there_are}")
    predict = [_heading(table, typed, there_are) for typed in predict]
    meant = replace(table, columns=as_meant(table.columns, own))
    if time:
        time = _heading(table, time, there_are)
        drafted = draft_with_time(meant, predict, time, events, fewest=least)
    else:
        drafted = draft(meant, predict, kind, fewest=least, classes=classes)
    tasks_for({name: one.column for name, one in drafted.items()})
    return with_warnings(meant, _fitting(table, drafted, own))


def _heading(table: Table, typed: str, there_are: str) -> str:
    """The column that the owner means; a heading may be wrapped in its cell."""
    alike = [name for name in table.columns if one_line(name) == one_line(typed)]
    if not alike:
        raise Unclear(f"there is no column {typed or repr(typed)}; {there_are}")
    heading = typed if typed in alike else alike[0]
    if table.unclear.get(heading) == NO_NAME:
        raise Unclear(f"{heading} has no name in the file; give it one")
    return heading


def _fitting(table: Table, drafted: Mapping[str, Draft], own: OwnTable) -> dict[str, Draft]:
    """The draft without the inputs that the table itself does not fit. Raises Unclear."""
    columns = {name: one.column for name, one in drafted.items()}
    # A copy, because `fit` takes the cells out of its table.
    found = fit(replace(table, columns=dict(table.columns)), columns, own, is_split=False)
    kept = dict(drafted)
    for problem in found.problems:
        one = drafted[problem.column]
        if one.column.predict and problem.is_guess:
            raise Unclear(
                f"too few rows (or groups) have {problem.column} to put its scale into a job that"
                " others read; add rows, or lower --least-records"
            )
        if one.column.predict:
            raise Unclear(str(problem))
        why = f'your cells do not fit kind = "{one.column.kind}"; set it, and data check says why'
        kept[problem.column] = Draft(Column("left out"), why, one.heading)
    targets = [name for name, column in columns.items() if column.predict]
    if numpy.isnan([found.values[name] for name in targets]).any(0).all():
        raise Unclear(f"no row has a value for each of {named(targets)}")
    others = {name: one for name, one in kept.items() if not one.column.predict}
    if all(
        one.column.kind in UNSEEN or found.missing.get(name) == len(table)
        for name, one in others.items()
    ):
        reasons = "; ".join(f"{name}: {one.why}" for name, one in [*others.items()][:3])
        raise Unclear("there is no column to predict from" + f" ({reasons})" * bool(others))
    return kept
