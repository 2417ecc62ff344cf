"""Translates between a column's coded values and their labels, as in `labels = {1 = "male"}`.

A user may write a label in place of its value, in a cell or in a command's option. That does not
work for an ambiguous label, which two values share or which can itself be read as a value. Such a
label is only used for display.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

from gossipd.inputs.columns import Columns, folded, matched, number, yes_or_no


def values_by_label(column: Mapping[str, Any]) -> dict[str, str]:
    """Map each unambiguous label of a column to its value. `column` is an entry of the job's
    `data.columns`, and the keys are normalized by `folded`, which ignores case and outer spaces.
    """
    labels = column.get("labels", {})
    kind = column.get("kind", "number")
    # A label can be read as a value if it is among `values`, or if `read` parses it, like "2".
    counts = Counter(map(folded, [*labels.values(), *column.get("values", ())]))
    read = yes_or_no if kind == "yes/no" else number
    return {
        folded(label): value
        for value, label in labels.items()
        if counts[folded(label)] == 1 and read(label) is None
    }


def without_labels(columns: Columns, row: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of the row in which each label is replaced by its value."""
    cells = dict(row)
    if labelled := {name for name, column in columns.items() if column.get("labels")}:
        for name, heading in matched(columns, row).items():
            if name in labelled and isinstance(row[heading], str):  # None is not the label "None"
                cells[heading] = values_by_label(columns[name]).get(
                    folded(row[heading]), row[heading]
                )
    return cells


def class_named(columns: Columns, word: str) -> str:
    """Return the value of the predicted column whose label is `word`. If no value has that label,
    return `word`.
    """
    predicted = next((column for column in columns.values() if column.get("predict")), {})
    return values_by_label(predicted).get(folded(word), word)


def class_labels(columns: Columns) -> Mapping[str, str]:
    """Return the labels of the predicted column, by value. The result is empty unless exactly one
    column is predicted.
    """
    predicted = [column for column in columns.values() if column.get("predict")]
    return predicted[0].get("labels", {}) if len(predicted) == 1 else {}


def with_label(value: str, labels: Mapping[str, str]) -> str:
    """Format a value with its label: '1 (male)', or '1' if it has none."""
    return f"{value} ({labels[value]})" if value in labels else value
