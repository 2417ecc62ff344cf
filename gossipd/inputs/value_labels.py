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
    """Map each unambiguous label of a column, normalized by `folded`, to its value."""
    labels = column.get("labels", {})
    kind = column.get("kind", "number")
    # A count above 1 shows a label that is used twice, or is also among `values`. `read` finds a
    # label that looks like a value itself, such as "2".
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
    """Return the outcome's value that has the label `word`, or else `word` itself."""
    predicted = next((column for column in columns.values() if column.get("predict")), {})
    return values_by_label(predicted).get(folded(word), word)


def class_labels(columns: Columns) -> Mapping[str, str]:
    """Return the outcome's labels by value; {} unless there is exactly one outcome."""
    predicted = [column for column in columns.values() if column.get("predict")]
    return predicted[0].get("labels", {}) if len(predicted) == 1 else {}


def with_label(value: str, labels: Mapping[str, str]) -> str:
    """Format a value with its label: '1 (male)', or '1' if it has none."""
    return f"{value} ({labels[value]})" if value in labels else value
