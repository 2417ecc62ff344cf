"""Reads a table's columns that match the job's: inputs, targets, times to an event, and ids.

`matching.fit` calls these functions. `converting` turns the cells into numbers; this module checks
the result, and stores it in the `MatchedTable`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import numpy

from gossipd.inputs import columns as rules
from gossipd.messages import Message, Remedy
from learner.data.messages import AS_MISSING, OwnSetting
from learner.data.tables import events, groups, losses, picture_paths, suspicions
from learner.data.tables.absent_columns import ABSENT, WITHOUT, absence_problem
from learner.data.tables.converting import Conversion, Problem
from learner.data.tables.files.cells import Cells, Mask
from learner.data.tables.files.per_cent import two_scales
from learner.data.tables.files.reading import Table, missing
from learner.data.tables.forms import for_column
from learner.data.tables.own_codes import in_jobs_words, without_words
from learner.data.tables.table_fit import MatchedTable
from learner.data.tables.unnamed_ids import unnamed_ids
from learner.data.tables.unread_amounts import amount_question, unread_amounts
from learner.job import reasons
from learner.job.columns import Column, OwnTable
from learner.job.own_words import all_words
from learner.schema import toml_value

NO_SCALE = Message(
    "the job has no scale for it, so the model does not see your values.",
    Remedy(
        "Its author can write kind, typical and spread; or use gossipctl data share and data agree",
        page="If it matters, tell the study's contact",
    ),
    page="the founder had too few values in it, so the model does not see yours.",
)


def read_column(
    fitted: MatchedTable, table: Table, name: str, column: Column, here: str, own: OwnTable
) -> None:
    """Convert one column into `fitted`, and note what is wrong with it. This removes the column
    from `table`.
    """
    # `for_column` chooses the form of the cells that fits the job's column: numbers, value labels
    # or the file's texts.
    words = all_words(own.values.get(name, {}))
    conversion = Conversion(table, name, here, column, own)
    original, note = for_column(conversion.before_labels(table.columns.pop(here)), column, words)
    if note:
        fitted.note(name, note)
    cells = without_words(original, column, words)
    if column.kind == "picture":
        cells, finding, are_many = picture_paths.located(table, original)
        _report(fitted, name, finding, are_many)
    empty = missing(cells)
    fitted.values[name] = values = conversion.values(cells, empty)
    losses.count_cells(fitted.account, name, column, original, values)
    # An outcome such as "none" was read as missing, but may be a class. This does not apply to the
    # time of a survival job, only to its column of `events`.
    if column.predict and (column.events or not events.time_and_event(fitted.columns)):
        fitted.stops += losses.unread_class(name, column, original, values)
    # Ask about cells such as "90+", which state an amount but are no number.
    is_measured = column.kind == "number" and column.spread and not conversion.problems
    if is_measured and (amounts := unread_amounts(original, values)):
        fitted.questions.append(Problem(name, amount_question(name, amounts), reasons.UNCLEAR))
    # From the preparation CHECKED on, such a column is `unclear`, and is not read at all.
    if is_measured and (question := two_scales(cells)):
        fitted.questions.append(Problem(name, question, reasons.UNCLEAR))
    # Keep the texts that are needed later: those of columns that the model reads as written, and a
    # category's values that the job does not list.
    if column.kind in rules.WRITTEN:
        fitted.texts[name] = cells.as_texts
    if column.kind == "category":  # its `values` are indices into `column.values`
        if ((values < 0) | (values >= len(column.values))).any():
            fitted.unlisted[name] = in_jobs_words(cells, conversion.further_values())
        empty = numpy.isnan(values)  # `missing` counts "none", which may be one of the values
    _report_missing(fitted, name, column, empty)
    if column.never_negative and (values < 0).any():
        fitted.problems.append(_negative_problem(name, table.places(values < 0)))
    fitted.problems += conversion.problems
    fitted.notes += conversion.notes


def _report_missing(fitted: MatchedTable, name: str, column: Column, empty: Mask) -> None:
    """Count a column's `empty` cells, and report if the model gets few or none of its values."""
    if count := int(empty.sum()):
        fitted.missing[name] = count
    if empty.all() and column.predict:
        fitted.problems.append(Problem(name, Message("has no values here"), reasons.EMPTY))
    elif empty.all():
        fitted.note(name, f"has no values here; {WITHOUT}")
    elif not column.spread:
        fitted.note(name, NO_SCALE)
    elif count > len(empty) / 2:
        fitted.note(name, f"{count} of {len(empty)} values are missing")


def _negative_problem(name: str, places: str) -> Problem:
    message = Message(
        f"has negative numbers ({places})",
        OwnSetting(
            f"if they mean unknown, write under [data.missing]: {toml_value(name)} = […]",
            page=f"if they mean unknown, {AS_MISSING}",
            field="missing",
        ),
        Remedy(
            "else ask the job's author to remove never_negative",
            page="else tell the study's contact, who expects none",
        ),
    )
    return Problem(name, message, reasons.KIND, names_lines=True)


