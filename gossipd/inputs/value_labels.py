"""The labels that a job gives to the values of a column, as in `labels = {1 = "male"}`.

A cell or a flag may have the label in place of its value. A label that two values share, or that
can be read as a value itself, is only shown.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

from gossipd.inputs.columns import Columns, folded, matched, number, yes_or_no


def values_by_label(column: Mapping[str, Any]) -> dict[str, str]:
    """The values of a column of `data.columns`, by their `folded` labels."""
    labels = column.get("labels", {})
    kind = column.get("kind", "number")
    counts = Counter(map(folded, [*labels.values(), *column.get("values", ())]))
    read = yes_or_no if kind == "yes/no" else number
    return {
        folded(label): value
        for value, label in labels.items()
        if counts[folded(label)] == 1 and read(label) is None
    }


def without_labels(columns: Columns, row: Mapping[str, Any]) -> dict[str, Any]:
    """A row with values in place of labels."""
    cells = dict(row)
    if labelled := {name for name, column in columns.items() if column.get("labels")}:
        for name, here in matched(columns, row).items():
            if name in labelled and isinstance(row[here], str):  # None is not the label "None"
                cells[here] = values_by_label(columns[name]).get(folded(row[here]), row[here])
    return cells


def class_named(columns: Columns, word: str) -> str:
    """The class whose label is `word`, or else `word`."""
    predicted = next((column for column in columns.values() if column.get("predict")), {})
    return values_by_label(predicted).get(folded(word), word)


def class_labels(columns: Columns) -> Mapping[str, str]:
    """The labels of the values of the predicted column, if there is one such column."""
    predicted = [column for column in columns.values() if column.get("predict")]
    return predicted[0].get("labels", {}) if len(predicted) == 1 else {}


def with_label(value: str, labels: Mapping[str, str]) -> str:
    """Format a value with its label: '1 (male)', or '1' if it has none."""
    return f"{value} ({labels[value]})" if value in labels else value
