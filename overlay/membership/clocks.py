"""Compares this machine's clock with its neighbours', because certificates and tickets expire.

Rules kept here:
- each neighbour sends its time when a link opens, and then every CLOCK_INTERVAL_S. Each such
  message gives a *reading*;
- the result is the median of the differences. So with three or more neighbours, a single malicious
  neighbour can neither cause nor hide a difference. With an even number of readings, the middle
  value that is nearer to zero counts;
- a reading is ignored if this machine was suspended or its clock was set since then.

`wall_s` is in Unix seconds.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterable
from dataclasses import dataclass

CLOCK_INTERVAL_S = 60.0
# Kerberos' "acceptable clock skew" (RFC 4120, section 8.2).
TOLERATED_S = 300.0
# If the difference between the wall clock and the monotonic clock changes by more than this, the
# machine was suspended or its clock was set.
MAX_OFFSET_CHANGE_S = 5.0


@dataclass(frozen=True, slots=True)
class Reading:
    """One comparison with a neighbour's clock.

    - `ahead_s`: this machine's wall clock minus the neighbour's;
    - `offset_s`: this machine's wall clock minus its monotonic clock, at the time of the reading.
    """

    ahead_s: float
    offset_s: float


def read_clock(theirs_s: float, *, wall_s: float, monotonic_s: float) -> Reading:
    """The reading when a neighbour's time `theirs_s` arrives."""
    return Reading(wall_s - theirs_s, wall_s - monotonic_s)


def ahead_s(readings: Iterable[Reading], *, wall_s: float, monotonic_s: float) -> float | None:
    """How far this machine's clock is ahead of its neighbours' clocks, None without readings."""
    offset_s = wall_s - monotonic_s
    valid = [r.ahead_s for r in readings if abs(r.offset_s - offset_s) < MAX_OFFSET_CHANGE_S]
    if not valid:
        return None
    return min(statistics.median_low(valid), statistics.median_high(valid), key=abs)
