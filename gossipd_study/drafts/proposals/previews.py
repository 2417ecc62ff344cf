"""What the page shows of an owner's data: the first rows, open questions, and a drafted job.

The views become `file` and `draft` in the result of steps.status; `match_view` makes its `match`.
They quote cells, so they are for the owner alone.

The matching is among the owner's settings. `merged` extracts it from each of its arguments; for
each column, the last argument wins.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import asdict, replace
from pathlib import Path

import numpy

from gossipd.inputs.columns import matched, one_line
from gossipd.inputs.preparation import NEWEST
from gossipd.inputs.proposal import Match, Proposal
from gossipd.inputs.units import unit_in
from gossipd.messages import Message
from gossipd.quantities import counted
from gossipd_study.choices import CODES
from gossipd_study.drafts.answers import draft_for, parse_job
from gossipd_study.drafts.codebook import listed_values
from gossipd_study.drafts.column_draft import Draft
from gossipd_study.drafts.proposals import meaning_of, propose
from gossipd_study.drafts.proposals.candidates import shares_in
from gossipd_study.drafts.proposals.doubts import doubts_about
from gossipd_study.drafts.proposals.match_view import (
    MAX_CELL_LENGTH,
    SHOWN_ROWS,
    View,
    check_view,
    classes_view,
    matching_view,
    page_texts,
)
from gossipd_study.drafts.table_codes import table_codes
from gossipd_study.questions import ShowData, ShowDraft, Shown
from learner.data.disk import folders
from learner.data.tables.files.notation import named
from learner.data.tables.files.reading import Table
from learner.data.tables.own_codes import as_meant
from learner.data.tables.qualifier_doubts import QualifierDoubt, qualifier_doubts
from learner.data.tables.qualifiers import NO_UNIT
from learner.data.tables.source import opened
from learner.data.tables.stored_matching import outdated
from learner.job.columns import ALL_COLUMNS, Column, OwnTable, read
from learner.job.own_words import BOXES_UNKNOWN
from learner.job.proposal import (
    BRIGHTNESS,
    confirmed,
    matching_of,
    merged,
    without,
)
from learner.job.settings import Job


def show_data(question: ShowData) -> Shown:
    """Describe the chosen data, and how they fit the job if there is one. Raises LearnerError."""
    kind, _, path = question.source.partition(":")
    job = parse_job(question.job) if question.job else None
    if kind != "folder":
        return show_table(question, path, job)
    file = folder_view(Path(path))
    match = None
    if job is not None:
        match = _folder_match(question.source, file, job, OwnTable(**question.own))
    own_settings = dict(question.own)
    own_settings |= merged(own_settings, own_settings.pop("matching", {}))
    return Shown(file, match, own_settings, matching=merged(own_settings))


def _folder_match(source: str, file: View, job: Job, own: OwnTable) -> View:
    """Match the folders to the job's classes, and then check the pictures."""
    columns = []
    if job.data.classes:
        by_classes = classes_view(job.data.classes, file["classes"], own)
        if not by_classes["fits"]:
            return by_classes
        columns = by_classes["columns"]
    summary = f"{file['count']:,} pictures can be used."
    return check_view(source, job, own, summary) | {"columns": columns}


def show_table(question: ShowData, path: str, job: Job | None) -> Shown:
    """Describe a table. If the job names columns, also propose a matching and show its fit."""
    previous_own = OwnTable(**question.own)
    table = opened(path, previous_own, preparation=job.data.preparation if job else NEWEST)
    columns = read(job.data.columns) if job else {}
    valid_settings = question.own | _settings_still_valid(previous_own, table, columns)
    stored = valid_settings.pop("matching", {})
    if previous_own.has_matching_for(table.columns):
        valid_settings = stored.get("notation", {}) | valid_settings
    own = OwnTable(**valid_settings)
    file = _table_view(table)

    if job is None:
        headings = {one_line(heading): heading for heading in table.named_columns()}
        file["doubts"] = _doubt_views(table, headings, columns, own)
        as_named = Proposal(tuple(Match(name, "", heading) for name, heading in headings.items()))
        return Shown(file, None, valid_settings, confirmed(merged(valid_settings), as_named))
    if not columns:  # a job for a table of plain numbers
        match = check_view(question.source, job, own, f"{len(table):,} rows can be used.")
        return Shown(file, match, valid_settings, matching=merged(valid_settings))

    proposal = propose(table, columns, own, table.codebook)
    # The owner's settings override the proposal.
    corrections = {"names": own.names, "values": own.values, "factors": own.factors}
    matching: View = merged(matching_of(proposal), corrections)
    own = replace(own, **matching)
    match = matching_view(question.source, table, job, own, proposal)
    headings = {
        column["name"]: column["heading"]
        for column in match["columns"]
        if column["name"] in columns
    }
    file["doubts"] = _doubt_views(table, headings, columns, own)
    return Shown(file, match, valid_settings, confirmed(matching, proposal))


def folder_view(path: Path) -> View:
    """Count the pictures of each class. Raises LearnerError if there are none."""
    contents = folders.contents(path)
    classes = Counter[str]()
    for _, name, files in contents:
        classes[name] += len(files)
    if not classes.total():
        raise contents.refusal(f"{path}: there is no folder with images of a class")
    return {"count": classes.total(), "classes": dict(classes)}


