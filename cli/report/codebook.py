"""Replaces the codes in a study's statistics by readable names, for the report.

A job may give each column a description, and each of its values a label. With these, "sbp" becomes
"Systolic blood pressure", and "sex=2" becomes "sex=female". The statistics are the JSON form of the
classes in `learner.metadata.statistics`.
"""

from __future__ import annotations

from copy import deepcopy
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from gossipd.api.descriptions import SurvivalCurves, TableOne
    from gossipd.api.regression import RegressionTerm
    from gossipd.api.study import StudyResults

Json = dict[str, Any]


def with_codebook(answer: StudyResults, columns: dict[str, Json]) -> StudyResults:
    """Return a relabelled copy of a result of job.results. `columns` is the job's
    `data.columns`."""
    answer = deepcopy(answer)
    if table := answer.get("table_one"):
        _relabel_table_one(table, columns)
    for term in answer.get("regression", ()):
        _relabel_term(term, columns)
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


def _relabel_term(term: RegressionTerm, columns: dict[str, Json]) -> None:
    """Relabel a term of the regression, whose key is "column" or "column=value"."""
    key = term["term"]
    # A column's name may contain "=" too, so take the longest name that matches.
    matching = [name for name in columns if key == name or key.startswith(f"{name}=")]
    name = max(matching, key=len, default="")
    if not name:
        return  # the intercept, or a site
    value = key.removeprefix(name).removeprefix("=")
    if not value and term["reference"] == "no":
        value = "yes"  # the key of a yes/no column omits "=yes"
    term["term"] = _title(columns, name)
    if value:
        term["term"] += f"={_label(columns, name, value)}"
    term["reference"] = _label(columns, name, term["reference"])


def _relabel_curves(curves: SurvivalCurves, columns: dict[str, Json]) -> None:
    for curve in curves["curves"]:
        curve["value"] = _label(columns, curves["by"], curve["value"])
    curves["by"] = _title(columns, curves["by"])
    unit = columns.get(curves["time"], {}).get("unit", "")
    curves["time"] = _title(columns, curves["time"])
    if unit and unit not in curves["time"].split():
        curves["time"] += f" ({unit})"


def _title(columns: dict[str, Json], name: str) -> str:
    """Return a column's description, or else its name. An ambiguous description gets both."""
    description: str = columns.get(name, {}).get("description", "")
    if not description:
        return name
    uses = sum(column.get("description") == description for column in columns.values())
    return description if uses == 1 else f"{description} ({name})"


def _label(columns: dict[str, Json], name: str, value: str) -> str:
    """Return the label of a column's value, or the value if it has none."""
    labels = columns.get(name, {}).get("labels", {})
    return str(labels.get(value, value))
