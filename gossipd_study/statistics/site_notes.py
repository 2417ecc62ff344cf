"""What each site tells the others of how its table was read: its recodings, and its open doubts.

A doubt stays open if the owner goes on in spite of a warning of `gossipd data check`. The person
who reads the answer sees no site's check, so the answer has them.

Rules kept here:
- a note has no count, and quotes a cell only if its patients meet the threshold for small cells;
- a column's recoded values are quoted all or none, so that a gap does not name the rare one;
- no doubt is about the frequency of the outcome.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import msgspec
import numpy as np

from gossipd.inputs import columns as rules
from gossipd.printable import printable
from gossipd_study.drafts.second_spellings import second_spellings
from gossipd_study.drafts.shares import far_shares
from gossipd_study.drafts.table_codes import table_codes
from gossipd_study.statistics.computation import Computation, Group, gather_texts
from gossipd_study.statistics.site_table import SiteTable
from learner.data.tables import groups, suspicions
from learner.data.tables.files.cells import Cells, Mask
from learner.data.tables.files.notation import named
from learner.data.tables.files.reading import missing
from learner.data.tables.own_codes import (
    by_column,
    in_jobs_words,
    qualifier_answers,
    rows_with_codes,
    with_job_names,
)
from learner.data.tables.qualifiers import Headings, checkboxes_of, measurements_of
from learner.data.tables.stored_matching import outdated
from learner.data.tables.unnamed_ids import unnamed_ids
from learner.job.columns import ALL_COLUMNS, OwnTable
from learner.job.own_words import BOXES_UNKNOWN, word_pairs
from learner.job.proposal import unconfirmed, without

# Overflow rule: further notes of a kind are counted, and longer texts are cut.
MAX_NOTES = 100
MAX_TEXT = 300  # characters
BOUNDS = ("<", ">", "≤", "≥")

REPEATED = "patients have several rows, which count as independent, so intervals are too narrow"
NO_IDS = "the ids are missing, so each row counts as a patient"
UNCONFIRMED = "the matching may be a guess of gossipd 0.3.0, which its owner has not confirmed"
UNREADABLE = "cells that cannot be read count as missing"
FAR_SHARES = "the values' shares are far from the founder's, so the patients or the codes differ"
FAR_NUMBERS = "the numbers are far from the founder's; the site has confirmed their unit"
TWO_SPELLINGS = "what may be two spellings of one value counts as two values"
DATE_CODES = "possible codes for missing dates count as dates"
OTHER_UNITS = "numbers in another unit are not converted"
UNFILLED = "the boxes of forms that may not have been filled in count as no"
NOT_MEASURED = "there are no values"


class SiteNote(msgspec.Struct, frozen=True):
    """A recoding or a doubt about a `column`, which has the job's name if the job has it."""

    column: str
    text: str
    is_doubt: bool = True


def notes_on(table: SiteTable, least_records: int) -> list[SiteNote]:
    """List this site's doubts and recodings."""
    reader = _Reader(table, least_records)
    doubts = list(reader.doubts_on_table())
    recodings = []
    for name in table.headings:
        doubts += [SiteNote(name, text) for text in reader.doubts_on(name)]
        if text := "; ".join(reader.recodings_of(name)):
            recodings.append(SiteNote(name, text, is_doubt=False))
    for notes in (doubts, recodings):
        if len(notes) > MAX_NOTES:
            more = f"{len(notes) - MAX_NOTES} more notes are only in that site's data check"
            notes[MAX_NOTES:] = [SiteNote("further columns", more, notes[0].is_doubt)]
    return doubts + recodings


