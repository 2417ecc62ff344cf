"""The rows of tables as programs have them: dictionaries, and what pandas gives.

pandas is not imported: its objects are known by their methods.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Any

from gossipd.inputs.columns import matched

RENAMED = re.compile(r"_\d+")  # by itertuples, for a name such as "weight (kg)"


def is_frame(given: Any) -> bool:
    """Whether this is a DataFrame."""
    return hasattr(given, "columns") and hasattr(given, "itertuples")


def rows_of(given: Any, wanted: Collection[str]) -> list[Mapping[str, Any]] | None:
    """The rows of a DataFrame, or the one of a dictionary, a Series or a named tuple; None for
    anything else. Raises ValueError.

    A table has more columns than a model reads, so they are dropped if all `wanted` ones are there.
    In a dictionary, which somebody has written, they stay and are taken for mistakes."""
    if isinstance(given, Mapping):
        return [given]
    if is_frame(given):
        names = [*given.columns]
        rows = given.itertuples(index=False, name=None)
    elif hasattr(given, "_fields"):
        names = [*given._fields]
        rows = [given]
    elif hasattr(given, "items") and hasattr(given, "index"):
        names = [*given.index]
        rows = [[cell for _, cell in given.items()]]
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
