"""Descriptions and labels for a drafted job, from SPSS, Stata, SAS and REDCap's data dictionary.

Only a value that the job lists anyway gets a label: that of a rare code or an id may name a person.
"""

from __future__ import annotations

import html
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial

from gossipd.inputs.columns import folded, matched, one_line, plain, yes_or_no
from gossipd.inputs.units import is_unit, unit_in
from gossipd.tasks.scoring import leaning
from learner.data.tables.files.cells import number_text
from learner.data.tables.files.codebook import Codebook, Entry
from learner.data.tables.files.reading import Table
from learner.data.tables.source import opened
from learner.drafts.drafting import Draft
from learner.errors import LearnerError
from learner.job.columns import YES_OR_NO, Column, OwnTable
from learner.schema import toml_value

# The columns of a data dictionary, as REDCap's page and its API call them.
HEADINGS = (
    ("Variable / Field Name", "field_name"),
    ("Field Type", "field_type"),
    ("Field Label", "field_label"),
    ("Choices, Calculations, OR Slider Labels", "select_choices_or_calculations"),
)
NOTE = ("Field Note", "field_note")
# The columns that REDCap adds to an export, and the cells of a form's FORM_complete.
BOOKKEEPING = re.compile(
    r"redcap_(event_name|repeat_instrument|repeat_instance|data_access_group|survey_identifier)"
)
FORM_STATES = {"", "0", "1", "2"}
TAG = re.compile(r"</?[a-zA-Z][^<>]*>")


def codebook_of(table: Table, own: OwnTable) -> Codebook:
    """What the table's own file and the owner's data dictionary say. Raises LearnerError."""
    if not own.codebook:
        return table.codebook
    fields = _dictionary(own.codebook)
    if not (pairs := matched(fields, table.columns)):
        raise LearnerError(
            "data",
            f"{own.codebook} describes no column of the table; export the table from REDCap as raw"
            " data, or leave out --codebook",
        )
    return {**table.codebook, **{here: fields[name] for name, here in pairs.items()}}


def _dictionary(path: str) -> Codebook:
    columns = opened(path, OwnTable(decimal=".")).columns
    cells = []
    for names in HEADINGS:
        if not (here := [*matched(names, columns).values()]):
            raise LearnerError(
                "data",
                f"{path} has no column {names[0]!r}; --codebook needs the file from REDCap's page"
                " Data Dictionary",
            )
        cells.append([html.unescape(TAG.sub(" ", text)) for text in columns[here[0]].written])
    found = {}
    notes = [columns[heading].written for heading in matched(NOTE, columns).values()]
    cells.append([*notes[0]] if notes else [""] * len(cells[0]))
    for name, kind, description, choices, note in zip(*cells, strict=True):
        pairs = (choice.partition(",") for choice in choices.split("|"))
        labels = {code.strip(): label for code, _, label in pairs}
        if kind == "checkbox":  # an export has a column for each box
            for code, label in labels.items():
                ending = re.sub(r"\W", "_", code.lower())
                found[f"{name}___{ending}"] = Entry.of(f"{description}: {label}", {})
        elif kind in ("radio", "dropdown"):
            found[name] = Entry.of(description, labels, is_choice=True)
        else:
            found[name] = replace(Entry.of(description, {}), unit=_unit(note))
    return found


def _unit(note: str) -> str:
    """The one unit in a note such as 'g/dL' or 'in kg; 999 = not measured', or ''."""
    parts = re.split(r"[;()\[\]]|, ", one_line(html.unescape(TAG.sub("", note))))
    units = {*filter(is_unit, (part.strip().removeprefix("in ") for part in parts))}
    return units.pop() if len(units) == 1 else ""


def without_bookkeeping(
    drafted: Mapping[str, Draft], codebook: Codebook, table: Table, asked: Collection[str]
) -> dict[str, Draft]:
    """The same columns; those that REDCap adds are left out, unless they are `asked` for."""
    added = {*filter(BOOKKEEPING.fullmatch, table.columns)}
    if added or codebook or "record_id" in table.columns:
        added |= {
            heading
            for heading, cells in table.columns.items()
            if heading.endswith("_complete")
            and heading not in codebook
            and (codebook or "2" in cells.counts)  # else it may be a yes/no
            and cells.counts.keys() <= FORM_STATES
        }
    why = "REDCap's bookkeeping; to use it, give --column NAME=category"
    return {
        name: Draft(Column("left out"), why, one.heading)
        if one.heading in added and one.heading not in asked and not one.column.predict
        else one
        for name, one in drafted.items()
    }


def categories(codebook: Codebook, table: Table, predict: Sequence[str]) -> dict[str, str]:
    """The kinds of the inputs whose codes would be taken for amounts, by heading."""
    return {
        heading: "category"
        for heading, entry in codebook.items()
        if entry.is_choice
        and entry.labels.keys() != {"0", "1"}
        and heading not in (*predict, *table.unclear)
        and entry.labels.keys() & table.columns[heading].counts.keys()
    }


def event_values(
    codebook: Codebook, table: Table, predict: Sequence[str], typed: Sequence[str]
) -> list[str]:
    """The values of --event as the cells have them: a label for its code, or the reverse. Without
    any, the code whose label says that it is the event."""
    if len(predict) != 1 or predict[0] not in codebook:
        return [*typed]
    entry, present = codebook[predict[0]], {*map(folded, table.columns[predict[0]].counts)}
    pairs = [*entry.labels.items(), *((label, code) for code, label in entry.labels.items())]
    cells = {folded(word): cell for word, cell in pairs if folded(cell) in present}
    # Yes and no depend on the question, which may be "Is the patient alive?".
    if not typed and entry.is_choice and not any(map(yes_or_no, entry.labels.values())):
        typed = _event(entry.labels)
    return [one if folded(one) in present else cells.get(folded(one), one) for one in typed]


def event_setting(predicted: Sequence[Column]) -> str:
    """The line of [data] that names the event, if the labels of two classes tell it."""
    if len(predicted) != 1 or len(predicted[0].classes) != 2:
        return ""
    labels = predicted[0].labels
    return "".join(f"event = {toml_value(one)}  # {labels[one]}\n" for one in _event(labels))


def _event(labels: Mapping[str, str]) -> list[str]:
    by_leaning = {leaning(re.sub(r"\d", " ", label)): code for code, label in labels.items()}
    return [by_leaning[max(by_leaning)]] if len(labels) == len(by_leaning) == 2 else []


def described(drafted: Mapping[str, Draft], codebook: Codebook, table: Table) -> dict[str, Draft]:
    """The same columns with what the codebook says of them."""
    found = dict(drafted)
    for name, one in drafted.items():
        if (entry := codebook.get(one.heading)) is None:
            continue
        column = one.column
        has_codes = table.columns[one.heading].coded is None  # else the labels are the values
        key = partial(folded, exact=column.exact)
        labels = {key(code): label for code, label in entry.labels.items() if has_codes}
        if column.kind == "yes/no":
            answers = {yes_or_no(code): label for code, label in labels.items()}
            labels = {YES_OR_NO[said > 0]: label for said, label in answers.items() if said}
        unit = unit_in(entry.description) or entry.unit
        column = replace(
            column,
            description=entry.description * (plain(entry.description) != plain(name)),
            unit=column.unit or unit * (column.kind == "number"),
            labels={
                value: label
                for value in listed_values(column)
                if folded(label := labels.get(key(value), value)) != folded(value)
            },
        )
        found[name] = replace(one, column=column)
    return found


def listed_values(column: Column) -> Sequence[str]:
    """The values or codes that a job has for a column."""
    return column.classes or [*map(number_text, column.levels)]
