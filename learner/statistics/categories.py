"""The sites agree on the values of each category, also on those that the job does not list.

A site names such a value by the rule of a drafted job: if enough of its patients have it. All
values that no site names count as one.
"""

from __future__ import annotations

import json
from dataclasses import replace

import numpy as np

from gossipd.inputs.columns import folded
from learner.statistics.computation import Computation, Group
from learner.statistics.rows import OTHER, Rows, Variable

MOST_NAMED = 50  # values of a column by one site; a table with more lines is not read
LONGEST_NAME = 200  # characters


def with_common_levels(rows: Rows, group: Group, least: int) -> Computation[Rows]:
    """The same rows, in which each input category has the same levels at all sites."""
    categories = {
        name: one
        for name, one in rows.variables.items()
        if one.column.kind == "category" and not one.column.predict
    }
    if not categories:
        return rows
    own = {name: values for name in categories if (values := _frequent(rows, name, least))}
    texts = yield from _texts_of_all(json.dumps(own) if own else "", group)
    named = [json.loads(text) for text in texts if text]
    common = {
        name: _with_levels(one, [value for site in named for value in site.get(name, ())])
        for name, one in categories.items()
    }
    return replace(rows, variables={**rows.variables, **common})


def _frequent(rows: Rows, name: str, least: int) -> list[str]:
    variable = rows.variables[name]
    levels = variable.levels
    _, patients = rows.counted(variable.places(), len(levels) + 1)
    others = sorted(range(len(variable.column.values), len(levels)), key=lambda at: -patients[at])
    frequent = (levels[at] for at in others[:MOST_NAMED] if patients[at] >= max(1, least))
    return sorted(filter(_is_name, frequent))


def _is_name(value: str) -> bool:
    return value.isprintable() and len(value) <= LONGEST_NAME and value != OTHER


def _texts_of_all(text: str, group: Group) -> Computation[list[str]]:
    """Each site's ASCII text. A site writes into its own part of a vector of zeros."""
    lengths = np.zeros(len(group.sites), np.int64)
    lengths[group.own] = len(text)
    ends = np.cumsum((yield lengths))
    if not ends[-1]:
        return []
    letters = np.zeros(ends[-1], np.int64)
    letters[ends[group.own] - len(text) : ends[group.own]] = list(text.encode())
    return [bytes(part.tolist()).decode() for part in np.split((yield letters), ends[:-1])]


def _with_levels(variable: Variable, named: list[str]) -> Variable:
    exact = variable.column.exact
    levels: dict[str, str] = {}
    for value in (*variable.column.values, *sorted(filter(_is_name, named))):
        levels.setdefault(folded(value, exact=exact), value)
    places = {word: place for place, word in enumerate(levels)}
    moved = [places.get(folded(value, exact=exact), len(places)) for value in variable.levels]
    values = np.array([*moved, np.nan])[variable.places()]
    return Variable(variable.column, values, (*levels.values(), OTHER))
