"""Replaces the codes in a study's statistics by readable names, for the report.

A job may give each column a description, and each of its values a label. With these, "sbp" becomes
"Systolic blood pressure", and "sex=2" becomes "sex=female".
"""

from __future__ import annotations

from copy import deepcopy
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from gossipd.api.descriptions import SurvivalCurves, TableOne
    from gossipd.api.regression import RegressionFit, RegressionTerm
    from gossipd.api.study import StudyResults

Json = dict[str, Any]


def with_codebook(answer: StudyResults, columns: dict[str, Json]) -> StudyResults:
    """Return a relabelled copy of an answer. `columns` is the job's `data.columns`."""
    answer = deepcopy(answer)
    if table := answer.get("table_one"):
        _relabel_table_one(table, columns)
    for term in answer.get("regression", ()):
        _relabel_term(term, columns)
    if fit := answer.get("regression_fit"):
        _relabel_comparison(fit, columns)
    if curves := answer.get("curves"):
        _relabel_curves(curves, columns)
    return answer


def _relabel_table_one(table: TableOne, columns: dict[str, Json]) -> None:
    outcome_values = table["groups"][1:]  # the first group is "all"
    table["groups"][1:] = [_label(columns, table["outcome"], value) for value in outcome_values]
    for entry in table["columns"]:
        name = entry["column"]
        entry["column"] = _title(columns, name)
        for count in entry["counts"]:
            count["value"] = _label(columns, name, count["value"])
        for merged in entry.get("merged", ()):
            merged["values"] = [_label(columns, name, value) for value in merged["values"]]


def _relabel_term(term: RegressionTerm, columns: dict[str, Json]) -> None:
    key = term["term"]
    term["term"] = _term_title(key, term["reference"], columns)
    term["reference"] = _label(columns, _column_of(key, columns), term["reference"])


def _column_of(key: str, columns: dict[str, Json]) -> str:
    """Return the column of a term, "column" or "column=value"; '' for the intercept or a site."""
    # A column's name may contain "=" too, so take the longest name that matches.
    matching = [name for name in columns if key == name or key.startswith(f"{name}=")]
    return max(matching, key=len, default="")


def _term_title(key: str, reference: str, columns: dict[str, Json]) -> str:
    name = _column_of(key, columns)
    if not name:
        return key
    value = key.removeprefix(name).removeprefix("=")
    if not value and reference == "no":
        value = "yes"  # the key of a yes/no column omits "=yes"
    title = _title(columns, name)
    return f"{title}={_label(columns, name, value)}" if value else title


def _relabel_comparison(fit: RegressionFit, columns: dict[str, Json]) -> None:
    """Relabel the arms. They name their terms, so these get the names of `_relabel_term`."""
    comparison = fit.get("comparison")
    if not comparison:
        return
    name = comparison["column"]
    terms = {}
    for value, key in comparison["terms"].items():
        label = _label(columns, name, value)
        terms[label] = _term_title(key, comparison["reference"], columns)
        if key in fit["not_estimated"]:
            fit["not_estimated"][terms[label]] = fit["not_estimated"].pop(key)
    for term in comparison["crude"]:
        _relabel_term(term, columns)
    for arm in comparison["arms"]:
        arm["value"] = _label(columns, name, arm["value"])
    comparison["terms"] = terms
    comparison["column"] = _title(columns, name)
    comparison["reference"] = _label(columns, name, comparison["reference"])
    comparison["adjusted_for"] = [_title(columns, other) for other in comparison["adjusted_for"]]


def _relabel_curves(curves: SurvivalCurves, columns: dict[str, Json]) -> None:
    for curve in curves["curves"]:
        curve["value"] = _label(columns, curves["by"], curve["value"])
    curves["by"] = _title(columns, curves["by"])
    # Answers of 0.4.0 and earlier have neither the unit nor the event.
    curves["time_unit"] = columns.get(curves["time"], {}).get("unit", "")
    curves["time"] = _title(columns, curves["time"])
    for name, column in columns.items():
        if events := column.get("events"):
            labels = [_label(columns, name, value) for value in events]
            curves["event"] = f"{name}={' or '.join(labels)}"


def _title(columns: dict[str, Json], name: str) -> str:
    """Return a column's description, or else its name. An ambiguous description gets both."""
    description: str = columns.get(name, {}).get("description", "")
    if not description:
        return name
    uses = sum(column.get("description") == description for column in columns.values())
    return description if uses == 1 else f"{description} ({name})"


def _label(columns: dict[str, Json], name: str, value: str) -> str:
    """Return the label of a column's value, or else the value. An ambiguous label gets both."""
    labels = columns.get(name, {}).get("labels", {})
    label = str(labels.get(value, value))
    return f"{label} ({value})" if list(labels.values()).count(label) > 1 else label
