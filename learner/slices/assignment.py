"""Chooses the reducers, and deals the model's parts out to them.

Rules kept here:
- only the best-linked members reduce. If one member reaches all others, every change so arrives
  over a direct link, and none is passed on;
- a reducer uploads its result to all members, so a slow line gets no slice. A fast one gets a
  double slice, if fast lines add enough to the reducers' joint speed;
- parts move as seldom as possible, because a reducer keeps a remainder for each of its parts.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from statistics import median_high

from learner.job.plans import MAX_OWNERS

SLOW_SHARE = 0.5  # a line is slow below this fraction of the median one
MIN_SPEEDUP = 1.2  # the gain in the results' speed that is worth a move or a double slice; a guess


def assign(
    reach: Mapping[str, int], rates: Mapping[str, float], *, before: Sequence[str]
) -> list[str]:
    """Return the reducer of each part.

    `reach` has the candidates, each with the number of members that it reaches. `rates` has the
    lines that have been measured. `before` has each part's last reducer, or ''.
    """
    best_reach = max(reach.values())
    linked = sorted(member for member in reach if reach[member] == best_reach)
    usual_rate = median_high([rates[member] for member in linked if member in rates] or [1.0])
    speeds = {member: rates.get(member, usual_rate) / usual_rate for member in linked}
    fastest = sorted(linked, key=speeds.__getitem__, reverse=True)[:MAX_OWNERS]
    # A line that looks far faster than the usual one may only have let a burst pass.
    usable = {
        member: min(speeds[member], 1 / SLOW_SHARE)
        for member in fastest
        if speeds[member] >= SLOW_SHARE
    }
    # Measurements of equal lines differ, so only a clearly faster line gets more.
    rounded = {member: max(1, math.floor(speed)) for member, speed in usable.items()}
    # A double slice gains little among many reducers, and delays all if its line only seemed fast.
    # So compare the speeds: a gain from the rounding to whole parts is not worth that risk.
    if sum(rounded.values()) < MIN_SPEEDUP * len(rounded):
        rounded = dict.fromkeys(rounded, 1)
    quotas = _quotas(rounded, len(before))
    last = Counter(before)
    may_stay = last.keys() <= usable.keys()
    if may_stay and _duration(last, usable) < MIN_SPEEDUP * _duration(quotas, usable):
        return list(before)
    return _deal(quotas, before)


def _quotas(speeds: Mapping[str, float], parts: int) -> Counter[str]:
    """Give each part to the member that would have uploaded it first."""
    quotas = Counter[str]()
    for _ in range(parts):
        quotas[min(speeds, key=lambda member: (quotas[member] + 1) / speeds[member])] += 1
    return quotas


def _duration(quotas: Mapping[str, int], speeds: Mapping[str, float]) -> float:
    return max(count / speeds[member] for member, count in quotas.items())


def _deal(quotas: Counter[str], before: Sequence[str]) -> list[str]:
    """Leave each reducer as many of its parts as it may keep. The others go round, so that each
    slice has some of every layer."""
    free = quotas.copy()
    reducers = []
    for reducer in before:
        reducers.append(reducer if free[reducer] else "")
        if free[reducer]:
            free[reducer] -= 1
    for part, reducer in enumerate(reducers):
        if not reducer:
            reducers[part] = max(sorted(free), key=free.__getitem__)
            free[reducers[part]] -= 1
    return reducers
