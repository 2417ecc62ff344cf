"""Read the rows of a table from a program's objects: dictionaries, named tuples and pandas'.

pandas is not imported: its objects are known by their methods.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Any

from gossipd.inputs.columns import matched

RENAMED = re.compile(r"_\d+")  # by itertuples, for a name such as "weight (kg)"


def is_frame(table: Any) -> bool:
    """Whether this is a DataFrame."""
    return hasattr(table, "columns") and hasattr(table, "itertuples")


def rows_of(table: Any, wanted: Collection[str]) -> list[Mapping[str, Any]] | None:
    """Return the rows of a DataFrame, or the single row of a dictionary, a Series or a named tuple.
    Returns None for anything else. Raises ValueError.

    A table has more columns than a model reads, so they are dropped if all `wanted` ones are there.
    A dictionary is written by hand, so its extra keys stay and count as mistakes."""
    if isinstance(table, Mapping):
        return [table]
    if is_frame(table):
        names = [*table.columns]
        rows = table.itertuples(index=False, name=None)
    elif hasattr(table, "_fields"):
        names = [*table._fields]
        rows = [table]
    elif hasattr(table, "items") and hasattr(table, "index"):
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
    if twice := [here for here in pairs.values() if names.count(here) > 1]:
        raise ValueError(f"the table has several columns {twice[0]!r}; rename them")
    places = {here: names.index(here) for here in pairs.values()}
    return [{here: row[place] for here, place in places.items()} for row in rows]
