"""Keeps Table 1 from differing by a few records from one that other sites have computed before.

Masks hide a small site's part only while the sites stay the same. If it withdraws, or is added, the
two tables differ by exactly its records. So each site compares the sizes of the new table's groups
with those of the earlier tables that it knows (`Group.earlier_tables`), before any sum is sent.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product

import numpy as np

from gossipd.messages import Message
from gossipd_study.statistics.computation import Computation, Group, all_agree
from gossipd_study.statistics.disclosure import exposed
from gossipd_study.statistics.rows import Rows
from gossipd_study.statistics.table_one import for_counting

REASON = "it would differ by under {} records from that of an earlier run with other sites"


def safe_division(
    rows: Rows, by: str, group: Group, notes: list[Message]
) -> Computation[str | None]:
    """Return `by` if Table 1 may be divided by that column, and '' if not.

    Returns None if there may be no table at all. Explains either limit in `notes`."""
    if not group.checks_parts or (yield from all_agree(not group.earlier_tables)):
        return by
    reason = REASON.format(group.least_records)
    (size,) = yield np.array([len(rows)])
    is_near = any(_are_near([size], sizes[:1], group) for sizes in group.earlier_tables)
    if not (yield from all_agree(not is_near)):
        notes.append(Message(f"There is no Table 1: {reason}."))
        return None
    if not by:
        return by

    variable = for_counting(rows.variables[by])
    counts, patients = rows.count_by_cell(variable.level_indices(), len(variable.levels))
    if (yield from exposed([patients], group)).any():
        return by  # `table_one` finds that too, and says so
    totals = yield counts
    now = totals[totals > 0].tolist()
    is_near = any(_are_near(now, sizes[1:], group) for sizes in group.earlier_tables)
    if (yield from all_agree(not is_near)):
        return by
    notes.append(Message(f"Table 1 is not divided by {by}: in one group, {reason}."))
    return ""


def _are_near(now: Sequence[int], before: Sequence[int], group: Group) -> bool:
    """Whether a group's size has changed by a few. With other groups, any two may be the same."""
    pairs = zip(now, before, strict=True) if len(now) == len(before) else product(now, before)
    return any(0 < abs(new - old) < group.least_records for new, old in pairs)
