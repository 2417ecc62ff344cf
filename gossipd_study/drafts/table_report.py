"""What `gossipd data check` says about a table: alone (`describe`), or with a job (`compare`)."""

from __future__ import annotations

import datetime
from collections import Counter
from collections.abc import Mapping, Sequence

import numpy

from gossipd.inputs.columns import ORIGIN, SHEET_ERROR, days
from gossipd.inputs.value_labels import with_label
from gossipd.messages import Message
from gossipd_study.drafts import meanings
from gossipd_study.drafts.cell_doubts import table_questions, with_cell_doubts
from gossipd_study.drafts.codebook import codebook_of
from gossipd_study.drafts.column_draft import Draft
from gossipd_study.drafts.columns import account_of, apply_own_settings
from gossipd_study.drafts.drafting import draft
from gossipd_study.drafts.footers import footer_questions
from gossipd_study.drafts.measurements import read_numbers
from gossipd_study.drafts.personal_columns import leave_out_identifiers
from gossipd_study.drafts.report import Report
from gossipd_study.drafts.shares import far_shares
from gossipd_study.drafts.table_codes import Codes, shared_questions, single_and_shared, table_codes
from learner.data.account import Account
from learner.data.held_out import digests
from learner.data.messages import asks_for_setting, suffixed
from learner.data.tables.converting import Problem
from learner.data.tables.events import time_and_event
from learner.data.tables.files.cells import Numbers, number_text
from learner.data.tables.files.notation import named
from learner.data.tables.files.reading import Table, missing
from learner.data.tables.files.second_headers import SecondHeaderNote, second_headers_in
from learner.data.tables.forms import as_codes
from learner.data.tables.matching import MatchedTable, fit
from learner.data.tables.own_codes import as_meant, by_column, unknown_columns, with_job_names
from learner.data.tables.samples import Samples, samples
from learner.data.tables.suspicions import code_question
from learner.job.columns import Column, OwnTable
from learner.job.own_words import in_prose
from learner.job.reasons import NO_COLUMN

SHOWN_VALUES = 6
SHOWN_COLUMNS = 60  # more than anybody reads
MAX_HEADING_WIDTH = 30
SAMPLED_ODD_CELLS = 1000


def describe(table: Table, file_name: str, own: OwnTable | None = None) -> Report:
    """Report each column's heading, the kind that a draft would give it, and its values."""
    own = own or OwnTable()
    report = _report_on_rows(table, file_name)
    report.fits = not any(note.is_misread for note in second_headers_in(table.notes))
    # The settings of a daemon may be for another table.
    report.add_findings(
        suffixed(message, " here") for message in unknown_columns(table.columns, own)
    )
    table = apply_own_settings(table, own)
    drafts = draft(table, predict=(), least=1)  # only the owner reads this, so nothing is withheld
    leave_out_identifiers(drafts, table, codebook_of(table, own))
    account = account_of(table, drafts)
    drafts = with_cell_doubts(drafts, table, own, least=1)
    by_heading = {drafted.heading: drafted for drafted in drafts.values()}

    shown = list(table.named_columns())[:SHOWN_COLUMNS]
    width = min(MAX_HEADING_WIDTH, max(map(len, shown)))
    for heading in shown:
        drafted = by_heading[heading]
        label = " ".join(heading.split())
        facts = "; ".join(_column_facts(table, drafted))
        report.add_fact(f"{label:{width}}  {drafted.column.kind:8}  {facts}")
    if len(table.columns) > len(shown):
        report.add_fact(f"and {len(table.columns) - len(shown)} more columns")
    report.add_findings(table_questions(drafts, table, own))
    report.account = account
    return report


def _report_on_rows(table: Table, file_name: str) -> Report:
    """Begin a report with how the file was read, and with the rows that may be no records."""
    remarks = [note for note in table.notes if not isinstance(note, SecondHeaderNote)]
    report = Report("; ".join([f"{file_name}: {len(table)} rows", *remarks]))
    report.add_findings(note.message for note in second_headers_in(table.notes))
    report.add_findings(footer_questions(table))
    return report


def _column_facts(table: Table, drafted: Draft) -> list[str]:
    """Describe a column's values, the draft's comment, and its empty cells."""
    column = drafted.column
    cells = table.columns[drafted.heading]
    is_empty = missing(cells)
    if column.values:  # "none" may be a value of a category
        is_empty = is_empty & ~cells.rows_with(column.values)
    if is_empty.all():
        return ["empty"]

    facts = []
    if column.kind in ("number", "date"):
        # A date such as 20240321 is stored as a number, which is no count of days.
        values = cells.converted(days) if column.kind == "date" else read_numbers(cells, column)
        facts.append(_range_text(values[numpy.isfinite(values)], column))
        is_odd = numpy.isnan(values) & ~is_empty
        if is_odd.any():
            odd_cells = cells.only(numpy.flatnonzero(is_odd)[:SAMPLED_ODD_CELLS])
            examples = named(list(dict.fromkeys(odd_cells)), 3)
            facts.append(f"{int(is_odd.sum())} other cells: {examples} ({table.places(is_odd)})")
    elif column.kind in ("category", "yes/no"):
        spelled = as_codes(cells) if column.exact else cells
        counts = Counter(meanings.without_missing(spelled.counts))
        facts.append(
            named([f"{text} ({count})" for text, count in counts.most_common()], SHOWN_VALUES)
        )
    if drafted.why:
        facts.append(str(drafted.why))
    if errors := [text for text in cells.texts if SHEET_ERROR.fullmatch(text)]:
        facts.append(
            f"spreadsheet errors: {named(errors)} ({table.places(cells.rows_with(errors))})"
        )
    elif is_empty.any():
        facts.append(f"{int(is_empty.sum())} missing ({table.places(is_empty)})")
    return facts


