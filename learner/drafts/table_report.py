"""What `gossipd data check` says about a table."""

from __future__ import annotations

import datetime
from collections.abc import Iterator, Mapping
from dataclasses import replace

import numpy

from gossipd.inputs.columns import (
    ORIGIN,
    SHEET_ERROR,
    UNSEEN,
    WRITTEN,
    days,
    number,
)
from gossipd.inputs.value_labels import with_label
from gossipd.messages import Message
from learner.data.account import Account
from learner.data.held_out import digests
from learner.data.messages import asks_for_setting
from learner.data.tables.converting import Note
from learner.data.tables.events import time_and_event
from learner.data.tables.files.cells import Cells, number_text
from learner.data.tables.files.notation import named
from learner.data.tables.files.reading import NO_NAME, Table, missing
from learner.data.tables.forms import as_codes
from learner.data.tables.matching import fit, samples
from learner.data.tables.own_codes import as_meant, unknown_columns
from learner.drafts import meanings
from learner.drafts.columns import account_of
from learner.drafts.drafting import Draft, draft
from learner.drafts.shares import far_shares
from learner.job.columns import Column, OwnTable
from learner.job.reasons import NO_COLUMN

SHOWN_VALUES = 6
# More columns than anybody reads.
SHOWN_COLUMNS = 60


def describe(table: Table, name: str, own: OwnTable | None = None) -> list[str]:
    """Each column: its name, what it is, and its values."""
    lines = ["; ".join([f"{name}: {len(table)} rows", *table.notes])]
    # Settings of a daemon may be for another table.
    own = own or OwnTable()
    lines += [f"  {key} here" for key in unknown_columns(table.columns, own)]
    table = replace(table, columns=as_meant(table.columns, own))
    by_name = draft(table, (), fewest=1)
    drafts = {one.heading: one for one in by_name.values()}
    shown = [name for name in table.columns if table.unclear.get(name) != NO_NAME][:SHOWN_COLUMNS]
    width = min(30, max(map(len, shown)))
    for column in shown:
        drafted = drafts[column]
        cells = table.columns[column]
        text = "; ".join(_facts(table, cells, drafted))
        lines.append(f"  {' '.join(column.split()):{width}}  {drafted.column.kind:8}  {text}")
    if len(table.columns) > len(shown):
        lines.append(f"  and {len(table.columns) - len(shown)} more columns")
    return lines + [f"  {line}" for line in account_of(table, by_name).lines()]


def _facts(table: Table, cells: Cells, drafted: Draft) -> Iterator[str]:
    column = drafted.column
    empty = missing(cells) & ~cells.rows_with(column.values) if column.values else missing(cells)
    if empty.all():
        yield "empty"
        return
    if column.kind in ("number", "date"):
        convert = days if column.kind == "date" else (lambda text: number(text, column.unit))
        values = cells.numbers if cells.numbers is not None else cells.converted(convert)
        yield from _range(values[numpy.isfinite(values)], column)
        if (odd := numpy.isnan(values) & ~missing(cells)).any():
            texts = list(dict.fromkeys(cells.only(numpy.flatnonzero(odd)[:1000])))
            yield f"{int(odd.sum())} other cells: {named(texts, 3)} ({table.places(odd)})"
    elif column.kind not in (*UNSEEN, *WRITTEN):
        known = meanings.with_values((as_codes(cells) if column.exact else cells).counts)
        often = sorted(known, key=lambda text: -known[text])
        yield named([f"{text} ({known[text]})" for text in often], SHOWN_VALUES)
    if drafted.why:
        yield drafted.why
    if errors := [text for text in cells.texts if SHEET_ERROR.fullmatch(text)]:
        yield f"spreadsheet errors: {named(errors)} ({table.places(cells.rows_with(errors))})"
    elif empty.any():
        yield f"{int(empty.sum())} missing ({table.places(empty)})"


def _range(known: numpy.ndarray[tuple[int], numpy.dtype[numpy.float64]], column: Column) -> (
    Iterator[str]
):  # fmt: skip
    ends = float(known.min()), float(known.max())
    if column.kind == "date":
        first, last = (ORIGIN + datetime.timedelta(days=end) for end in ends)
        yield f"{first} … {last}"
        return
    texts = (number_text(float(f"{end:.6g}")) for end in ends)
    yield " … ".join(texts)
    if column.log_around:
        yield f"median about {number_text(column.log_around)}"
    else:
        yield f"typical {number_text(column.typical)} ± {number_text(column.spread)}"


def compare(
    table: Table,
    name: str,
    columns: Mapping[str, Column],
    own: OwnTable,
    *,
    account: Account | None = None,
) -> tuple[bool, list[str]]:
    """Whether a table fits the job, and the reasons or what the model will see. `account` has what
    else is lost, such as the ends of texts."""
    count = len(table)
    lines = ["; ".join([f"{name}: {count} rows", *table.notes])]
    first = "; what data.matchings has for a column goes first" * bool(own.matching)
    own = own.for_table(table.columns)
    found = fit(table, columns, own, is_strict=True)
    found.notes += [Note("", Message(line)) for line in far_shares(found)]
    lines += [f"  {problem}" for problem in found.problems]
    if any(asks_for_setting(problem.message) for problem in found.problems):
        lines.append(f"  these settings are in {own.file}{first}")
    if any(problem.code == NO_COLUMN for problem in found.problems):
        lines.append("  to name your column for one of the job's: data check --match COLUMN=YOURS")
    if not found.problems:
        try:
            made = samples(found)
        except ValueError as error:
            return False, [*lines, f"  {error}"]
        lines.append(f"  fits the job: {len(made.x)} samples with {made.x.shape[1]} inputs")
        if made.records.groups is not None:
            count = len(digests.different(made.records.groups))
            lines.append(
                f"  {made.records.grouped_by}: {count} groups, each on one side of the split"
            )
        (predicted,) = [c for c in columns.items() if c[1].predict][:1]
        if pair := time_and_event(columns):
            time, happened = made.y.T
            lines.append(
                f"  {pair[1]}: {int(happened.sum())} events ({named(columns[pair[1]].events)});"
                f" {pair[0]}: {time.min():g} … {time.max():g}"
            )
        elif made.y.ndim == 1:
            counts = numpy.bincount(made.y, minlength=len(predicted[1].classes)).tolist()
            labels = predicted[1].labels
            pairs = zip(predicted[1].classes, counts, strict=True)
            lines.append(
                f"  {predicted[0]}: "
                + ", ".join(f"{with_label(c, labels)} ({n})" for c, n in pairs)
            )
    for column in sorted(own.values.keys() & columns.keys()):
        words = (f"your {here} is {value}" for value, here in own.values[column].items())
        lines.append(f"  {column}: {', '.join(words) or 'your values are taken as they are'}")
    lines += [f"  {note}" for note in found.notes]
    found.account.losses += account.losses if account else []
    return not found.problems, lines + [f"  {line}" for line in found.account.lines()]
