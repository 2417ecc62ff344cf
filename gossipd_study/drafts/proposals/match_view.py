"""How an owner's data fit a job, for the page: `match` in the result of steps.status.

These are the findings of `gossipd data check`, by column and in the page's wording. `problems`
prevent training, and `notes` do not.
"""

from __future__ import annotations

import datetime
import math
import unicodedata
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy

from gossipd.inputs.columns import ORIGIN
from gossipd.inputs.proposal import Match, Proposal
from gossipd.inputs.units import unit_in
from gossipd.inputs.value_labels import with_label
from gossipd.messages import Message
from gossipd_study.drafts.check import refuses_biased_tables, report_on
from gossipd_study.drafts.codebook import listed_values
from gossipd_study.drafts.proposals import meaning_of
from gossipd_study.drafts.proposals.candidates import MAX_MATCHED_VALUES, shares_in
from gossipd_study.drafts.report import Report
from gossipd_study.drafts.shares import far_shares
from learner.data.account import Account
from learner.data.tables.converting import Note, Problem
from learner.data.tables.files.cells import number_text
from learner.data.tables.files.reading import Table
from learner.data.tables.matching import MatchedTable, fit
from learner.errors import LearnerError
from learner.job import reasons
from learner.job.analysis import Analysis, without_complete_rows
from learner.job.columns import Column, OwnTable, read
from learner.job.own_words import word_pairs
from learner.job.proposal import CLASS_FOLDERS
from learner.job.settings import Job

SHOWN_ROWS = 5
MAX_CELL_LENGTH = 200  # characters

View = dict[str, Any]  # goes to the page as JSON


def page_texts(messages: Iterable[Message]) -> list[str]:
    """Return each message with its remedies, in the page's wording."""
    return [str(message.for_page()) for message in messages]


def check_view(source: str, job: Job, own: OwnTable, summary: str) -> View:
    """Check data as a whole, without a view of their columns. `summary` is shown if they fit."""
    try:
        report = report_on(source, job, own)
    except LearnerError as error:
        report = Report(source, fits=False)
        report.add_findings([error.message])
    if report.fits:
        return _overview(summary, report.account, fits=True, notes=report.findings())
    return _overview(
        "These data do not fit the study yet.",
        report.account,
        fits=False,
        problems=report.findings(),
    )


def classes_view(classes: Sequence[str], counts: Mapping[str, int], own: OwnTable) -> View:
    """Show the classes of pictures beside the owner's folders, like the values of a column.

    `counts` has the number of pictures in each folder. Only equal names match by themselves."""
    renamed = own.classes_by_folder(classes)
    class_of = {unicodedata.normalize("NFC", name): name for name in classes} | renamed
    folder_of = {name: folder for folder, name in class_of.items() if folder in counts}
    problems = []
    if unmatched := [f"“{folder}”" for folder in counts if folder not in class_of]:
        problems.append(
            f"These folders have no class yet: {', '.join(unmatched)}. Choose each for its class."
            " If it has none, choose your pictures again without it."
        )
    notes = [
        f"The folder “{folder}” also counts as this class of the study."
        for folder in counts
        if folder in class_of and folder not in folder_of.values()
    ]
    summary = f"{sum(counts.values()):,} pictures can be used."
    if problems:
        summary = "Your folders have other names than the study's classes."
    column = {
        "name": CLASS_FOLDERS,
        "kind": "folders",
        "unit": "",
        "meaning": ", ".join(classes),
        "is_outcome": True,
        "heading": "",
        "unmeasured": False,
        "is_empty": False,
        "own_unit": "",
        "factor": None,
        "values": [
            {"value": name, "label": "", "yours": folder_of.get(name, "")} for name in classes
        ],
        "is_changed": bool(renamed),
        "guesses": [],
        "problems": problems,
        "notes": notes,
    }
    return _overview(summary, None, fits=not problems) | {"columns": [column]}


def matching_view(source: str, table: Table, job: Job, own: OwnTable, proposal: Proposal) -> View:
    """Show each column of the job beside the owner's. `own` has the proposal applied."""
    columns = read(job.data.columns)  # parses them into a `Column` for each name
    is_strict = refuses_biased_tables(job)
    fitted = fit(table.copy(), columns, own, is_strict=is_strict, can_ask=is_strict)
    fitted.notes += far_shares(fitted)  # values far more or less frequent than in the job
    fitted.notes += _regression_notes(fitted, job)
    matches = list(proposal.matches)
    for match in matches:
        if match.needs_answer:
            fitted.problems += [Problem(match.column, why, reasons.UNCLEAR) for why in match.doubts]
    # Also show the columns that the owner has declared as not measured at this site.
    matches += [
        Match(name, meaning_of(columns[name])) for name in own.unmeasured if name in columns
    ]
    matches.sort(key=lambda match: match.column)

    if fitted.problems:
        usable_rows = 0
        summary = "These data do not fit yet."
        if misfits := [problem.column for problem in fitted.problems if problem.column]:
            summary = f"These columns do not fit yet: {', '.join(dict.fromkeys(misfits))}."
    else:
        outcomes = [values for name, values in fitted.values.items() if columns[name].predict]
        usable_rows = len(table) - int(numpy.isnan(outcomes).any(axis=0).sum())
        summary = f"{usable_rows:,} of {len(table):,} rows can be used."

    # Pictures or texts that a base reads have checks of their own.
    if usable_rows and job.base is not None:
        view = check_view(source, job, own, summary)
    else:
        # A finding stands beside its column if that is shown, and else above all columns.
        shown = {match.column for match in matches}
        problems = [
            problem.with_column() for problem in fitted.problems if problem.column not in shown
        ]
        notes = [note.with_column() for note in fitted.notes if note.column not in shown]
        view = _overview(
            summary, fitted.account, fits=usable_rows > 0, problems=problems, notes=notes
        )
    view["headings"] = list(fitted.values)
    view["rows"] = [_converted_row(fitted, row) for row in range(min(SHOWN_ROWS, len(table)))]
    view["columns"] = [_column_view(match, fitted, table, own) for match in matches]
    return view


