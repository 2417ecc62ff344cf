"""Draft a table's columns around what is to be predicted: a time to an event, and the warnings of
inputs that give the outcome away.

Which value is the event is never guessed from numbers other than 0 and 1: R writes 2 for it, and
others 1.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy

from gossipd.inputs.columns import SERIAL, days, folded, plain, yes_or_no
from gossipd.inputs.missing_words import is_missing_word
from gossipd.tasks.baseline import unit_of
from gossipd.tasks.scoring import leaning
from learner.data.tables.events import followed, happened
from learner.data.tables.files.cells import Cells, Numbers
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import Table
from learner.data.tables.matching import fit
from learner.data.tables.suspicions import MAY_BE_MISSING
from learner.drafts.drafting import Draft, by_name, draft, with_codes
from learner.drafts.giveaways import giveaways
from learner.drafts.meanings import with_values
from learner.job.choices import Choices
from learner.job.columns import Column

WARNING = "WARNING: "  # in a column's comment
# In the name of a column in which yes may mean that nothing has happened.
NO_EVENT = re.compile(r"cens|cnsr|alive|living|surviv|free", re.IGNORECASE)


def draft_with_time(
    table: Table,
    predict: Sequence[str],
    time: str,
    events: Sequence[str],
    *,
    fewest: int,
    classes: Sequence[str] = (),
    choices: Choices | None = None,
) -> dict[str, Draft]:
    """The columns of a job that predicts the `time` until the one column in `predict` has one of
    the `events`, or the value whose word says so. All names are headings. Raises Unclear."""
    choices = choices or Choices()
    sources = [name for name in (choices.censored_at, choices.since) if name]
    if len(predict) > 1 or time in predict or not (predict or choices.no_censoring):
        raise Unclear(
            "with --time, --predict names one other column: whether the event happened. If it"
            " happened in every row, give --no-censoring instead"
        )
    if len({time, *predict, *sources}) <= len(predict) + len(sources):
        raise Unclear("--predict, --time, --censored-at and --since must name different columns")
    if unclear := [name for name in (time, *sources) if name in table.unclear]:
        raise Unclear(f"{unclear[0]}: {table.unclear[unclear[0]]}")
    event = _event(table, predict, events, classes, choices)
    others = {name: cells for name, cells in table.columns.items() if name not in predict}
    if sources:
        others[time] = _times(table, time, event, choices)
    elif _has_dates(others[time]):
        raise Unclear(f"{time} has dates; name the date on which follow-up starts: --since COLUMN")
    chosen = {**dict.fromkeys(sources, "left out"), **choices.kinds, time: "number"}
    found = draft(replace(table, columns=others), [time], fewest=fewest, chosen=chosen)
    found = by_name([*found.values(), event])
    names = {one.heading: name for name, one in found.items()}
    for source in set(sources) - choices.kinds.keys():
        part = Draft(Column("number"), "no input, but part of the time")
        if MAY_BE_MISSING in found[names[time]].why:  # the code may come from this column
            part = with_codes(source, part, table.columns[source])
        found[names[source]] = Draft(Column("left out"), part.why, source)
    column = found[names[time]].column
    if choices.since:
        column = replace(column, since=names[choices.since], unit="days")
    if choices.censored_at:
        column = replace(column, censored_at=names[choices.censored_at])
    return found | {names[time]: replace(found[names[time]], column=column)}


def _event(
    table: Table,
    predict: Sequence[str],
    events: Sequence[str],
    classes: Sequence[str],
    choices: Choices,
) -> Draft:
    """The column that says whether the event happened; the table need not have it."""
    if choices.no_censoring:
        if predict or events or choices.censored_at:
            raise Unclear("with --no-censoring, leave out --predict, --event and --censored-at")
        name = "event"
        while plain(name) in map(plain, table.columns):
            name += " seen"
        column = Column("yes/no", predict=True, events=("yes",), uncensored=True)
        return Draft(column, "an owner with censored rows needs such a column", name)
    cells = table.columns[name := predict[0]]
    if len({*map(folded, [*with_values(cells.counts), *classes])}) == 1:
        raise Unclear(
            f"{name} has only one value. If every row has the event, name the other owners' value"
            " for censored rows with --classes, or give --no-censoring instead of --predict; if an"
            " empty cell means no event, write that into it"
        )
    alone = replace(table, columns={name: cells})
    (found,) = draft(alone, predict, "category", classes=classes, chosen=choices.kinds).values()
    column = replace(found.column, events=_events(name, found.column, events))
    why = "with its other values, a record was followed that long without the event"
    return Draft(column, why, name)


def _has_dates(cells: Cells) -> bool:
    """Whether most cells with digits are dates; five digits are rather a number."""
    texts = [text for text in cells.counts if not is_missing_word(text, "date")]
    dates = sum(days(text) is not None and not SERIAL.fullmatch(text) for text in texts)
    return 2 * dates > len(texts)


def _times(table: Table, time: str, event: Draft, choices: Choices) -> Cells:
    """The times that training will make of several columns. Raises Unclear."""
    ends = [name for name in (time, choices.censored_at) if name]
    for name in filter(None, (*ends, choices.since)):
        if not choices.since and _has_dates(table.columns[name]):
            raise Unclear(
                f"{name} has dates; name the date on which follow-up starts: --since COLUMN"
            )
        if choices.since and numpy.isnan(table.columns[name].converted(days)).all():
            raise Unclear(f"with --since, {name} must have dates; for numbers, add --date-numbers")
    if len(units := {unit_of(name, {}) for name in ends} - {""}) > 1:
        raise Unclear(f"{named(ends)} count in {' and '.join(sorted(units))}; convert one of them")
    copy = replace(table, columns=dict(table.columns))  # `fit` takes the cells out
    states = fit(copy, {event.heading: event.column}, is_split=False).values[event.heading]
    column = Column(censored_at=choices.censored_at, since=choices.since)
    return Cells(followed(time, column, table.columns, happened(event.column, states))[0])


def _events(name: str, column: Column, chosen: Sequence[str]) -> tuple[str, ...]:
    values = column.classes
    known = {folded(value): value for value in values}
    if column.kind == "yes/no":
        known = {folded(one): values[said > 0] for one in chosen if (said := yes_or_no(one))}
    if unknown := [value for value in chosen if folded(value) not in known]:
        raise Unclear(f"--event: {name} has no value {named(unknown)}; it has {named(values)}")
    events = tuple(
        dict.fromkeys(value if value in values else known[folded(value)] for value in chosen)
    )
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


def with_warnings(
    table: Table, drafted: Mapping[str, Draft], values: Mapping[str, Numbers]
) -> dict[str, Draft]:
    """The same columns; those that seem to give the outcome away, or to have codes for missing
    values, say so first in their `why`. `values` are those of a `Fit`."""
    columns = {one.heading: one.column for one in drafted.values()}
    outcomes = {one.heading: values[name] for name, one in drafted.items() if one.column.predict}
    found = giveaways(columns, table.columns, outcomes)
    return {
        name: replace(one, why=f"{WARNING}{found[one.heading]}{'. ' * bool(one.why)}{one.why}")
        if one.heading in found
        else replace(one, why=WARNING * (MAY_BE_MISSING in one.why) + one.why)
        for name, one in drafted.items()
    }
