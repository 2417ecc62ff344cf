"""What the page shows of an owner's data: first rows, the matching with a job, and a draft.

These are the findings of `gossipd data check` and `gossipd init`, by column instead of as lines.
They quote cells, so they are for the owner alone.
"""

from __future__ import annotations

import datetime
import math
import re
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import numpy

from gossipd.inputs.columns import ORIGIN, matched, one_line
from gossipd.inputs.proposal import Match
from gossipd.inputs.units import unit_in
from gossipd.inputs.value_labels import with_label
from gossipd.messages import Message
from learner.data.account import HEADING, NOTHING
from learner.data.disk import folders
from learner.data.disk.brightness import CONFIRMED
from learner.data.tables.converting import Note
from learner.data.tables.files.cells import number_text
from learner.data.tables.files.reading import NO_NAME, Table
from learner.data.tables.matching import Fit, fit
from learner.data.tables.own_codes import as_meant
from learner.data.tables.source import opened
from learner.drafts.answers import text_of
from learner.drafts.check import check
from learner.drafts.codebook import listed_values
from learner.drafts.drafting import Draft
from learner.drafts.outcomes import WARNING
from learner.drafts.proposals import meaning_of, propose
from learner.drafts.proposals.candidates import MOST_VALUES, shares_in
from learner.drafts.proposals.doubts import doubts_about
from learner.drafts.shares import far_shares
from learner.errors import LearnerError
from learner.job.analysis import Analysis, without_complete_rows
from learner.job.choices import CODES
from learner.job.columns import ALL_COLUMNS, YES_OR_NO, Column, OwnTable, read
from learner.job.proposal import matching_of, merged
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job
from learner.questions import ShowData, ShowDraft, Shown

SHOWN_ROWS, LONGEST_CELL = 5, 200  # characters
# The lines of a check that describe the samples, and ask nothing of the owner.
ROUTINE = re.compile(r"each has |classes: |fits the job|.* features of each$")

View = dict[str, Any]


def of_data(question: ShowData) -> Shown:
    """Raises LearnerError if the data cannot be read."""
    kind, _, path = question.source.partition(":")
    job, own = None, OwnTable(**question.own)
    if question.job:
        job = job_from_json(question.job, source="the job", limit=MAX_WHOLE_JOB_BYTES)
    if kind == "folder":
        file, given = _folder(Path(path)), question.own
    else:
        table = opened(path, own, preparation=job.data.preparation) if job else opened(path, own)
        file, given = _table(table), question.own | _still_valid(own, table, job)
        own = OwnTable(**given)
        if job is not None and job.data.columns:
            match, matching = _matched(question.source, table, job, own)
            used = {one["name"]: one["heading"] for one in match["columns"] if one["heading"]}
            file["doubts"] = _doubts(table, used, read(job.data.columns), replace(own, **matching))
            return Shown(file, match, given, matching)
        if job is None:
            file["doubts"] = _doubts(table, {one_line(h): h for h in file["headings"]}, {}, own)
    summary = f"{file['count']:,} {'pictures' if kind == 'folder' else 'rows'} can be used."
    checked = _checked(question.source, job, own, summary) if job else None
    return Shown(file, checked, given, merged(given))


def _doubts(
    table: Table, headings: Mapping[str, str], columns: Mapping[str, Column], own: OwnTable
) -> list[View]:
    """About the columns with these `headings`, which are by their names in the job."""
    cells = as_meant(table.columns, own)
    return [
        {"id": f"{heading}={one.cell}", "name": name, "heading": heading, **asdict(one)}
        for name, heading in headings.items()
        if heading in cells and (name in columns or not columns)
        for one in doubts_about(
            heading, cells[heading], columns.get(name), own.values.get(name, {})
        )
    ]


def _folder(path: Path) -> View:
    found = folders.contents(path)
    classes: dict[str, int] = {}
    for _, name, files in found:
        classes[name] = classes.get(name, 0) + len(files)
    if not (count := sum(classes.values())):
        raise found.refusal(f"{path}: there is no folder with images of a class")
    return {"count": count, "classes": classes}


