"""Draft a table's columns around what is to be predicted: a time to an event, and the warnings of
inputs that give the outcome away.

Which value is the event is never guessed from numbers other than 0 and 1: R writes 2 for it, and
others 1.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace

from gossipd.inputs.columns import folded, yes_or_no
from gossipd.tasks.scoring import leaning
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import Table
from learner.drafts.drafting import Draft, by_name, draft
from learner.drafts.giveaways import giveaways
from learner.job.columns import Column

WARNING = "WARNING: "  # in a column's comment
# In the name of a column in which yes may mean that nothing has happened.
NO_EVENT = re.compile(r"cens|cnsr|alive|living|surviv|free", re.IGNORECASE)


def draft_with_time(
    table: Table, predict: Sequence[str], time: str, events: Sequence[str], *, fewest: int
) -> dict[str, Draft]:
    """The columns of a job that predicts the `time` until the one column in `predict` has one of
    the `events`, or the value whose word says so. Raises Unclear."""
    if len(predict) != 1 or time in predict:
        raise Unclear("with --time, --predict names one other column: whether the event happened")
    if unknown := [name for name in (*predict, time) if name not in table.columns]:
        raise Unclear(
            f"there is no column {named(unknown)}; there are {named([*table.columns], 30)}"
        )
    others = dict(table.columns)
    alone = replace(table, columns={predict[0]: others.pop(predict[0])})
    (event,) = draft(alone, predict, "category", fewest=fewest).values()
    no_times = f"{time} must have the times from the start of follow-up as numbers, not dates"
    try:
        found = draft(replace(table, columns=others), [time], "number", fewest=fewest)
    except Unclear as error:
        raise Unclear(f"{no_times} ({error})") from None
    if not any(one.column.predict and one.column.kind == "number" for one in found.values()):
        raise Unclear(no_times)
    column = replace(event.column, events=_events(predict[0], event.column, events))
    why = "with its other values, a record was followed that long without the event"
    return by_name([*found.values(), Draft(column, why, event.heading)])


def _events(name: str, column: Column, chosen: Sequence[str]) -> tuple[str, ...]:
    values = column.classes
    known = {folded(value): value for value in values}
    if column.kind == "yes/no":
        known = {folded(one): values[said > 0] for one in chosen if (said := yes_or_no(one))}
    if unknown := [value for value in chosen if folded(value) not in known]:
        raise Unclear(f"--event: {name} has no value {named(unknown)}; it has {named(values)}")
    events = tuple(dict.fromkeys(known[folded(value)] for value in chosen))
    if len(events) == len(values):
        raise Unclear(f"--event: one value of {name} must remain for records without the event")
    if events := events or _said_by_words(name, column):
        return events
    raise Unclear(
        f"{name} has {named(values)}: which means that the event has happened? add --event VALUE"
        " (all others count as followed until then without it)"
    )


def _said_by_words(name: str, column: Column) -> tuple[str, ...]:
    values = column.classes
    if column.kind == "yes/no":
        return () if NO_EVENT.search(name) else ("yes",)
    if len(values) != 2:
        return ()
    # Without digits: some registries write '1:alive' and '2:dead'.
    first, second = (leaning(re.sub(r"\d", " ", value)) for value in values)
    is_answer = any(map(yes_or_no, values))
    if first == second or (is_answer and NO_EVENT.search(name)):
        return ()
    return (values[second > first],)


def with_warnings(table: Table, drafted: Mapping[str, Draft]) -> dict[str, Draft]:
    """The same columns; those that seem to give the outcome away say so first in their `why`."""
    columns = {one.heading: one.column for one in drafted.values()}
    found = giveaways(columns, table.columns)
    return {
        name: replace(one, why=f"{WARNING}{found[one.heading]}{'. ' * bool(one.why)}{one.why}")
        if one.heading in found
        else one
        for name, one in drafted.items()
    }
