"""Put what a codebook says into a drafted job: descriptions, units, and the labels of codes.

A codebook comes from a file of SPSS, Stata or SAS, or from REDCap's data dictionary. The job gets
labels only for the values that it lists anyway (`listed_values`), because the label of a rare code
or an id may name a person.

Values are compared as `folded` text, which ignores case and takes 1.0 for 1. Names are compared as
`plain` text, which ignores case, punctuation and units.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from gossipd.inputs.columns import folded, matched, plain, yes_or_no
from gossipd.inputs.units import unit_in
from gossipd.messages import Message
from gossipd_study.drafts import meanings
from gossipd_study.drafts.column_draft import Draft
from gossipd_study.drafts.redcap import read_dictionary
from learner.data.messages import terminal_only
from learner.data.tables.files.cells import number_text
from learner.data.tables.files.codebook import Codebook, Entry
from learner.data.tables.files.reading import Table
from learner.errors import LearnerError
from learner.job.columns import Column, OwnTable
from learner.schema import toml_value


def codebook_of(table: Table, own: OwnTable) -> Codebook:
    """Merge the codebook in the table's file with the data dictionary. Raises LearnerError."""
    if not own.codebook:
        return table.codebook
    dictionary = read_dictionary(own.codebook)
    headings = matched(dictionary, table.columns)
    if not headings:
        advice = "export the table from REDCap as raw data, or leave out --codebook"
        raise LearnerError(
            "data",
            Message(f"{own.codebook} describes no column of the table", terminal_only(advice)),
        )
    codebook = dict(table.codebook)
    for name, heading in headings.items():
        codebook[heading] = dictionary[name]
    return codebook


def coded_categories(codebook: Codebook, table: Table, predict: Sequence[str]) -> list[str]:
    """Return the headings of inputs whose numbers are codes of choices, and not amounts."""
    headings = []
    for heading, entry in codebook.items():
        if not entry.is_choice or heading in predict or heading in table.unclear:
            continue
        is_yes_or_no = entry.labels.keys() == {"0", "1"}
        has_codes_in_cells = any(code in table.columns[heading].counts for code in entry.labels)
        if has_codes_in_cells and not is_yes_or_no:
            headings.append(heading)
    return headings


def event_values(
    codebook: Codebook, table: Table, predict: Sequence[str], typed: Sequence[str]
) -> list[str]:
    """Translate the `typed` values of --event into those that the cells have.

    The owner may type a label where the cells have its code, or the reverse. If nothing is typed,
    the event is guessed from a label such as "dead"."""
    if len(predict) != 1 or predict[0] not in codebook:
        return list(typed)
    entry = codebook[predict[0]]
    # Do not guess that "yes" is the event: the question may be "Is the patient alive?".
    has_yes_no_labels = any(yes_or_no(label) for label in entry.labels.values())
    if not typed and entry.is_choice and not has_yes_no_labels:
        code = _event_code(entry.labels)
        typed = [] if code is None else [code]

    cell_values = {folded(text) for text in table.columns[predict[0]].counts}
    # Code to label where the cells hold labels, and label to code where they hold codes.
    translations = {
        folded(code): label for code, label in entry.labels.items() if folded(label) in cell_values
    }
    translations |= {
        folded(label): code for code, label in entry.labels.items() if folded(code) in cell_values
    }
    values = []
    for value in typed:
        if folded(value) in cell_values:
            values.append(value)
        else:
            values.append(translations.get(folded(value), value))
    return values


def event_setting(predicted: Sequence[Column]) -> str:
    """Write the line of [data] that names the event, if the labels of two classes tell it."""
    if len(predicted) != 1 or len(predicted[0].classes) != 2:
        return ""
    labels = predicted[0].labels
    code = _event_code(labels)
    if code is None:
        return ""
    return f"event = {toml_value(code)}  # {labels[code]}\n"


def _event_code(labels: Mapping[str, str]) -> str | None:
    """Return the one of two codes whose label sounds like an event."""
    index = meanings.which_is_event(list(labels.values()))
    return None if index is None else list(labels)[index]


def with_descriptions(
    drafts: Mapping[str, Draft], codebook: Codebook, table: Table
) -> dict[str, Draft]:
    """Add the codebook's description, unit and labels to each column that it knows."""
    described = dict(drafts)
    for name, drafted in drafts.items():
        entry = codebook.get(drafted.heading)
        if entry is None:
            continue
        column = drafted.column
        if plain(entry.description) != plain(name):
            column = replace(column, description=entry.description)
        if column.kind == "number" and not column.unit:
            column = replace(column, unit=unit_in(entry.description) or entry.unit)
        cells_are_labels = table.columns[drafted.heading].coded is not None
        if not cells_are_labels:
            column = replace(column, labels=_labels_of_listed_values(column, entry))
        described[name] = replace(drafted, column=column)
    return described


def _labels_of_listed_values(column: Column, entry: Entry) -> dict[str, str]:
    """Return the labels of the job's values, without those that only repeat the value."""
    label_by_value = {}
    for code, label in entry.labels.items():
        key = folded(code, exact=column.exact)
        if column.kind != "yes/no":
            label_by_value[key] = label
        elif sign := yes_or_no(key):  # 1 for yes, -1 for no, otherwise None
            label_by_value["yes" if sign > 0 else "no"] = label
    labels = {}
    for value in listed_values(column):
        label = label_by_value.get(folded(value, exact=column.exact), value)
        if folded(label) != folded(value):
            labels[value] = label
    return labels


def listed_values(column: Column) -> Sequence[str]:
    """Return the classes or the numeric codes that a job lists for a column."""
    return column.classes or [number_text(level) for level in column.levels]


def read_as_listed_value(text: str, column: Column) -> str:
    """Return the job's value that a cell means without any setting of its owner, or ''."""
    if column.kind == "yes/no":
        sign = yes_or_no(text)
        if not sign:
            return ""
        return "yes" if sign > 0 else "no"
    values = {folded(value): value for value in listed_values(column)}
    return values.get(folded(text), "")