def _overview(
    summary: str,
    account: Account | None,
    *,
    fits: bool,
    problems: Sequence[Message] = (),
    notes: Sequence[Message] = (),
) -> View:
    return {
        "fits": fits,
        "summary": summary,
        "problems": page_texts(problems),
        # The field of the page's form in which a problem can be corrected.
        "field": next((problem.field for problem in problems if problem.field), ""),
        "notes": page_texts(notes),
        "account": page_texts(account.messages()) if account else [],
        "headings": [],
        "rows": [],
        "columns": [],
    }


def _regression_notes(fitted: MatchedTable, job: Job) -> list[Note]:
    """Note the rows that the study's regression leaves out, because they lack a value."""
    if job.statistics.regression == "none":
        return []
    gaps = {
        name: numpy.isnan(fitted.values[name])
        for name in Analysis.of(job).terms
        if name in fitted.values
    }
    consequence = without_complete_rows(is_secure=job.privacy.secure_aggregation)
    empty_columns = [name for name, is_gap in gaps.items() if is_gap.all()]
    if empty_columns:
        finding = f"without this column, {consequence}."
        if job.trains:
            finding += " The model still learns from your other columns."
        message = Message(finding, "Tell the study's contact before you go on")
        return [Note(name, message) for name in empty_columns]

    is_incomplete = numpy.any(list(gaps.values()), axis=0)
    if not is_incomplete.any():
        return []
    if is_incomplete.all():
        finding = f"every row lacks a value, so {consequence}"
    else:
        finding = f"rows that lack a value ({is_incomplete.sum():,}) are left out of the regression"
    return [Note(column="", message=Message(finding))]


def _column_view(match: Match, fitted: MatchedTable, table: Table, own: OwnTable) -> View:
    name = match.column
    # An owner's column of label lists, such as 'Edema|Mass', is not in `fitted.columns`: the job
    # has a yes/no column for each label instead. Show it as an outcome of the kind "text".
    column = fitted.columns.get(name, Column("text", predict=True))
    own_words = _words_as_read(match, fitted, table) | dict(word_pairs(own.values.get(name, {})))
    values = listed_values(column)
    if len(values) > MAX_MATCHED_VALUES:
        values = []
    problems = [problem.message for problem in fitted.problems if problem.column == name]
    notes = [note.message for note in fitted.notes if note.column == name]
    return {
        "name": name,
        "kind": column.kind,
        "unit": column.unit,
        "meaning": match.meaning,
        "is_outcome": column.predict,
        "heading": "" if match.needs_answer == "heading" else match.heading,  # no default
        "own_meaning": match.own_meaning,
        "unmeasured": name in own.unmeasured,
        "is_empty": fitted.missing.get(name) == len(table),
        "own_unit": unit_in(match.heading),
        "factor": own.factors.get(name),
        "values": [
            {
                "value": value,
                "label": column.labels.get(value, ""),
                "yours": str(own_words.get(value, "")),
            }
            for value in values
        ],
        "is_changed": name in own.names or name in own.values or name in own.factors,
        "guesses": [],
        "problems": page_texts(problems),
        "notes": page_texts(notes if match.needs_answer else [*match.doubts, *notes]),
    }


def _words_as_read(match: Match, fitted: MatchedTable, table: Table) -> dict[str, str]:
    """Return, for each of the job's values, the owner's most frequent text that is read as it."""
    cells = table.columns.get(match.heading)
    if cells is None or match.column not in fitted.values:
        return {}
    shares = shares_in(cells)
    own_words = {}
    for text in sorted(shares, key=lambda text: shares[text]):  # frequent texts replace rare ones
        first_row = int(cells.rows_with([text]).argmax())
        own_words[_converted_cell(fitted, match.column, first_row)] = text
    return own_words


def _converted_row(fitted: MatchedTable, row: int) -> list[str]:
    cells = []
    for name in fitted.values:
        text = with_label(_converted_cell(fitted, name, row), fitted.columns[name].labels)
        cells.append(text[:MAX_CELL_LENGTH])
    return cells


def _converted_cell(fitted: MatchedTable, name: str, row: int) -> str:
    """Write a cell in the job's values and units; '' if it is missing."""
    column = fitted.columns[name]
    number = float(fitted.values[name][row])
    if not math.isfinite(number):
        return ""
    if name in fitted.texts:
        (text,) = fitted.texts[name].only([row])
        return Path(text).name if column.kind == "picture" else text
    if column.kind == "yes/no":
        return "yes" if number > 0 else "no"
    if column.kind == "category":
        # The number is an index into the job's values.
        is_listed = 0 <= number < len(column.values)
        return column.values[int(number)] if is_listed else "(another value)"
    if column.kind == "date":
        return str(ORIGIN + datetime.timedelta(days=number))
    return number_text(number if number.is_integer() else float(f"{number:.5g}"))