def _table_view(table: Table) -> View:
    """Return the headings, the first rows, and the values of the columns that have few."""
    columns = table.named_columns()
    first_rows = numpy.arange(min(SHOWN_ROWS, len(table)))
    first_cells = []
    values = {}
    for heading, cells in columns.items():
        first_cells.append([text[:MAX_CELL_LENGTH] for text in cells.only(first_rows)])
        if shares := shares_in(cells):
            values[heading] = sorted(shares)
    return {
        "count": len(table),
        "notes": [str(note) for note in table.notes],
        "headings": list(columns),
        "rows": [list(row) for row in zip(*first_cells, strict=True)],
        "values": values,
    }


def _doubt_views(
    table: Table, headings: Mapping[str, str], columns: Mapping[str, Column], own: OwnTable
) -> list[View]:
    """Return the questions about doubtful cells.

    `headings` maps the job's name of each column to check to its heading in the table."""
    cells = as_meant(table.columns, own)
    without_job = Column(spread=0.0)
    by_heading = {heading: columns.get(name, without_job) for name, heading in headings.items()}
    codes = table_codes(cells, by_heading, own)
    views = []
    for name, heading in headings.items():
        if heading not in cells:
            continue
        own_words = own.values.get(name, {})
        for doubt in doubts_about(
            heading, cells[heading], columns.get(name), own_words, codes.get(heading, ())
        ):
            views.append(
                {"id": f"{heading}={doubt.cell}", "name": name, "heading": heading, **asdict(doubt)}
            )
    names = {heading: name for name, heading in headings.items()}
    for qualifier in qualifier_doubts(cells, by_heading, own):
        views.append(
            _qualifier_view(qualifier, names.get(qualifier.heading, one_line(qualifier.heading)))
        )
    return views


def _qualifier_view(doubt: QualifierDoubt, name: str) -> View:
    columns = named(doubt.qualified)
    rows = counted(doubt.rows, "row")
    kinds = ["number"] if doubt.unit else ["yes/no", "category", "number"]
    if not doubt.qualified:
        question = f"Is the unit “{doubt.cell}” ({rows}) the same as “{doubt.unit}”?"
        kinds = ["yes/no", "category", "left out"]  # of the units themselves; offers no factor
    elif doubt.cell == NO_UNIT:
        question = f"{columns} has no unit in {rows}. Is their unit “{doubt.unit}” too?"
    elif doubt.unit:
        question = (
            f"{columns} has the unit “{doubt.cell}” in {rows}. Is that the same as “{doubt.unit}”?"
        )
    else:
        question = (
            f"In {rows}, the form is incomplete, with no tick. Are its boxes ({columns}) unknown?"
        )
    if doubt.obstacle:
        question += f" If not: {doubt.obstacle}."
    return {
        "id": f"{doubt.heading}={doubt.cell}",
        "name": name,
        "heading": doubt.heading,
        "question": question,
        "cell": doubt.cell,
        "value": doubt.unit or BOXES_UNKNOWN,
        "kinds": kinds,
        "topic": "unit" if doubt.unit else "form",
        "affects": list(doubt.qualified or [doubt.heading]),
    }


def _settings_still_valid(own: OwnTable, table: Table, columns: Mapping[str, Column]) -> View:
    """Drop the owner's settings that were made for an earlier file, and do not suit this one."""

    differences = outdated(table, own, table.codebook)
    still_valid = without(own.matching, differences, ("values", "factors"))
    own = replace(own, matching=still_valid).for_table(table.columns)

    def applies(name: str) -> bool:
        if name in own.names:
            return own.names[name] in table.columns
        # These two keys name no column, so they stay valid for any file.
        is_general = name in (ALL_COLUMNS, BRIGHTNESS)
        return is_general or bool(matched([name], table.columns))

    valid = {}
    for setting in ("names", "values", "factors", "missing", "date_numbers"):
        valid[setting] = {
            name: value for name, value in getattr(own, setting).items() if applies(name)
        }
    # A column whose heading names the job's unit needs no factor any more.
    for name, column in columns.items():
        if name in valid["factors"] and column.unit:
            heading = valid["names"].get(name) or matched([name], table.columns).get(name, "")
            if unit_in(heading).lower() == column.unit.lower():
                del valid["factors"][name]
    return valid


def show_draft(question: ShowDraft) -> tuple[str, View]:
    """Draft a job, and return its text and its view. Raises LearnerError."""
    notes: list[Message] = []
    job = draft_for(question.draft, notify=notes.append)
    view = {
        "columns": [_drafted_column_view(name, drafted) for name, drafted in job.columns.items()],
        "classes": list(job.classes),
        "notes": page_texts(notes),
        "questions": page_texts(job.questions),
        "account": page_texts(job.account.messages()),
    }
    return job.text, view


def _drafted_column_view(name: str, drafted: Draft) -> View:
    column = drafted.column
    return {
        "name": name,
        "heading": drafted.heading or name,
        "kind": CODES if column.exact else column.kind,
        "unit": column.unit,
        "description": column.description,
        "labels": column.labels,
        "values": list(listed_values(column)),
        "meaning": meaning_of(replace(column, description="")),
        "is_outcome": column.predict,
        "why": str(drafted.remarks.for_page()),
        "is_warning": drafted.is_warning,
        "question": asdict(drafted.question) if drafted.question else None,
    }
