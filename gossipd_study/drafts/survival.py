"""Draft the columns of a job that predicts the time to an event.

Two columns are predicted: the time, and a status that says whether the event happened then. A row
without the event is censored. The time may need two further columns: `censored_at` has the times of
the censored rows, and `since` the date on which follow-up starts.

Which status is the event is never guessed from numbers other than 0 and 1: R writes 2 for it, and
other programs 1.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

import numpy

from gossipd.inputs.columns import SERIAL, days, folded, plain, yes_or_no
from gossipd.inputs.missing_words import is_missing_word
from gossipd.messages import Message, Remedy
from gossipd.tasks.baseline import unit_of
from gossipd_study.choices import Choices
from gossipd_study.drafts import meanings
from gossipd_study.drafts.codebook import read_as_listed_value
from gossipd_study.drafts.column_draft import Draft, left_out
from gossipd_study.drafts.drafting import draft
from gossipd_study.drafts.headings import by_job_names
from learner.data.messages import terminal_only
from learner.data.tables.events import followed, happened
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import Table
from learner.data.tables.matching import fit
from learner.job.columns import Column

# Matches headings such as 'censored' or 'alive', where yes may mean that there was no event.
NO_EVENT = re.compile(r"cens|cnsr|alive|living|surviv|free", re.IGNORECASE)
NEEDS_STATUS = Message(
    "with --time, --predict names one other column: whether the event happened.",
    terminal_only("If it happened in every row, give --no-censoring instead"),
    page="with a time, choose another column as the outcome: whether the event happened.",
    field="time",
)
NEEDS_DIFFERENT_COLUMNS = Message(
    "--predict, --time, --censored-at and --since must name different columns",
    page="the outcome and the times must name different columns",
    field="time",
)


def draft_with_time(
    table: Table,
    predict: Sequence[str],
    time: str,
    events: Sequence[str],
    *,
    least: int,
    classes: Sequence[str],
    choices: Choices,
) -> dict[str, Draft]:
    """Draft all columns, by their names in the job. Raises Unclear.

    `time` is the heading of the time, and `predict` has that of the status. `events` are the values
    of the status that mean the event, and `classes` further values that other owners may have.
    `choices` holds the flags --censored-at, --since, --no-censoring and --column (`kinds`)."""
    time_parts = [heading for heading in (choices.censored_at, choices.since) if heading]
    if len(predict) > 1 or time in predict or not (predict or choices.no_censoring):
        raise Unclear(NEEDS_STATUS)
    headings = [time, *predict, *time_parts]
    if len(set(headings)) < len(headings):
        raise Unclear(NEEDS_DIFFERENT_COLUMNS)
    for heading in (time, *time_parts):
        if heading in table.unclear:
            raise Unclear(table.unclear[heading].prefixed(f"{heading}: "))

    if not choices.no_censoring:
        status = _draft_status(table, predict[0], events, classes, choices)
    elif predict or events or choices.censored_at:
        raise Unclear("with --no-censoring, leave out --predict, --event and --censored-at")
    else:
        status = _uncensored_status(table)

    # The other columns are drafted as if the time were the only outcome.
    _check_times(table, time, choices)
    without_status = {
        heading: cells for heading, cells in table.columns.items() if heading not in predict
    }
    if time_parts:
        without_status[time] = _combined_times(table, time, status, choices)
    kinds = dict.fromkeys(time_parts, "left out")
    kinds.update(choices.kinds)
    kinds[time] = "number"
    drafts = draft(replace(table, columns=without_status), [time], least=least, chosen=kinds)
    drafts = by_job_names([*drafts.values(), status])
    _link_time_parts(drafts, table, time, choices)
    return drafts


def _link_time_parts(drafts: dict[str, Draft], table: Table, time: str, choices: Choices) -> None:
    """Name `since` and `censored_at` in the time's column, and explain why they are no inputs."""
    job_names = {drafted.heading: name for name, drafted in drafts.items()}
    time_draft = drafts[job_names[time]]
    column = time_draft.column
    if choices.since:
        column = replace(column, since=job_names[choices.since], unit="days")
    if choices.censored_at:
        column = replace(column, censored_at=job_names[choices.censored_at])
    drafts[job_names[time]] = replace(time_draft, column=column)

    for heading in (choices.since, choices.censored_at):
        if not heading or heading in choices.kinds:
            continue
        drafts[job_names[heading]] = left_out("no input, but part of the time", heading)


def _uncensored_status(table: Table) -> Draft:
    """Draft a status that the table does not have, because all its rows have the event."""
    name = "event"
    # Find a name that no heading has, ignoring case and punctuation.
    while plain(name) in map(plain, table.columns):
        name += " seen"
    column = Column("yes/no", predict=True, events=("yes",), uncensored=True)
    return Draft(column, Message("an owner with censored rows needs such a column"), name)


