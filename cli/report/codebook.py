"""A study's statistics with the descriptions and labels of the job's columns, for readers who do
not know its codes."""

from __future__ import annotations

from copy import deepcopy
from typing import Any

Json = dict[str, Any]


def with_codebook(answer: Json, columns: dict[str, Json]) -> Json:
    """A copy of an answer of job.results. `columns` is the job's `data.columns`."""
    descriptions = [one.get("description") for one in columns.values()]

    def title(name: str) -> str:
        text = columns.get(name, {}).get("description")
        return name if not text else text if descriptions.count(text) == 1 else f"{text} ({name})"

    def label(name: str, value: str) -> str:
        return str(columns.get(name, {}).get("labels", {}).get(value, value))

    answer = deepcopy(answer)
    if table := answer.get("table_one"):
        table["groups"][1:] = [label(table["outcome"], one) for one in table["groups"][1:]]
        for column in table["columns"]:
            for count in column["counts"]:
                count["value"] = label(column["column"], count["value"])
            column["column"] = title(column["column"])
    for term in answer.get("regression", ()):
        fitting = (name for name in columns if f"{term['term']}=".startswith(f"{name}="))
        if not (name := max(fitting, key=len, default="")):
            continue
        value = term["term"][len(name) + 1 :]
        if not value and term["reference"] == "no":
            value = "yes"
        term["term"] = title(name) + f"={label(name, value)}" * bool(value)
        term["reference"] = label(name, term["reference"])
    if curves := answer.get("curves"):
        for curve in curves["curves"]:
            curve["value"] = label(curves["by"], curve["value"])
        unit = columns.get(curves["time"], {}).get("unit", "")
        curves["by"], curves["time"] = title(curves["by"]), title(curves["time"])
        curves["time"] += f" ({unit})" * (unit not in curves["time"].split() and bool(unit))
    return answer
