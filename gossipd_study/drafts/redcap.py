"""Read REDCap's data dictionary, and recognise the columns that REDCap adds to an export.

REDCap is a web application for clinical forms. Its data dictionary has a row for each field of a
form, and becomes a codebook.
"""

from __future__ import annotations

import html
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace

from gossipd.inputs.columns import matched, one_line, yes_or_no
from gossipd.inputs.units import is_unit
from gossipd.messages import Message
from learner.data.messages import terminal_only
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.codebook import Codebook, Entry
from learner.data.tables.files.reading import Table
from learner.data.tables.source import opened
from learner.errors import LearnerError
from learner.job.columns import OwnTable

# The columns of a data dictionary, as REDCap's page and its API call them.
FIELD_NAME = ("Variable / Field Name", "field_name")
FIELD_TYPE = ("Field Type", "field_type")
FIELD_LABEL = ("Field Label", "field_label")
FIELD_CHOICES = ("Choices, Calculations, OR Slider Labels", "select_choices_or_calculations")
FIELD_NOTE = ("Field Note", "field_note")
FIELD_IDENTIFIER = ("Identifier?", "identifier")
HTML_TAG = re.compile(r"</?[a-zA-Z][^<>]*>")

BOOKKEEPING = re.compile(
    r"redcap_(event_name|repeat_instrument|repeat_instance|data_access_group|survey_identifier)"
)
# REDCap adds a column FORM_complete for each form: 0 is incomplete, 1 unverified, 2 complete.
FORM_STATES = {"", "0", "1", "2"}


def read_dictionary(path: str) -> Codebook:
    """Read a data dictionary into an entry for each exported column. Raises LearnerError."""
    # Fix the decimal mark, so that the table reader need not guess it.
    columns = opened(path, OwnTable(decimal=".")).columns

    def required_column(spellings: Sequence[str]) -> list[str]:
        cells = _find_column(columns, spellings)
        if cells is None:
            advice = "--codebook needs the file from REDCap's page Data Dictionary"
            raise LearnerError(
                "data", Message(f"{path} has no column {spellings[0]!r}", terminal_only(advice))
            )
        return [html.unescape(HTML_TAG.sub(" ", text)) for text in cells]

    names = required_column(FIELD_NAME)
    notes = _find_column(columns, FIELD_NOTE) or [""] * len(names)
    identifier_cells = _find_column(columns, FIELD_IDENTIFIER) or [""] * len(names)
    fields = zip(
        names,
        required_column(FIELD_TYPE),
        required_column(FIELD_LABEL),
        required_column(FIELD_CHOICES),
        notes,
        identifier_cells,
        strict=True,
    )
    entries = {}
    for name, field_type, description, choices, note, identifier_cell in fields:
        # REDCap writes y; an edited dictionary may have yes or x.
        is_identifier = bool(identifier_cell.strip()) and yes_or_no(identifier_cell.strip()) != -1
        exported = {}
        labels = _parse_choices(choices)
        if field_type == "checkbox":  # an export has a column for each box
            for code, label in labels.items():
                ending = re.sub(r"\W", "_", code.lower())
                text = description if is_identifier else f"{description}: {label}"
                exported[f"{name}___{ending}"] = Entry.of(text, {})
        elif field_type in ("radio", "dropdown"):
            exported[name] = Entry.of(description, labels, is_choice=True)
        else:
            exported[name] = replace(Entry.of(description, {}), unit=_unit_in_note(note))
        for heading, entry in exported.items():
            entries[heading] = replace(entry, is_identifier=is_identifier)
    return entries


def _find_column(columns: Mapping[str, Cells], spellings: Sequence[str]) -> list[str] | None:
    """Return the cells of the column whose heading has one of these spellings."""
    headings = list(matched(spellings, columns).values())
    return list(columns[headings[0]].written) if headings else None


def _parse_choices(choices: str) -> dict[str, str]:
    """Return the labels by their codes, from a text such as '1, male | 2, female'."""
    labels = {}
    for choice in choices.split("|"):
        code, _, label = choice.partition(",")
        labels[code.strip()] = label
    return labels


def _unit_in_note(note: str) -> str:
    """Return the one unit in a note such as 'g/dL' or 'in kg; 999 = not measured', or ''."""
    text = one_line(html.unescape(HTML_TAG.sub("", note)))
    parts = [part.strip().removeprefix("in ") for part in re.split(r"[;()\[\]]|, ", text)]
    units = {part for part in parts if is_unit(part)}
    return units.pop() if len(units) == 1 else ""


def bookkeeping_columns(table: Table, codebook: Codebook) -> set[str]:
    """Return the headings of the columns that REDCap has added, which say nothing of a patient."""
    added = {heading for heading in table.columns if BOOKKEEPING.fullmatch(heading)}
    may_be_export = added or codebook or "record_id" in table.columns
    if not may_be_export:
        return added
    for heading, cells in table.columns.items():
        if not heading.endswith("_complete") or heading in codebook:
            continue
        # With only 0 and 1, therapy_complete may be a real question. A codebook would list it.
        may_be_yes_or_no = not codebook and "2" not in cells.counts
        if cells.counts.keys() <= FORM_STATES and not may_be_yes_or_no:
            added.add(heading)
    return added