def _table(table: Table) -> View:
    columns = {h: cells for h, cells in table.columns.items() if table.unclear.get(h) != NO_NAME}
    first = numpy.arange(min(SHOWN_ROWS, len(table)))
    texts = ([text[:LONGEST_CELL] for text in cells.only(first)] for cells in columns.values())
    few = {heading: sorted(shares_in(cells)) for heading, cells in columns.items()}
    return {
        "count": len(table),
        "notes": [*table.notes],
        "headings": [*columns],
        "rows": [[*row] for row in zip(*texts, strict=True)],
        "values": {heading: values for heading, values in few.items() if values},
    }


def _still_valid(own: OwnTable, table: Table, job: Job | None) -> View:
    """The settings without those for columns that only an earlier table had, and without factors
    for columns whose headings name the job's unit."""

    def is_here(name: str) -> bool:
        if name in own.names:
            return own.names[name] in table.columns
        return name in (ALL_COLUMNS, CONFIRMED) or bool(matched([name], table.columns))

    valid = {
        part: {name: value for name, value in getattr(own, part).items() if is_here(name)}
        for part in ("names", "values", "factors", "missing", "date_numbers")
    }
    for name, column in read(job.data.columns).items() if job else ():
        heading = (
            own.names.get(name)
            if name in valid["names"]
            else matched([name], table.columns).get(name)
        )
        if heading and column.unit and unit_in(heading).lower() == column.unit.lower():
            valid["factors"].pop(name, None)
    return valid


def _checked(source: str, job: Job, own: OwnTable, summary: str) -> View:
    """The check of data as a whole, with this `summary` if they fit."""
    try:
        fits, (_, *lines) = check(source, job, own)
    except LearnerError as error:
        fits, lines = False, [str(error)]
    said, account = _apart(lines)
    return {
        "fits": fits,
        "summary": summary if fits else "These data do not fit the study yet.",
        "problems": [] if fits else said,
        "notes": [line for line in said if fits and not ROUTINE.match(line)],
        "account": account,
        **{key: [] for key in ("headings", "rows", "columns")},
    }


def _apart(lines: Sequence[str]) -> tuple[list[str], list[str]]:
    """The lines before the account of what is left out, and those in it."""
    lines = [line.strip() for line in lines]
    at = next((at for at, line in enumerate(lines) if line in (HEADING, NOTHING)), len(lines))
    return lines[:at], lines[at + 1 :]


def _matched(source: str, table: Table, job: Job, own: OwnTable) -> tuple[View, View]:
    """How a table fits with the proposed matching, and that matching."""
    columns = read(job.data.columns)
    proposal = propose(table, columns, own, table.codebook)
    given = {"names": own.names, "values": own.values, "factors": own.factors}
    matching: View = merged(matching_of(proposal), given)
    own = replace(own, **matching)
    # A copy, because `fit` takes the cells out of its table.
    found = fit(replace(table, columns=dict(table.columns)), columns, own, is_strict=True)
    found.notes += [
        Note("", Message(line)) for line in (*far_shares(found), *_on_regression(found, job))
    ]
    unmeasured = [Match(n, meaning_of(columns[n])) for n in own.unmeasured if n in columns]
    matches = sorted([*proposal.matches, *unmeasured], key=lambda one: one.column)
    names = {one.column for one in matches}
    of_columns = tuple(f"{name}: " for name in names)
    outcomes = [values for name, values in found.values.items() if columns[name].predict]
    usable = 0 if found.problems else int((~numpy.isnan(outcomes).any(0)).sum())
    wrong = ", ".join(dict.fromkeys(problem.column for problem in found.problems))
    view: View = {
        "fits": usable > 0,
        "summary": f"These columns do not fit yet: {wrong}."
        if wrong
        else f"{usable:,} of {len(table):,} rows can be used.",
        "problems": [str(problem) for problem in found.problems if problem.column not in names],
        "notes": [note for note in map(str, found.notes) if not note.startswith(of_columns)],
        "account": _apart(found.account.lines())[1],
    }
    if usable and job.base is not None:  # its pictures or texts have checks of their own
        view = _checked(source, job, own, view["summary"])
    rows = range(min(SHOWN_ROWS, len(table)))
    view["headings"] = [*found.values]
    view["rows"] = [[_shown(found, name, row) for name in found.values] for row in rows]
    view["columns"] = [_column(one, found, table, own) for one in matches]
    return view, matching


