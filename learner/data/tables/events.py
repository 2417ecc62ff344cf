"""Reads the targets of a survival analysis from a table.

The job predicts two columns: one has the follow-up times, and the other says whether the event
happened. For example:

    "days" = {kind = "number", typical = 900, spread = 700, predict = true}
    "state" = {kind = "category", values = ["alive", "dead"], predict = true, events = ["dead"]}

The time column can name two further columns:
- `censored_at` has the times of censored rows. If such a row is empty there, it uses the time
  column. A row with the event never uses `censored_at`, because the day of the last visit is not
  the day of death;
- `since` has the start of follow-up. The times are then dates, and count in days from that start.

A time of 0 is valid. A row with a negative time is left out, with a note.
"""

from __future__ import annotations

from collections.abc import Mapping

import numpy

from gossipd.inputs.columns import days, number
from gossipd.messages import NO_MESSAGE, Message
from learner.data.tables.files.cells import Cells, Mask, Numbers
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.files.reading import Table
from learner.data.tables.suspicions import known_sample, placeholder_dates, usual_codes
from learner.job.columns import Column


def time_and_event(columns: Mapping[str, Column]) -> tuple[str, str] | None:
    """Return the names of the time column and the event column, or None if the job predicts
    something else.
    """
    names = [name for name, column in columns.items() if column.predict]
    names.sort(key=lambda name: bool(columns[name].events))  # the column with `events` comes last
    return (names[0], names[1]) if len(names) == 2 and columns[names[1]].events else None


def no_value_in(name: str) -> Message:
    """Word the reason for dropping the rows that are empty in this column, such as 'no age'."""
    return Message(f"no {name}", page=f"no value in “{name}”")


def followed(
    name: str, column: Column, cells: Mapping[str, Cells], has_event: Numbers
) -> tuple[Numbers, dict[Message, Mask]]:
    """Return each row's follow-up time or NaN, and the masks of the rows without a time, by reason.

    `name` and `column` describe the time column. `cells` has its cells, and those of the columns
    that its `since` and `censored_at` name. `has_event` is the result of `happened`.
    """

    def read(source: str) -> Numbers:
        """Convert a column to times or days, with NaN for a missing one. Dates that stand for "no
        date", such as 1900-01-01, become NaN too, and are marked in `placeholders`.
        """
        if not column.since:
            return cells[source].converted(lambda text: number(text, column.unit))
        dates = cells[source].converted(days)
        placeholders[source] = placeholder_dates(dates)
        return numpy.where(placeholders[source], numpy.nan, dates)

    def explain(source: str, rows: Mask) -> None:
        """Add to `without_time` that these rows have no time because of the column `source`."""
        if column.since:
            without_time[Message(f"a placeholder date in {source}")] = rows & placeholders[source]
            without_time[Message(f"no date in {source}")] = rows
        else:
            without_time[no_value_in(source)] = rows

    placeholders: dict[str, Mask] = {}
    without_time: dict[Message, Mask] = {}
    times = read(name)
    starts = read(column.since) if column.since else numpy.zeros(len(times))
    if column.since:
        explain(column.since, numpy.isnan(starts))
    if column.censored_at in cells:
        censoring_times = read(column.censored_at)
        # `codes` are times such as 9999 that lie apart from the others, and probably mean
        # "missing". A censored row does not fall back to such a time.
        codes = [] if column.since else [*usual_codes(known_sample(times))]
        uses_time_column = numpy.isnan(censoring_times) & ~numpy.isin(times, codes)
        times = numpy.where((has_event == 1) | uses_time_column, times, censoring_times)
        explain(column.censored_at, numpy.isnan(times) & (has_event == 0))
    explain(name, numpy.isnan(times))
    return times - starts, without_time


def without_negative(times: Numbers, table: Table) -> tuple[Numbers, Message, bool]:
    """Replace negative times by NaN. Also return a message about them, and whether they are too
    many to be single mistakes."""
    is_negative = times < 0
    if not (count := int(is_negative.sum())):
        return times, NO_MESSAGE, False
    are_many = count > max(1, (1 - MOSTLY) * int((~numpy.isnan(times)).sum()))
    finding = (
        f"{count} time{'s are' if count > 1 else ' is'} negative ({table.places(is_negative)})"
    )
    advice = "count from the start of follow-up, or empty these cells" if are_many else "not used"
    return numpy.where(is_negative, numpy.nan, times), Message(finding, advice), are_many


def happened(column: Column, values: Numbers) -> Numbers:
    """Convert the event column's values to 1 for an event, 0 for a censored row, and NaN if
    unknown. `column.classes` lists the column's possible values, and a category's `values` are
    indices into it. A yes/no column has −1 and 1, which become the indices 0 and 1.
    """
    places = (values > 0) if column.kind == "yes/no" else values
    wanted = [column.classes.index(event) for event in column.events]
    return numpy.where(numpy.isnan(values), numpy.nan, numpy.isin(places, wanted))
