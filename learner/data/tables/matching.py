"""Compares an owner's table with the job's columns, and converts the columns that match.

An owner sets a column's heading in `own.names`, and lists in `own.unmeasured` the job's columns
that were never measured.

Rules kept here:
- columns and values match by name, whatever their order and case; an owner's own words for them
  stay with the owner;
- a column that is missing, or has another unit or other classes, is a problem. An empty input
  column, or a few cells that cannot be read, are missing values, and get a note (`converting`);
- rows that are known to be misread are a problem from the preparation CHECKED on. Earlier versions
  note them, so that a stored run goes on. `learner.session.held_out` lets no new run begin on them;
- every row, cell and column is used, or is in the account (`losses`);
- other owners learn which column does not fit, and nothing from its cells.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import numpy

from gossipd.inputs import columns as rules
from gossipd.inputs.preparation import CHECKED
from gossipd.inputs.units import unit_in
from gossipd.messages import Message, Remedy
from learner.data.account import Lost
from learner.data.messages import OwnSetting, suffixed
from learner.data.tables import events, label_lists, losses
from learner.data.tables.absent_columns import (
    ABSENT,
    UNMEASURED,
    WITHOUT,
    absence_problem,
    check_absent_event,
    treat_as_missing,
)
from learner.data.tables.checkboxes import fill_checkboxes
from learner.data.tables.converting import Problem
from learner.data.tables.files.cells import Mask
from learner.data.tables.files.notation import named
from learner.data.tables.files.reading import NO_NAME, Table
from learner.data.tables.files.second_headers import second_headers_in
from learner.data.tables.matched_columns import read_column, read_group, read_time
from learner.data.tables.own_codes import (
    as_meant,
    unknown_columns,
    with_job_names,
    without_qualifier_answers,
)
from learner.data.tables.qualifier_doubts import qualifier_doubts
from learner.data.tables.stored_matching import outdated
from learner.data.tables.table_fit import MatchedTable
from learner.job import reasons
from learner.job.columns import Column, OwnTable
from learner.job.proposal import without
from learner.schema import toml_value

__all__ = ["MatchedTable", "fit"]

MATCH_AGAIN = Remedy(
    "match this table anew: gossipd data check FILE --job JOB --accept",
    page="choose this file as your data, and match it anew",
)
# Similar headings are suggested only for this many problems, because a wrong table may lack every
# column.
MAX_HINTS = 10


def fit(
    table: Table,
    columns: Mapping[str, Column],
    own: OwnTable | None = None,
    *,
    is_split: bool = True,
    is_strict: bool = False,
    can_ask: bool = False,
) -> MatchedTable:
    """Match the table with the job's columns. To save memory, this removes the table's cells.

    - `is_split`: the rows are for training, and will be split into training and held-out records.
      Only then are groups read, and stops reported;
    - `is_strict`: a stop is a problem. Otherwise it is a note, because jobs of earlier releases
      train in spite of it;
    - `can_ask`: the caller can ask the owner, so a question is a problem in every version of the
      preparation.
    """
    own = own or OwnTable()
    fitted = MatchedTable(columns)
    # Step 1: find each of the job's columns in the table. A column with lists of labels is first
    # split into one yes/no column for each label.
    own = with_job_names(_with_stored_matching(fitted, table, own), columns, table.columns)
    fitted.problems += label_lists.split_for_job(table, columns, own, fitted.account)
    # `headings` stays complete, while `table.columns` loses each column that has been read.
    headings = dict.fromkeys(n for n in table.columns if table.unclear.get(n) != NO_NAME)
    # The columns that the model reads or predicts: not the group, and not those that are left out.
    wanted = {name: column for name, column in columns.items() if column.kind not in rules.UNSEEN}
    pairs = rules.matched([name for name in columns if name not in own.names], table.columns)
    pairs |= {name: own.names[name] for name in columns if name in own.names}
    if is_split:
        read_group(fitted, table, pairs, own)
    _note_unused_settings(fitted, table, wanted, own)
    # Step 2: apply the owner's settings to the cells, and ask about *qualifiers*: columns that
    # change what others mean, such as a column of units.
    for name, message in fill_checkboxes(table, columns, pairs).items():
        fitted.note(name, message)
    table.columns = as_meant(table.columns, own)
    by_heading = {heading: columns[name] for name, heading in pairs.items()}
    fitted.qualifier_doubts = qualifier_doubts(table.columns, by_heading, own)
    own = without_qualifier_answers(own, list(table.columns))
    losses.count_reading(fitted.account, table)
    # A time to an event is computed from up to three columns (`read_time`). Keep their cells,
    # because step 3 may remove them from the table. `time` is '' in a job without such a time.
    time = (events.time_and_event(columns) or ("",))[0]
    sources = (time, columns[time].censored_at, columns[time].since) if time else ()
    time_cells = {
        name: table.columns[pairs[name]] for name in sources if pairs.get(name) in headings
    }
    rows_without_time: dict[Message, Mask] = {}  # by reason
    # Step 3: read each column that the model uses, or report why it cannot be read. The time comes
    # last, because the event decides from which column each row's time is taken.
    for name, column in sorted(wanted.items(), key=lambda item: item[0] == time):
        here = pairs.get(name, "")
        if name in own.unmeasured and not column.predict:
            treat_as_missing(fitted, table, name, UNMEASURED)
        elif here not in headings:
            _handle_absent_column(fitted, table, name, pairs, own, is_split=is_split)
        elif here not in table.columns:
            # Another of the job's columns has taken these cells already.
            fitted.problems.append(
                Problem(name, Message(f"{here!r} is used twice"), reasons.UNCLEAR)
            )
        elif here in table.unclear:
            fitted.problems.append(Problem(name, table.unclear[here], reasons.UNCLEAR))
        elif name == time:
            rows_without_time = read_time(fitted, table, time_cells, pairs, own)
        else:
            read_column(fitted, table, name, column, here, own)
    # Step 4: check the table as a whole, and complete the account.
    inputs = [name for name, column in wanted.items() if not column.predict]
    if is_split and inputs and all(fitted.missing.get(name) == len(table) for name in inputs):
        text = Message("has no values here, nor has any other input")
        fitted.problems.append(Problem(inputs[0], text, reasons.EMPTY))
    used = set(pairs.values())
    fitted.unused = [heading for heading in headings if heading not in used]
    # The time's columns are used even if the job marks them as left out, so do not list them.
    present = [name for name in columns if pairs.get(name) in headings and name not in time_cells]
    _complete_account(fitted, present, rows_without_time)
    must_answer = can_ask or (is_split and table.preparation >= CHECKED)
    _report_questions(fitted, table, must_answer=must_answer, is_split=is_split)
    if is_split:
        _report_stops(fitted, len(table), is_strict=is_strict)
    return fitted


def _report_questions(
    fitted: MatchedTable, table: Table, *, must_answer: bool, is_split: bool
) -> None:
    """Add the questions on the whole table to those on its columns, and report all of them."""
    if is_split and not must_answer:
        for question in fitted.questions:
            fitted.note(question.column, question.message)
    for doubt in fitted.qualifier_doubts:
        if doubt.is_misread:
            fitted.questions.append(Problem("", doubt.question(), reasons.UNCLEAR))
        if not (doubt.is_misread and must_answer):
            fitted.note("", doubt.question())
    # The table's own notes have these already.
    second_headers = [
        Problem("", note.message, reasons.UNCLEAR)
        for note in second_headers_in(table.notes)
        if note.is_misread
    ]
    if must_answer:
        # A second header may be the cause of the other problems, so it comes first.
        fitted.problems = [*second_headers, *fitted.problems, *fitted.questions]
    fitted.questions[:0] = second_headers


def _note_unused_settings(
    fitted: MatchedTable, table: Table, wanted: Mapping[str, Column], own: OwnTable
) -> None:
    """Note the owner's settings that name the wrong columns, and so have no effect."""
    for message in unknown_columns(table.columns, own):
        fitted.note("", suffixed(message, " here"))
    # The owner may declare a column as never measured if it is an input, or an event column that a
    # table may lack (`uncensored`).
    optional = {n for n, column in wanted.items() if column.uncensored or not column.predict}
    if unknown := [n for n in own.unmeasured if n not in optional]:
        message = Message(
            f"data.unmeasured has {named(unknown)}, which the job has not as input",
            page=f"{named(unknown)} is marked as not measured, but is no input of the study",
        )
        fitted.note("", message)