def _range_text(values: Numbers, column: Column) -> str:
    """Return a text such as '29 … 77; typical 54 ± 9'."""
    ends = [float(values.min()), float(values.max())]
    if column.kind == "date":
        return " … ".join(str(ORIGIN + datetime.timedelta(days=end)) for end in ends)
    span = " … ".join(number_text(float(f"{end:.6g}")) for end in ends)
    if column.log_around:
        return f"{span}; median about {number_text(column.log_around)}"
    return f"{span}; typical {number_text(column.typical)} ± {number_text(column.spread)}"


def compare(
    table: Table,
    file_name: str,
    columns: Mapping[str, Column],
    own: OwnTable,
    *,
    is_strict: bool = True,
    other_losses: Account | None = None,
) -> Report:
    """Report why a table does not fit the job's columns, or else what the model will see.

    Without `is_strict`, findings that jobs of earlier releases tolerate are only notes (see `fit`).
    `other_losses` counts data that were dropped elsewhere, such as the ends of long texts. They are
    added to `report.account`."""
    report = _report_on_rows(table, file_name)
    own_with_matching = with_job_names(own.for_table(table.columns), columns, table.columns)
    codes = _codes_by_name(table, columns, own_with_matching)
    fitted = fit(table, columns, own_with_matching, is_strict=is_strict, can_ask=is_strict)
    _ask_about_codes(fitted, codes)
    fitted.notes += far_shares(fitted)
    if fitted.problems:
        report.fits = False
        said = report.findings()  # a second header is among them
        unsaid = [problem for problem in fitted.problems if problem.message not in said]
        _add_problems(report, unsaid, own)
    else:
        try:
            usable = samples(fitted)
        except ValueError as error:  # no row is usable
            report.fits = False
            report.add_findings([Message.of(error)])
            return report
        _add_samples(report, usable, columns)

    for name, own_words in sorted(own_with_matching.values.items()):
        if name in columns:
            pairs = ", ".join(in_prose(own_words))
            report.add_fact(f"{name}: {pairs or 'your values are taken as they are'}")
    report.add_findings(note.with_column() for note in fitted.notes)
    report.account = fitted.account
    if other_losses is not None:
        report.account.losses += other_losses.losses
    return report


def _codes_by_name(table: Table, columns: Mapping[str, Column], own: OwnTable) -> Codes:
    """Return the table's codes by the job's names. A computed time has its own question."""
    read_as_written = {
        name: name
        for name, column in columns.items()
        if not (column.since or column.censored_at or name in own.unmeasured)
    }
    names = by_column(read_as_written, table.columns, own)
    by_heading = {heading: columns[name] for heading, name in names.items()}
    codes = table_codes(as_meant(table.columns, own), by_heading, own)
    return {names[heading]: rows_by_code for heading, rows_by_code in codes.items()}


def _ask_about_codes(fitted: MatchedTable, codes: Codes) -> None:
    """Replace the notes on single columns' codes by the questions about the whole table."""
    single, shared = single_and_shared(codes)
    fitted.notes = [
        note for note in fitted.notes if not (note.asks_about_codes and note.column in codes)
    ]
    refused = {problem.column for problem in fitted.problems}  # a problem has its own question
    for name, rows_by_code in single.items():
        if name not in refused:
            fitted.note(name, code_question(name, rows_by_code, are_numbers=True))
    for question in shared_questions(shared):
        fitted.note("", question)


def _add_problems(report: Report, problems: Sequence[Problem], own: OwnTable) -> None:
    """Add the problems, and where the owner can follow their remedies."""
    report.add_findings(problem.with_column() for problem in problems)
    if any(asks_for_setting(problem.message) for problem in problems):
        where = f"these settings are in {own.file}"
        if own.matching:
            where += "; what data.matchings has for a column goes first"
        report.add_fact(where)
    if any(problem.code == NO_COLUMN for problem in problems):
        report.add_fact("to name your column for one of the job's: data check --match COLUMN=YOURS")


def _add_samples(report: Report, usable: Samples, columns: Mapping[str, Column]) -> None:
    """Add the numbers of records and of their groups, and of events or of each class's rows."""
    report.add_fact(f"fits the job: {len(usable.x)} samples with {usable.x.shape[1]} inputs")
    records = usable.records
    if records.groups is not None:
        count = len(digests.different(records.groups))
        report.add_fact(f"{records.grouped_by}: {count} groups, each on one side of the split")
    if survival := time_and_event(columns):
        time, status = survival
        times, has_event = usable.y.T
        report.add_fact(
            f"{status}: {int(has_event.sum())} events ({named(columns[status].events)}); {time}:"
            f" {times.min():g} … {times.max():g}"
        )
    elif usable.y.ndim == 1:  # class numbers
        name = next(name for name, column in columns.items() if column.predict)
        outcome = columns[name]
        counts = numpy.bincount(usable.y, minlength=len(outcome.classes)).tolist()
        classes = [
            f"{with_label(value, outcome.labels)} ({count})"
            for value, count in zip(outcome.classes, counts, strict=True)
        ]
        report.add_fact(f"{name}: {', '.join(classes)}")
