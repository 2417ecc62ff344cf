"""The columns that `gossipd init` writes into a job, tried on the table that they came from.

Rules kept here:
- a draft fits its own table. An input that does not is left out, and its comment says so;
- if a predicted column does not fit, or no input is left, there is no draft;
- nor is there one if a loss depends on the outcome (`losses.Stop`);
- a calendar date is an input only if the founder asks: new records lie beyond all known dates;
- comments quote no cell, because the job's file may be handed to others.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

import numpy

from gossipd.inputs.columns import UNSEEN, matched, one_line
from learner.data.account import Account, Lost
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import NO_NAME, Table
from learner.data.tables.label_lists import labels_of
from learner.data.tables.losses import ONLY_IN_DROPPED_ROWS, column_flag
from learner.data.tables.matching import Fit, fit
from learner.data.tables.own_codes import as_meant, by_column, in_jobs_words, unknown_columns
from learner.drafts.amounts import with_amounts
from learner.drafts.codebook import (
    categories,
    codebook_of,
    described,
    event_values,
    without_bookkeeping,
)
from learner.drafts.design_effect import design_effect
from learner.drafts.drafting import Draft, draft
from learner.drafts.outcomes import draft_with_time, with_warnings
from learner.job.choices import CODES, Choices
from learner.job.columns import Column, OwnTable, tasks_for

MOST_NAMED = 30
A_DATE = "a calendar date misleads on later records; to use it, give --column NAME=date"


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
    choices: Choices | None = None,
    account: Account | None = None,
) -> dict[str, Draft]:
    """A job's columns by name; the arguments are those of `draft_job`. What the job loses of the
    table is added to `account`. Raises Unclear or ValueError."""
    names = [" ".join(name.split()) for name in table.columns if table.unclear.get(name) != NO_NAME]
    there_are = f"there are {named(names, MOST_NAMED)}"
    choices, account = choices or Choices(), account or Account()
    if not predict and not time:
        raise Unclear(
            "say which column the model is to predict:"
            f" --predict {shlex.quote(names[-1])} ({there_are})"
        )
    if classes and (len(predict) > 1 or not predict or kind == "number"):
        raise Unclear("--classes needs one column to predict, and no --kind number")
    if unknown := unknown_columns(table.columns, own):
        raise Unclear(f"{unknown[0]}; {there_are}")
    predict = [_heading(table, typed, there_are) for typed in predict]
    choices = _by_headings(table, choices, there_are)
    for name, chosen in choices.kinds.items():
        if name in predict and chosen not in ("category", CODES, *["number"] * (not time)):
            raise Unclear(f"{column_flag(name, chosen)}: that cannot be predicted; leave it out")
    meant = replace(table, columns=_with_joined_spellings(as_meant(table.columns, own), own))
    may_be_list = len(predict) == 1 and not kind and predict[0] not in choices.kinds
    codebook = codebook_of(table, own)
    choices = replace(choices, kinds={**categories(codebook, meant, predict), **choices.kinds})
    if time:
        events = event_values(codebook, meant, predict, events)
        time = _heading(table, time, there_are)
        drafted = draft_with_time(
            meant, predict, time, events, fewest=least, classes=classes, choices=choices
        )
    elif may_be_list and (labels := labels_of(meant, predict[0], classes, account)):
        drafted = _with_labels(meant, predict[0], labels, least, choices)
    else:
        drafted = draft(meant, predict, kind, fewest=least, classes=classes, chosen=choices.kinds)
    tasks_for({name: one.column for name, one in drafted.items()})
    drafted = _without_dates(
        drafted, choices.kinds.keys() | by_column(own.date_numbers, table.columns, own)
    )
    drafted = without_bookkeeping(drafted, codebook, meant, choices.kinds)
    found = _tried(table, drafted, own)
    drafted = _fitting(found, drafted, len(table))
    account.losses += _explained(found, drafted).losses
    drafted = described(with_amounts(drafted, found.values), codebook, meant)
    return with_warnings(meant, drafted, found.values)


def _with_joined_spellings(columns: dict[str, Cells], own: OwnTable) -> dict[str, Cells]:
    """Where `data.values` says that one text of a column means another, the job lists only that."""
    return columns | {
        heading: in_jobs_words(columns[heading], words)
        for heading, words in by_column(own.values, columns, own).items()
        if words and words.keys() <= {*columns[heading].texts}
    }


def _by_headings(table: Table, choices: Choices, there_are: str) -> Choices:
    """The choices with the table's names for those that were typed. Raises Unclear."""
    kinds = {_heading(table, typed, there_are): kind for typed, kind in choices.kinds.items()}
    for name, kind in kinds.items():
        if name in table.unclear and kind != "left out":
            raise Unclear(f"{name}: {table.unclear[name]}")
    return replace(
        choices,
        kinds=kinds,
        censored_at=choices.censored_at and _heading(table, choices.censored_at, there_are),
        since=choices.since and _heading(table, choices.since, there_are),
    )