def read_time(
    fitted: MatchedTable,
    table: Table,
    cells: Mapping[str, Cells],
    pairs: Mapping[str, str],
    own: OwnTable,
) -> dict[Message, Mask]:
    """Read the time to an event into `fitted`. Returns masks of the rows without one, by reason.

    `cells` has up to three columns, by their names in the job. One is the time column. It may name
    two others: `censored_at` has the times of censored rows, and `since` the starts of follow-up.
    """
    name, event = events.time_and_event(fitted.columns) or ("", "")
    column = fitted.columns[name]
    without_time: dict[Message, Mask] = {}
    for other in filter(None, (column.censored_at, column.since)):
        if question := table.unclear.get(pairs.get(other, "")):
            fitted.problems.append(
                Problem(name, question.prefixed(f"needs {other}: "), reasons.UNCLEAR)
            )
            return {}
        # The column `censored_at` may be absent, because an owner may have all times in one column.
        # It is required only if the owner has given a heading for it.
        is_required = other == column.since or other in own.names
        if other not in cells and is_required:
            problem = absence_problem(other, own.names.get(other, ""), table, pairs)
            fitted.problems.append(
                Problem(name, problem.with_column().prefixed("needs "), problem.code)
            )
            return {}
    if column.censored_at or column.since:
        if event not in fitted.values:  # it could not be read, which has been reported
            return {}
        has_event = events.happened(fitted.columns[event], fitted.values[event])
        times, without_time = events.followed(name, column, cells, has_event)
        if column.since:
            _note_date_codes(fitted, cells, own)
            own = _without_confirmed_dates(own, name)
        if numpy.isnan(times).all():
            why = losses.either([reason for reason, rows in without_time.items() if rows.any()])
            fitted.problems.append(Problem(name, why.prefixed("every row has "), reasons.EMPTY))
            return {}
        table.columns[pairs[name]] = Cells(times)
    # From here on, the time is an ordinary column of numbers, but must not be negative.
    read_column(fitted, table, name, column, pairs[name], own)
    without_time[Message("a negative time")] = fitted.values[name] < 0
    fitted.values[name], finding, are_many = events.without_negative(fitted.values[name], table)
    _report(fitted, name, finding, are_many)
    return without_time


def _note_date_codes(fitted: MatchedTable, cells: Mapping[str, Cells], own: OwnTable) -> None:
    """Note dates that seem to be codes for a missing value, in the columns that give a time."""
    for source, source_cells in cells.items():
        real_days = own.values.get(source, {})
        if codes := suspicions.date_codes(source_cells, is_time=True, explained=real_days):
            fitted.note(source, suspicions.code_question(source, codes, are_numbers=False))


def _without_confirmed_dates(own: OwnTable, name: str) -> OwnTable:
    """Remove the owner's confirmations that a suspicious date is real. They no longer apply once
    the column's dates have become durations.
    """
    # The owner confirms a date by mapping it to itself.
    words = {
        value: word
        for value, word in own.values.get(name, {}).items()
        if not (value == word and rules.ISO_DATE.fullmatch(value))
    }
    return replace(own, values={**own.values, name: words}) if name in own.values else own


def read_group(fitted: MatchedTable, table: Table, pairs: Mapping[str, str], own: OwnTable) -> None:
    """Read the ids of the job's group column. A table may lack it, because its rows may all be of
    different patients. If the job has no group, note a column that seems to be one."""
    name = next((name for name, column in fitted.columns.items() if column.kind == "group"), "")
    here = pairs.get(name, "")
    if here in table.columns:
        ids, has_id = groups.ids_in(table.columns[here])
        if empty := int((~has_id).sum()):
            fitted.note(name, f"{empty} rows have no id; each counts as its own group")
        fitted.group = (name, ids, has_id) if has_id.any() else None
        return
    if name in own.names:  # the owner has given a heading that the table lacks
        fitted.problems.append(absence_problem(name, own.names[name], table, pairs))
        return
    # Look for a column that may have ids: first by its heading, and then among the unused columns
    # by their values.
    predicted = {pairs.get(name) for name, column in fitted.columns.items() if column.predict}
    likely = groups.repeating(table, table.columns.keys() - predicted, by_name=True)[:1]
    if not likely:
        used = {pairs.get(n) for n, column in fitted.columns.items() if column.kind != "left out"}
        unused = [heading for heading in table.columns if heading not in used]
        likely = [ids.column for ids in unnamed_ids(table, unused)[:1]]
    if name:  # the job has a group column, but the table lacks it
        other = likely[0].name if likely else "…"
        finding = (
            f"{ABSENT}, so each row counts as its own group. If rows belong together, the held-out"
            " figures are too good"
        )
        remedy = OwnSetting(
            f"then write under [data.names]: {toml_value(name)} = {toml_value(other)}",
            page="then choose that column",
        )
        fitted.note(name, Message(finding, remedy))
    elif likely:
        finding = (
            f"{likely[0].name} has {likely[0]}. If it names patients (or customers, devices), the"
            " held-out figures are too good"
        )
        message = Message(
            f'{finding} until the job has it with kind = "group"',
            Remedy("", page="then tell the study's contact"),
            page=finding,
        )
        fitted.note("", message)


def _report(fitted: MatchedTable, name: str, finding: Message, are_many: bool) -> None:
    if are_many:
        fitted.problems.append(Problem(name, finding, reasons.KIND))
    elif finding:
        fitted.note(name, finding)