def _handle_absent_column(
    fitted: MatchedTable,
    table: Table,
    name: str,
    pairs: Mapping[str, str],
    own: OwnTable,
    *,
    is_split: bool,
) -> None:
    """Fill in the values of a column that the table lacks, if the job allows that. Otherwise report
    a problem.
    """
    column = fitted.columns[name]
    # If the owner has set a heading for the column, its absence is always a mistake.
    has_own_heading = name in own.names
    if not column.spread and not has_own_heading:
        # With a spread of 0, the model does not see the values, so the column may be absent.
        treat_as_missing(fitted, table, name, ABSENT)
    elif column.uncensored and not has_own_heading:
        # In a table without this event column, every row has the event.
        fitted.values[name] = numpy.full(len(table), column.classes.index(column.events[0]), float)
        if is_split and name not in own.unmeasured:
            check_absent_event(fitted, table, name, pairs)
    elif len(fitted.problems) >= MAX_HINTS:
        fitted.problems.append(Problem(name, ABSENT, reasons.NO_COLUMN))
    else:
        problem = absence_problem(name, own.names.get(name, ""), table, pairs)
        if is_split and not column.predict:
            setting = f"unmeasured = {toml_value([*own.unmeasured, name])}"
            remedy = OwnSetting(
                f"if you never measured it, write under [data]: {setting}",
                page="if you never measured it, mark it as not measured",
            )
            problem = replace(problem, message=problem.message.with_remedies(remedy))
        fitted.problems.append(problem)


