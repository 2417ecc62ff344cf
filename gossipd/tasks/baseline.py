"""Estimates a survival model's baseline hazard, which turns scores into ratios and risks.

Cox's loss only compares records with each other, so the model does not know how frequent the event
is. So each site estimates the baseline from its own training records when it exports a model. The
exported file may leave the site, so it must not reveal single patients:
- the times are round numbers, never the times of records, and the hazards are rounded;
- between two successive times, at least `least` patients had the event, and at least `least`
  patients were followed up to the last time. A group of records counts as one patient.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from torch import Tensor

MAX_TIMES = 4  # if more times qualify, the latest are kept
MIN_EVENTS = 5  # a lower `least` is raised to this for the choice of the times
USUAL_TIMES = {
    "days": (7, 30, 90, 180, 365, 730, 1095, 1825, 3650, 7300),
    "weeks": (1, 4, 12, 26, 52, 104, 156, 260, 520),
    "months": (1, 3, 6, 12, 24, 36, 60, 120, 240),
    "years": (0.5, 1, 2, 3, 5, 10, 20, 30),
}
# For an unknown unit: 1, 2 and 5 times the powers of ten.
ROUND_TIMES = tuple(float(f"{digit}e{power}") for power in range(-3, 12) for digit in (1, 2, 5))


@dataclass(frozen=True, slots=True)
class Baseline:
    """The baseline hazard at one site.

    - `typical`: the mean score of the site's training records;
    - `hazards`: pairs of a time and the cumulative hazard until then, for a record with the typical
      score;
    - `unit`: the unit of the times, or '' if it is unknown.
    """

    typical: float
    hazards: tuple[tuple[float, float], ...] = ()
    unit: str = ""

    @classmethod
    def fitted(
        cls, score: Tensor, y: Tensor, groups: Tensor, *, unit: str, least: int
    ) -> Baseline | None:
        """Estimate the baseline from the training records: their scores [n], their targets [n, 2]
        (time and event), and their group ids [n]. Returns None if there are fewer than `least`
        groups, or if a score is not finite.
        """
        from gossipd.tasks.hazards import log_cumulative_hazard

        if len(set(groups.tolist())) < least or not score.isfinite().all():
            return None
        typical = round(float(score.mean()), 2)
        times = [*_times(y, groups, unit, max(least, MIN_EVENTS))][-MAX_TIMES:]
        hazards = log_cumulative_hazard(score - typical, y[:, 0], y[:, 1], y.new_tensor(times))
        rounded = (float(f"{hazard:.2g}") for hazard in hazards.exp().tolist())
        return cls(typical, tuple(zip(times, rounded, strict=True)), unit)

    @classmethod
    def read(cls, table: Any) -> Baseline:
        """Read it from the metadata of a model's file. Raises ValueError."""
        try:
            hazards = tuple((float(time), float(hazard)) for time, hazard in table["hazards"])
            baseline = cls(float(table["typical"]), hazards[:MAX_TIMES], str(table["unit"])[:80])
            are_hazards_valid = all(0 <= value < math.inf for pair in hazards for value in pair)
            if math.isfinite(baseline.typical) and are_hazards_valid:
                return baseline
        except (KeyError, TypeError, ValueError, OverflowError):
            pass
        raise ValueError("the model's file is damaged: its baseline cannot be read")

    def names(self) -> list[str]:
        """Return the names of the risks, such as 'risk by 365 days'."""
        form = "risk by {time:g} {unit}" if self.unit else "risk by time {time:g}"
        return [form.format(time=time, unit=self.unit) for time, _ in self.hazards]


def unit_of(name: str, column: Mapping[str, Any]) -> str:
    """Return the unit of a column of times: from the column's setting `unit`, or else from a name
    such as 'os_months'. Returns '' if the unit is unknown.
    """
    words = re.findall(r"[a-z]+", (column.get("unit") or name).lower())
    known = [unit for unit in USUAL_TIMES if unit in words or unit[:-1] in words]
    return known[0] if len(known) == 1 else str(column.get("unit", ""))


def _times(y: Tensor, groups: Tensor, unit: str, least: int) -> Iterator[float]:
    """Yield the round times that satisfy the privacy rules at the top of this module."""
    time = y[:, 0]
    is_event = y[:, 1] > 0
    previous = -1.0  # the time that was yielded last
    for until in USUAL_TIMES.get(unit, ROUND_TIMES):
        patients_followed = len(set(groups[time >= until].tolist()))
        if patients_followed < least:
            return
        is_new_event = is_event & (time > previous) & (time <= until)
        patients_with_event = len(set(groups[is_new_event].tolist()))
        if patients_with_event >= least:
            previous = float(until)
            yield previous