def _draft_status(
    table: Table, heading: str, events: Sequence[str], classes: Sequence[str], choices: Choices
) -> Draft:
    cells = table.columns[heading]
    # `folded` ignores case and takes 1.0 for 1.
    values = {folded(text) for text in (*meanings.without_missing(cells.counts), *classes)}
    if len(values) == 1:
        advice = "If every row has the event, name the other owners' value for censored rows"
        remedy = Remedy(
            f"{advice} with --classes, or give --no-censoring instead of --predict",
            page=f"{advice} under further classes",
            field="classes",
        )
        raise Unclear(
            Message(
                f"{heading} has only one value.",
                remedy,
                "if an empty cell means no event, write that into it",
            )
        )
    only_status = replace(table, columns={heading: cells})
    (status,) = draft(
        only_status, [heading], "category", classes=classes, chosen=choices.kinds
    ).values()
    if events:
        event_classes = _events_from_flag(heading, status.column, events)
    else:
        event_classes = (_obvious_event(heading, status.column),)
    why = Message("with its other values, a record was followed that long without the event")
    return Draft(replace(status.column, events=event_classes), why, heading)


def _events_from_flag(heading: str, status: Column, typed: Sequence[str]) -> tuple[str, ...]:
    """Return the classes that the values of --event name. Raises Unclear."""
    classes = {value: _class_named(status, value) for value in typed}
    unknown = [value for value in typed if not classes[value]]
    events = tuple(dict.fromkeys(classes.values()))  # each once
    if unknown:
        problem = f"{heading} has no value {named(unknown)}; it has {named(status.classes)}"
    elif len(events) == len(status.classes):
        problem = f"one value of {heading} must remain for records without the event"
    else:
        return events
    raise Unclear(Message(f"--event: {problem}", page=problem, field="events"))


def _class_named(status: Column, typed: str) -> str:
    """Return the class that a typed value means, or ''."""
    return typed if typed in status.classes else read_as_listed_value(typed, status)


def _obvious_event(heading: str, status: Column) -> str:
    """Return the class whose word says that it is the event, such as 'dead'. Else raise Unclear."""
    classes = status.classes
    yes_may_mean_no_event = any(map(yes_or_no, classes)) and NO_EVENT.search(heading)
    if not yes_may_mean_no_event:
        if status.kind == "yes/no":
            return "yes"
        if (index := meanings.which_is_event(classes)) is not None:
            return classes[index]
    remedy = Remedy(
        "add --event VALUE (all others count as followed until then without it)",
        page="choose that value",
        field="events",
    )
    raise Unclear(
        Message(f"{heading} has {named(classes)}: which means that the event has happened?", remedy)
    )


def _check_times(table: Table, time: str, choices: Choices) -> None:
    """Raise Unclear unless the times are dates with a start, or numbers in one unit."""
    for heading in filter(None, (time, choices.censored_at, choices.since)):
        cells = table.columns[heading]
        if not choices.since and _has_dates(cells):
            advice = "name the date on which follow-up starts"
            raise Unclear(
                Message(
                    f"{heading} has dates",
                    Remedy(f"{advice}: --since COLUMN", page=advice, field="since"),
                )
            )
        if choices.since and numpy.isnan(cells.converted(days)).all():
            remedy = Remedy(
                "for numbers, add --date-numbers",
                page="save them as dates in your table, or choose no start",
                field="since",
            )
            raise Unclear(
                Message(
                    f"with --since, {heading} must have dates",
                    remedy,
                    page=f"with a start of follow-up, {heading} must have dates",
                )
            )
    ends = [heading for heading in (time, choices.censored_at) if heading]
    units = {unit_of(heading, {}) for heading in ends} - {""}
    if len(units) > 1:
        raise Unclear(
            Message(f"{named(ends)} count in {' and '.join(sorted(units))}", "convert one of them")
        )


def _has_dates(cells: Cells) -> bool:
    """Return whether most texts are dates.

    Five digits (SERIAL), such as 45372, count as a number here, not as a spreadsheet's date."""
    texts = [text for text in cells.counts if not is_missing_word(text, "date")]
    dates = [text for text in texts if days(text) is not None and not SERIAL.fullmatch(text)]
    return len(dates) > len(texts) / 2


def _combined_times(table: Table, time: str, status: Draft, choices: Choices) -> Cells:
    """Compute each row's time from its several columns, as training will."""
    fitted = fit(table.copy(), {status.heading: status.column}, is_split=False)
    has_event = happened(status.column, fitted.values[status.heading])
    column = Column(censored_at=choices.censored_at, since=choices.since)
    times, _ = followed(time, column, table.columns, has_event)
    return Cells(times)