def _with_labels(
    table: Table, listed_in: str, labels: Sequence[str], least: int, choices: Choices
) -> dict[str, Draft]:
    """The columns of a job that predicts each of the labels in a column of lists."""
    others = {name: cells for name, cells in table.columns.items() if name != listed_in}
    inputs = draft(replace(table, columns=others), (), fewest=least, chosen=choices.kinds)
    column = Column("yes/no", predict=True, listed_in=one_line(listed_in))
    return inputs | {label: Draft(column, heading=label) for label in labels}


def account_of(table: Table, drafted: Mapping[str, Draft]) -> Account:
    """What these columns would lose of a table, before an outcome is chosen."""
    drafted = _without_dates(drafted, ())
    return _explained(_tried(table, drafted, OwnTable()), drafted)


def class_counts(table: Table, drafted: Mapping[str, Draft], own: OwnTable) -> list[int]:
    """The rows of each class of the one predicted column, if the table has any."""
    outcome = {name: one for name, one in drafted.items() if one.column.predict}
    (values,) = _tried(table, outcome, own).values.values()
    return [*map(int, numpy.unique(values[~numpy.isnan(values)], return_counts=True)[1])]


def redundancy(table: Table, drafted: Mapping[str, Draft], own: OwnTable, *, least: int) -> int:
    """The table's design effect."""
    if all(one.column.kind != "group" for one in drafted.values()):
        return 1
    return design_effect(_tried(table, drafted, own, is_split=True), least=least)


def _without_dates(drafted: Mapping[str, Draft], asked: Collection[str]) -> dict[str, Draft]:
    return {
        name: Draft(Column("left out"), A_DATE, one.heading)
        if one.column.kind == "date" and one.heading not in asked
        else one
        for name, one in drafted.items()
    }


def _tried(
    table: Table, drafted: Mapping[str, Draft], own: OwnTable, *, is_split: bool = False
) -> Fit:
    columns = {name: one.column for name, one in drafted.items()}
    # A copy, because `fit` takes the cells out of its table.
    return fit(replace(table, columns=dict(table.columns)), columns, own, is_split=is_split)


def _explained(found: Fit, drafted: Mapping[str, Draft]) -> Account:
    """The account of a `Fit`, with the draft's own reasons for its columns."""
    times = {
        name for one in drafted.values() for name in (one.column.censored_at, one.column.since)
    }
    account, unread = Account(), set()
    for name, one in drafted.items():
        if (one.column.kind == "left out" and name not in times) or not one.column.spread:
            account.add(Lost.COLUMNS, one.why, name=name)
            unread |= {name, one.heading}
        elif one.is_retyped:
            account.add(Lost.RETYPED, f"a {one.column.kind}, because {one.why}", name=name)
    account.losses += [loss for loss in found.account.losses if loss.name not in unread]
    return account


def _heading(table: Table, typed: str, there_are: str) -> str:
    """The column that the owner means; a heading may be wrapped in its cell, or typed in
    other capitals."""
    alike = [name for name in table.columns if one_line(name) == one_line(typed)]
    if not alike and len(alike := [n for n in table.columns if _lower(n) == _lower(typed)]) > 1:
        raise Unclear(f"{typed} may be {' or '.join(alike)}; write it with the same capitals")
    if not (alike := alike or [*matched([typed], table.columns).values()]):
        raise Unclear(f"there is no column {typed or repr(typed)}; {there_are}")
    heading = typed if typed in alike else alike[0]
    if table.unclear.get(heading) == NO_NAME:
        raise Unclear(f"{heading} has no name in the file; give it one")
    return heading


def _lower(name: str) -> str:
    return one_line(name).casefold()


def _fitting(found: Fit, drafted: Mapping[str, Draft], rows: int) -> dict[str, Draft]:
    """The draft without the inputs that the table itself does not fit. Raises Unclear."""
    if found.stops:
        raise Unclear("\n".join(f"{s.column}: {s.for_founder}" for s in found.stops[:MOST_NAMED]))
    for name in found.emptied:
        flag = column_flag(name, "left out")
        raise Unclear(f"{name}: {ONLY_IN_DROPPED_ROWS}; to do without it, add {flag}")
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
    targets = [name for name, column in found.columns.items() if column.predict]
    if numpy.isnan([found.values[name] for name in targets]).any(0).all():
        raise Unclear(f"no row has a value for each of {named(targets)}")
    others = {name: one for name, one in kept.items() if not one.column.predict}
    if all(
        one.column.kind in UNSEEN or found.missing.get(name) == rows for name, one in others.items()
    ):
        reasons = "; ".join(f"{name}: {one.why}" for name, one in [*others.items()][:3])
        raise Unclear("there is no column to predict from" + f" ({reasons})" * bool(others))
    return kept
