"""Converts the records that a program passes to an exported model's `predict` into rows.

A row is a dictionary from column names to cells. pandas is not imported: its objects are recognised
by their methods.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Any

from gossipd.inputs.columns import matched

# The name that pandas' `itertuples` gives to a column whose name is no identifier, such as "weight
# (kg)".
RENAMED = re.compile(r"_\d+")


def is_frame(table: Any) -> bool:
    """Whether this is a DataFrame."""
    return hasattr(table, "columns") and hasattr(table, "itertuples")


def rows_of(table: Any, wanted: Collection[str]) -> list[Mapping[str, Any]] | None:
    """Return the rows of a DataFrame, or the single row of a dictionary, a Series or a named tuple.
    Returns None for anything else. Raises ValueError.

    `wanted` names the columns that the model reads. A table must have them all, and its
    other columns are dropped. A dictionary is returned unchanged: it is usually written by hand, so
    its extra keys are later reported as mistakes.
    """
    if isinstance(table, Mapping):
        return [table]
    if is_frame(table):
        names = [*table.columns]
        rows = table.itertuples(index=False, name=None)
    elif hasattr(table, "_fields"):
        names = [*table._fields]
        rows = [table]
    elif hasattr(table, "items") and hasattr(table, "index"):  # a Series
        names = [*table.index]
        rows = [[cell for _, cell in table.items()]]
    else:
        return None
    names = [str(name) for name in names]
    pairs = matched(wanted, names)
    if absent := [name for name in wanted if name not in pairs]:
        hint = "what was not measured may be an empty column"
        if any(map(RENAMED.fullmatch, names)):
            hint = "itertuples renames columns: give the DataFrame itself"
        raise ValueError(f"the table has no column {absent[0]!r}; {hint}")
    if duplicate_headings := [heading for heading in pairs.values() if names.count(heading) > 1]:
        raise ValueError(f"the table has several columns {duplicate_headings[0]!r}; rename them")
    index_by_heading = {heading: names.index(heading) for heading in pairs.values()}
    return [{heading: row[place] for heading, place in index_by_heading.items()} for row in rows]