def _with_stored_matching(fitted: MatchedTable, table: Table, own: OwnTable) -> OwnTable:
    """Apply the owner's stored matching, as far as it still holds for this table."""
    if not own.has_matching_for(table.columns):
        headings = list(own.matching["names"].values())
        fitted.note("", f"your matching is not used: there is no {named(headings)}")
    # If a column has changed since the matching was stored, its words and its factor for converting
    # the unit are dropped. That is a problem, unless its heading now names the job's unit.
    differences = outdated(table, own, table.codebook)
    for name, difference in differences.items():
        column = fitted.columns.get(name)
        if column is None or column.kind == "left out":
            continue
        heading = rules.matched([name], table.columns).get(name, "")
        if column.unit and unit_in(heading).casefold() == column.unit.casefold():
            fitted.note(name, f"{difference}, so it is not used")
        else:
            fitted.problems.append(Problem(name, Message(difference, MATCH_AGAIN), reasons.UNCLEAR))
    matching = without(own.matching, differences, ("values", "factors"))
    return replace(own, matching=matching).for_table(table.columns)


def _report_stops(fitted: MatchedTable, rows: int, *, is_strict: bool) -> None:
    """Also report the inputs that have values only in dropped rows (`fitted.emptied`)."""
    stops = [(stop.column, stop.for_other_owner) for stop in fitted.stops]
    # Such an input is a stop only if no other input has values.
    has_input = any(
        not fitted.columns[name].predict
        and name not in fitted.emptied
        and fitted.missing.get(name) != rows
        for name in fitted.values
    )
    for name in fitted.emptied:
        if has_input:
            fitted.note(name, losses.ONLY_IN_DROPPED_ROWS.with_remedies(f"else {WITHOUT}"))
        else:
            stops.append((name, losses.ONLY_IN_DROPPED_ROWS))
    for name, message in stops:
        if is_strict:
            fitted.problems.append(Problem(name, message, reasons.UNCLEAR))
        else:
            fitted.note(name, message)


def _complete_account(
    fitted: MatchedTable, present: list[str], without_time: Mapping[Message, Mask]
) -> None:
    """Add whole columns and rows to the account. `present` names the job's columns that the table
    has. `without_time` has the rows without a time to an event, by reason.
    """
    for name in present:
        if fitted.columns[name].kind == "left out":
            fitted.account.add(
                Lost.COLUMNS,
                Message("left out in the job", page="left out in the study"),
                name=name,
            )
    for name in fitted.unused:
        fitted.account.add(
            Lost.COLUMNS, Message("not in the job", page="not in the study"), name=name
        )
    fitted.stops += losses.count_rows(fitted.account, fitted.columns, fitted.values, without_time)
    if not fitted.stops:
        fitted.emptied = losses.emptied_inputs(fitted.columns, fitted.values)