def _on_regression(found: Fit, job: Job) -> list[str]:
    """Notes on the rows that it leaves out, because they lack one of its columns."""
    terms = Analysis.of(job).terms if job.statistics.regression != "none" else []
    gaps = {name: numpy.isnan(found.values[name]) for name in terms if name in found.values}
    follows = without_complete_rows(is_secure=job.privacy.secure_aggregation)
    if empty := [name for name, rows in gaps.items() if rows.all()]:
        rest = "The model still learns from your other columns. " * job.trains
        ask = f"{rest}Tell the study's contact before you go on"
        return [f"{name}: without this column, {follows}. {ask}" for name in empty]
    lacking = numpy.any([*gaps.values()], axis=0)
    if lacking.all():
        return [f"every row lacks a value, so {follows}"]
    return [f"rows that lack a value ({lacking.sum():,}) are left out of the regression"] * bool(
        lacking.any()
    )


def _column(match: Match, found: Fit, table: Table, own: OwnTable) -> View:
    name, column = match.column, found.columns.get(match.column)  # None for a list of labels
    words = {**_own_words(match, found, table), **own.values.get(name, {})}
    notes = [
        note[len(name) + 2 :] for note in map(str, found.notes) if note.startswith(f"{name}: ")
    ]
    values, labels = (listed_values(column), column.labels) if column else ((), {})
    return {
        "name": name,
        "kind": column.kind if column else "text",
        "unit": column.unit if column else "",
        "meaning": match.meaning,
        "is_outcome": column is None or column.predict,
        "heading": match.heading,
        "own_meaning": match.own_meaning,
        "unmeasured": name in own.unmeasured,
        "is_empty": found.missing.get(name) == len(table),
        "own_unit": unit_in(match.heading),
        "factor": own.factors.get(name),
        "values": [
            {"value": value, "label": labels.get(value, ""), "yours": str(words.get(value, ""))}
            for value in values
            if len(values) <= MOST_VALUES
        ],
        "is_changed": name in own.names or name in own.values or name in own.factors,
        "guesses": [*match.guesses],
        "problems": [str(problem.message) for problem in found.problems if problem.column == name],
        "notes": [*match.doubts, *notes],
    }


def _own_words(match: Match, found: Fit, table: Table) -> Mapping[str, str]:
    """For each of the job's values, the most frequent text that is read as it."""
    cells = table.columns.get(match.heading)
    if cells is None or match.column not in found.values:
        return {}
    shares = shares_in(cells)
    return {
        _value(found, match.column, int(cells.rows_with([text]).argmax())): text
        for text in sorted(shares, key=shares.__getitem__)
    }


def _shown(found: Fit, name: str, row: int) -> str:
    return with_label(_value(found, name, row), found.columns[name].labels)[:LONGEST_CELL]


def _value(found: Fit, name: str, row: int) -> str:
    """A cell in the job's values and units; '' if it is missing."""
    column, value = found.columns[name], float(found.values[name][row])
    if not math.isfinite(value):
        return ""
    if name in found.texts:
        (text,) = found.texts[name].only([row])
        return Path(text).name if column.kind == "picture" else text
    if column.kind == "yes/no":
        return YES_OR_NO[value > 0]
    if column.kind == "category":
        return column.values[int(value)] if 0 <= value < len(column.values) else "(another value)"
    if column.kind == "date":
        return str(ORIGIN + datetime.timedelta(days=value))
    return number_text(value if value.is_integer() else float(f"{value:.5g}"))


def of_draft(question: ShowDraft) -> tuple[str, View]:
    """Raises LearnerError if the data cannot be used."""
    said: list[str] = []
    drafts: dict[str, Draft] = {}
    text = text_of(question.draft, said.append, drafts)
    notes, account = _apart(said)
    columns = [
        {
            "name": name,
            "heading": one.heading or name,
            "kind": CODES if one.column.exact else one.column.kind,
            "unit": one.column.unit,
            "description": one.column.description,
            "labels": one.column.labels,
            "values": [*listed_values(one.column)],
            "meaning": meaning_of(replace(one.column, description="")),
            "is_outcome": one.column.predict,
            "why": one.why.removeprefix(WARNING),
            "is_warning": one.why.startswith(WARNING),
        }
        for name, one in drafts.items()
    ]
    classes = tomllib.loads(text)["data"].get("classes", [])
    return text, {"columns": columns, "classes": classes, "notes": notes, "account": account}
