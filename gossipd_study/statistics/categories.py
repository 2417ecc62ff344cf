"""Makes the sites agree on the levels of each categorical column.

Counts can be added over sites only if level i means the same everywhere. The job lists some levels,
but a site may have further values. It proposes such a value as a level if at least `min_records` of
its patients have it, because a rare value could identify a patient. All values that no site
proposes share the last level, OTHER. The levels keep the job's order, unless they are bands of a
scale (`answer.bands`).

An arm may be small at every site, and large enough in all. Some site then has at least an equal
share of `min_records`, so that share is enough to propose an arm.
"""

from __future__ import annotations

import json
import math
from dataclasses import replace

import numpy as np

from gossipd.inputs.columns import folded
from gossipd.messages import Message
from gossipd_study.statistics.arms import remedy_for_unlisted
from gossipd_study.statistics.computation import Computation, Group, gather_texts
from gossipd_study.statistics.rows import OTHER, Rows, Variable
from learner.job.analysis import Analysis
from learner.metadata.totals import MIN_IN_NAMED_ARM
from learner.protocol.totals import MINIMAL_WITHHOLDING

MAX_PROPOSED = 50  # levels of one column by one site; a longer table would be unreadable
MAX_PROPOSED_EXACT = 1000  # the same with the threshold 1, which asks for the pooled rows' table
MAX_NAME_LENGTH = 200  # characters


def with_common_levels(
    rows: Rows, analysis: Analysis, group: Group, notes: list[Message]
) -> Computation[Rows]:
    """Recode the rows so that each categorical input has the same levels at all sites.

    A warning in `notes` names the columns in which that has combined values."""
    compared = analysis.settings.compare
    categorical = []
    for name, variable in rows.variables.items():
        kinds = ("category", "number") if name == compared else ("category",)
        if variable.column.kind in kinds and not variable.column.predict:
            categorical.append(name)
    if not categorical:
        return rows

    own_proposal = {}
    for name in categorical:
        needed = _min_to_name_arm(group) if name == compared else group.least_records
        values = _frequent_unlisted_values(rows, name, len(analysis.listed_values(name)), needed)
        limit = MAX_PROPOSED_EXACT if group.is_exact else MAX_PROPOSED
        values = sorted(filter(_is_valid_name, values[:limit]))
        if values:
            own_proposal[name] = values
    texts = yield from gather_texts(json.dumps(own_proposal) if own_proposal else "", group)
    proposals = [json.loads(text) for text in texts if text]

    variables = dict(rows.variables)
    for name in categorical:
        proposed: list[str] = []
        for proposal in proposals:
            proposed += proposal.get(name, ())
        variables[name] = _recode(variables[name], analysis.listed_values(name), proposed)
        if group.version >= MINIMAL_WITHHOLDING:
            variables[name] = variables[name].in_line_order()
    recoded = replace(rows, variables=variables)
    names = [name for name in categorical if name != compared]
    notes += yield from _warn_of_merged_values(rows, recoded, names, group)
    return recoded


def _min_to_name_arm(group: Group) -> int:
    """Return how many patients a site needs in an unlisted arm to propose it."""
    equal_share = math.ceil(group.least_records / len(group.sites))
    return min(group.least_records, max(MIN_IN_NAMED_ARM, equal_share))


def _warn_of_merged_values(
    rows: Rows, recoded: Rows, names: list[str], group: Group
) -> Computation[list[Message]]:
    """Return a warning if OTHER has several values of one site, or values of several sites.

    Beside 0.3.0, a site knows only of its own."""
    counts = np.zeros(len(names), np.int64)
    for index, name in enumerate(names):
        variable = recoded.variables[name]
        is_other = variable.values == len(variable.levels) - 1
        distinct = np.unique(rows.variables[name].values[is_other])
        counts[index] = min(len(distinct), 2)  # none, one or several
    if names and group.checks_parts:
        counts = yield counts
    merged = ", ".join(name for name, count in zip(names, counts, strict=True) if count > 1)
    if not merged:
        return []
    text = (
        f"Rare values that the study does not list are merged into {OTHER}, in: {merged}. Its"
        " figures can mix values with opposite effects."
    )
    return [Message(text, remedy_for_unlisted(group))]


def _frequent_unlisted_values(
    rows: Rows, name: str, listed_count: int, min_records: int
) -> list[str]:
    """Return a column's unlisted values that enough patients have here, the most frequent first."""
    variable = rows.variables[name]
    levels = variable.levels  # the job's values come first, then this site's others
    # Count the patients at each level. The extra cell is for missing values.
    _, patients = rows.count_by_cell(variable.level_indices(), len(levels) + 1)
    unlisted = range(listed_count, len(levels))
    by_frequency = sorted(unlisted, key=lambda index: -patients[index])
    frequent = []
    for index in by_frequency:
        if patients[index] >= max(1, min_records):
            frequent.append(levels[index])
    return frequent


def _is_valid_name(value: str) -> bool:
    return value.isprintable() and len(value) <= MAX_NAME_LENGTH and value != OTHER


def _recode(variable: Variable, listed: tuple[str, ...], proposed: list[str]) -> Variable:
    """Give a variable the common levels: the job's, then the `proposed` ones, then OTHER."""
    exact = variable.column.exact
    levels: list[str] = []
    index_of: dict[str, int] = {}  # by normalised spelling, so that "East" and "east" are one
    for value in (*listed, *sorted(filter(_is_valid_name, proposed))):
        spelling = folded(value, exact=exact)
        if spelling not in index_of:
            index_of[spelling] = len(levels)
            levels.append(value)

    other_index = len(levels)
    new_indices = [
        index_of.get(folded(value, exact=exact), other_index) for value in variable.levels
    ]
    old_to_new = np.array([*new_indices, np.nan])  # the last entry keeps missing values missing
    return Variable(variable.column, old_to_new[variable.level_indices()], (*levels, OTHER))