class _Reader:
    """Finds the notes on one table."""

    def __init__(self, table: SiteTable, least_records: int) -> None:
        written = table.written
        unused = outdated(written, table.own, written.codebook)
        matching = without(table.own.matching, unused, ("values", "factors"))
        self._table = table
        self._least_records = least_records
        own = replace(table.own, matching=matching).for_table(written.columns)
        self._own = with_job_names(own, table.fitted.columns, written.columns)
        self._missing_codes = by_column(self._own.missing, written.columns, self._own)
        self._names = {heading: name for name, heading in table.headings.items()}
        self._codes = table_codes(
            table.cells, by_column(table.fitted.columns, table.cells, own), self._own
        )
        self._qualified = _changed_by_qualifiers(list(written.columns), self._own)

    def _are_enough(self, rows: Mask) -> bool:
        return len(np.unique(self._table.patients[rows])) >= self._least_records

    def doubts_on_table(self) -> Iterator[SiteNote]:
        """Yield the doubts about patients, the matching and whole distributions."""
        table = self._table
        fitted = table.fitted
        if fitted.group is None:
            unused = table.written.columns.keys() - table.headings.values()
            repeating = groups.repeating(table.written, unused, by_name=True)
            if not repeating:
                repeating = [ids.column for ids in unnamed_ids(table.written, sorted(unused))]
            for ids in repeating[:1]:
                yield SiteNote(ids.name, REPEATED)
        for name, column in fitted.columns.items():
            if column.kind == "group" and fitted.group is None:
                yield SiteNote(name, NO_IDS)
            elif fitted.missing.get(name) == len(table.written):
                yield SiteNote(name, NOT_MEASURED)
        if table.own.has_matching_for(table.written.columns):
            for name in unconfirmed(table.own.matching):
                if name in table.headings:
                    yield SiteNote(name, UNCONFIRMED)
        open_doubts = (
            SiteNote(self._names.get(heading, heading), OTHER_UNITS if doubt.unit else UNFILLED)
            for doubt in fitted.qualifier_doubts
            for heading in doubt.qualified
        )
        yield from dict.fromkeys(open_doubts)
        for note in far_shares(fitted):
            is_known = ~np.isnan(fitted.values[note.column])
            cells = table.cells.get(table.headings.get(note.column, ""))
            are_codes = cells is not None and cells.numbers is not None  # words say what they mean
            if are_codes and not fitted.columns[note.column].predict and self._are_enough(is_known):
                yield SiteNote(note.column, FAR_SHARES)

    def doubts_on(self, name: str) -> Iterator[str]:
        """Yield the doubts about the cells of a column."""
        fitted = self._table.fitted
        column = fitted.columns.get(name)
        if column is None or name not in fitted.values or column.since or column.censored_at:
            return
        values = fitted.values[name]
        cells = self._table.cells[self._table.headings[name]]
        if (np.isnan(values) & ~missing(cells)).any():
            yield UNREADABLE
        own_words = self._own.values.get(name, {})
        if column.kind == "category" and not column.exact:
            recoded = in_jobs_words(cells, own_words)
            if second_spellings(recoded, list(own_words), has_job=False):
                yield TWO_SPELLINGS
        if column.kind == "date" and suspicions.date_codes(cells, explained=own_words):
            yield DATE_CODES
        if column.kind != "number":
            return

        bounds = {text: cells.rows_with([text]) for text in cells.texts if text.startswith(BOUNDS)}
        bounds = {text: rows for text, rows in bounds.items() if np.isfinite(values[rows]).any()}
        if bounds and name not in self._own.values:
            yield f"bounds{self._examples(bounds)} count as exact numbers"
        if codes := self._codes.get(self._table.headings[name]):
            examples = self._examples({code: _rows_with(cells, code) for code in codes})
            yield f"possible codes for missing values{examples} count as measurements"
        is_far = suspicions.other_unit(suspicions.known_sample(values), column)
        if is_far and not column.predict and self._are_enough(~np.isnan(values)):
            yield FAR_NUMBERS

    def _examples(self, rows_by_cell: dict[str, Mask]) -> str:
        frequent = sorted(cell for cell, rows in rows_by_cell.items() if self._are_enough(rows))
        return f" ({named(frequent)})" if frequent else ""

    def recodings_of(self, name: str) -> Iterator[str]:
        """Yield what the owner's settings change in a column."""
        own = self._own
        heading = self._table.headings[name]
        if name in own.names and heading != name:
            yield f"read from “{heading}”"
        words = [
            (value, word) for value, word in word_pairs(own.values.get(name, {})) if word != value
        ]
        if words:
            cells = self._table.cells[heading]
            if all(self._are_enough(_rows_with(cells, word)) for _, word in words):
                yield ", ".join(f"“{word}” is {value}" for value, word in words)
            else:
                yield "values are recoded"
        if heading in self._qualified:
            yield self._qualified[heading]
        if own.factors.get(name, 1) != 1:
            yield f"multiplied by {own.factors[name]:g}"
        written = self._table.written.columns[heading]
        codes = [*own.missing.get(ALL_COLUMNS, ()), *self._missing_codes.get(heading, ())]
        rows_by_code = {str(code): _rows_with(written, str(code)) for code in codes}
        if any(rows.any() for rows in rows_by_code.values()):
            yield f"codes{self._examples(rows_by_code)} count as missing"


def _changed_by_qualifiers(headings: list[str], own: OwnTable) -> dict[str, str]:
    """Say by heading what the owner's answers about qualifiers change."""
    changes: dict[str, str] = {}
    indexed = Headings(headings)
    for qualifier, _, meaning in qualifier_answers(headings, own):
        if meaning == BOXES_UNKNOWN:
            changes |= dict.fromkeys(checkboxes_of(qualifier, indexed), "missing in unfilled forms")
        else:
            changes |= dict.fromkeys(
                measurements_of(qualifier, indexed), "other units are converted"
            )
    return changes


def _rows_with(cells: Cells, word: str) -> Mask:
    return rows_with_codes(cells, {rules.folded(word)})


def add_site_notes(answer: dict[str, Any], own: list[SiteNote], group: Group) -> Computation[None]:
    """Exchange the sites' notes. The answer gets all as `site_notes`, and the doubts as `notes`."""
    if not group.checks_parts:  # beside 0.3.0, there is no such total
        rows = [_as_row(group.sites[group.own], note) for note in own]
    else:
        texts = yield from gather_texts(json.dumps(msgspec.to_builtins(own)) if own else "", group)
        rows = []
        for site, text in zip(group.sites, texts, strict=False):  # no texts if no site has notes
            notes = msgspec.json.decode(text or "[]", type=list[SiteNote])
            rows += [_as_row(site, note) for note in notes]
        answer["site_notes"] = rows
    if sentences := _in_sentences(rows):
        answer["notes"] = [*answer.get("notes", ()), *sentences]


def _as_row(site: str, note: SiteNote) -> dict[str, Any]:
    column, text = (printable(part[:MAX_TEXT]) for part in (note.column, note.text))
    return {"site": site, "column": column, "text": text, "is_doubt": note.is_doubt}


def _in_sentences(rows: list[dict[str, Any]]) -> list[str]:
    """Write one sentence for each doubt, with all columns and sites that have it."""
    places: dict[str, dict[str, list[str]]] = {}
    for row in rows:
        if row["is_doubt"]:
            places.setdefault(row["text"], {}).setdefault(row["column"], []).append(row["site"])
    sentences = []
    for text, sites_by_column in places.items():
        columns = [f"{column} (at {named(sites)})" for column, sites in sites_by_column.items()]
        sentences.append(f"In {named(columns, MAX_NOTES)}, {text}.")
    return sentences
