"""A time to an event in a table: one predicted column has the times, the other has `events`.

    "days" = {kind = "number", typical = 900, spread = 700, predict = true}
    "state" = {kind = "category", values = ["alive", "dead"], predict = true, events = ["dead"]}

With `censored_at`, rows without the event have their time in that column; if both columns have one,
the later counts. A row with the event never takes it from there: a last visit is no day of death.
With `since`, the times are dates, and count in days from the date in that column.

A time of 0 is a time. A negative one is none: its row is left out with a note.
"""

from __future__ import annotations

from collections.abc import Mapping

import numpy

from gossipd.inputs.columns import days, number
from learner.data.tables.files.cells import Cells, Mask, Numbers
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.files.reading import Table
from learner.job.columns import Column


def time_and_event(columns: Mapping[str, Column]) -> tuple[str, str] | None:
    """The names of the two predicted columns, None if the job predicts something else."""
    names = [name for name, column in columns.items() if column.predict]
    names.sort(key=lambda name: bool(columns[name].events))
    return (names[0], names[1]) if len(names) == 2 and columns[names[1]].events else None


def followed(
    name: str, column: Column, cells: Mapping[str, Cells], has_event: Numbers
) -> tuple[Numbers, dict[str, Mask]]:
    """The times of the column `name`, and the rows without one by what they lack. `cells` has that
    column, its `since`, and perhaps its `censored_at`. `has_event` is as `happened` returns it."""

    def read(source: str) -> Numbers:
        convert = days if column.since else lambda text: number(text, column.unit)
        return cells[source].converted(convert)

    times, lacking = read(name), {}
    no = "no date in" if column.since else "no"
    if column.censored_at in cells:
        times = numpy.where(has_event == 1, times, numpy.fmax(times, read(column.censored_at)))
        lacking[f"{no} {column.censored_at}"] = numpy.isnan(times) & (has_event == 0)
    lacking[f"{no} {name}"] = numpy.isnan(times)
    if column.since:
        starts = read(column.since)
        times, lacking = times - starts, {f"{no} {column.since}": numpy.isnan(starts), **lacking}
    return times, lacking


def without_negative(times: Numbers, table: Table) -> tuple[Numbers, str, bool]:
    """The times with NaN for negative ones, what to say of that ('' for nothing), and whether they
    are too many for mistakes."""
    is_negative = times < 0
    if not (count := int(is_negative.sum())):
        return times, "", False
    are_many = count > max(1, (1 - MOSTLY) * int((~numpy.isnan(times)).sum()))
    said = f"{count} time{'s are' if count > 1 else ' is'} negative ({table.places(is_negative)}); "
    said += "count from the start of follow-up, or empty these cells" if are_many else "not used"
    return numpy.where(is_negative, numpy.nan, times), said, are_many


def happened(column: Column, values: Numbers) -> Numbers:
    """1 for an event, 0 for none, NaN if it is not known; from the `values` of a `Fit`."""
    places = (values > 0) if column.kind == "yes/no" else values
    wanted = [column.classes.index(event) for event in column.events]
    return numpy.where(numpy.isnan(values), numpy.nan, numpy.isin(places, wanted))
