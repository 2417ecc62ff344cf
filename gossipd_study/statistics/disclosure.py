"""Lets each site check its own part of a total before it is sent.

Any site can subtract its own part from a total, and masks do not prevent that. So a cell is exposed
if, for some site, the other sites together have at least one patient in it, but fewer than the
threshold. With the threshold 10, the parts (40, 1), (40, 1, 0) and (40, 1, 1) are exposed; (40, 0),
(40, 30, 1) and (6, 6, 6) are not.

The sites agree on this with further totals, which reveal little:
- of two sites, each says only whether it objects to a *question*: a list of cells that are sent or
  withheld together;
- more sites count, under masks, how many of them have few and how many have enough patients in each
  cell. They add up small parts only where that leaves the answer open and three sites contribute.

Callers ask from coarse to fine, and never about the parts of an exposed cell: to ask for each value
whether a site's only death has it would reveal that record.

Release 0.3.0 knows none of these totals, so beside it nothing can be agreed (`Group.checks_parts`).
One of two sites then stops rather than send a small part. More sites rely on their masks.

`group.least_records` must be the same at all sites.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from numpy.typing import ArrayLike

from gossipd.messages import Message, Remedy
from gossipd_study.statistics.computation import Computation, Group, Integers, total_of_counts
from gossipd_study.statistics.figures import is_small
from gossipd_study.statistics.rows import Mask, Rows
from learner.errors import LearnerError

MIN_MASKED_SITES = 3  # of two contributors, each can subtract its own part

CANNOT_COARSEN = Message(
    "the other site would get figures of too few of your records, so they were not sent. A coarser"
    " table needs a study that both sites have begun with gossipd 0.4.0 or later",
    Remedy(
        "upgrade both sites, then run: gossipctl job repeat",
        page="have both sites upgraded, then ask the founder to repeat the study",
    ),
)


def too_few(min_records: int) -> str:
    """Return the reason for any coarsening. It names neither the site nor the value."""
    return f"a site could work out figures of under {min_records} records of the others"


def exposed(questions: Sequence[ArrayLike], group: Group) -> Computation[Mask]:
    """Agree which questions have an exposed cell; none has if the sites cannot agree.

    Each question is an array with this site's number of patients in each of its cells."""
    if not group.checks_parts or group.least_records <= 1 or not questions:
        return np.zeros(len(questions), np.bool_)
    parts = [np.asarray(question, np.int64).ravel() for question in questions]
    own = np.concatenate(parts)
    if group.is_masked:
        objects = yield from _objections_under_masks(own, group)
    else:
        objects = is_small(own, group.least_records)
    ends = np.cumsum([len(part) for part in parts])
    votes = yield np.array([cells.any() for cells in np.split(objects, ends[:-1])], np.int64)
    return votes > 0


def must_withhold(questions: Sequence[ArrayLike], group: Group) -> Computation[Mask]:
    """Agree as in `exposed`, about cells that are sent otherwise.

    Raises LearnerError if the sites cannot agree, and this site's part would be small and plain."""
    if not group.checks_parts and not group.is_masked:
        for question in questions:
            if is_small(np.asarray(question), group.least_records).any():
                raise LearnerError("job", CANNOT_COARSEN)
    return (yield from exposed(questions, group))


def _objections_under_masks(own: Integers, group: Group) -> Computation[Mask]:
    """Return the cells that this site finds exposed, among three or more sites."""
    min_records = group.least_records
    own_flags = np.array([is_small(own, min_records), own >= min_records], np.int64)
    small_sites, large_sites = yield from total_of_counts(own_flags)
    objects: Mask = (small_sites > 0) & (large_sites < 2)
    is_open = objects & (small_sites + large_sites >= MIN_MASKED_SITES)
    if is_open.any():
        capped = np.minimum(own[is_open], min_records)
        total = yield capped
        rest = total if group.trusts_masks else total - capped
        objects[is_open] = rest < min_records
    return objects


def patients_behind(rows: Rows, name: str) -> list[int]:
    """Count this site's patients in the two cells on which the sum of a numeric column rests.

    These are the patients with a number, and those who differ from a number that most rows have.
    If all doses but one are 0, their sum is that one dose."""
    values = rows.variables[name].values
    is_known = ~np.isnan(values)
    differs = is_known
    if is_known.any():
        is_usual = values == np.median(values[is_known])  # a majority's number is the median
        if 2 * is_usual.sum() > is_known.sum():
            differs = is_known & ~is_usual
    return [rows.patients_among(is_known), rows.patients_among(differs)]
