"""The *baseline* of a survival model: it turns a score into a hazard ratio and into risks by given
times.

Cox's loss leaves open how frequent the event is, so each site adds that from its own training
records when it exports a model. The file may leave the site, so these rules are kept:
- the times are round ones, never those of records, and the figures are rounded;
- between two times, at least `least` records or groups had the event, and as many were followed
  beyond the last one.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from torch import Tensor

MAX_TIMES = 4  # the latest are kept
MIN_EVENTS = 5  # events for a risk, also if the owner would let fewer out
USUAL_TIMES = {
    "days": (7, 30, 90, 180, 365, 730, 1095, 1825, 3650, 7300),
    "weeks": (1, 4, 12, 26, 52, 104, 156, 260, 520),
    "months": (1, 3, 6, 12, 24, 36, 60, 120, 240),
    "years": (0.5, 1, 2, 3, 5, 10, 20, 30),
}
ROUND_TIMES = tuple(float(f"{digit}e{power}") for power in range(-3, 12) for digit in (1, 2, 5))


@dataclass(frozen=True, slots=True)
class Baseline:
    """`typical` is the mean score of a site's training records. `hazards` are (time, the cumulative
    hazard of a record with that score until then). `unit` is that of the times, or ''."""

    typical: float
    hazards: tuple[tuple[float, float], ...] = ()
    unit: str = ""

    @classmethod
    def fitted(
        cls, score: Tensor, y: Tensor, groups: Tensor, *, unit: str, least: int
    ) -> Baseline | None:
        """Estimate it from the scores [n], targets [n, 2] and groups [n] of the training records.
        Returns None if they are too few, or the scores are not finite."""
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
            if math.isfinite(baseline.typical) and all(
                0 <= v < math.inf for h in hazards for v in h
            ):
                return baseline
        except (KeyError, TypeError, ValueError, OverflowError):
            pass
        raise ValueError("the model's file is damaged: its baseline cannot be read")

    def names(self) -> list[str]:
        """Return the names of the risks, such as 'risk by 365 days'."""
        form = "risk by {time:g} {unit}" if self.unit else "risk by time {time:g}"
        return [form.format(time=time, unit=self.unit) for time, _ in self.hazards]


def unit_of(name: str, column: Mapping[str, Any]) -> str:
    """The unit of a column of times: the job's, or the one in a name like 'os_months', or ''."""
    words = re.findall(r"[a-z]+", (column.get("unit") or name).lower())
    known = [unit for unit in USUAL_TIMES if unit in words or unit[:-1] in words]
    return known[0] if len(known) == 1 else str(column.get("unit", ""))


def _times(y: Tensor, groups: Tensor, unit: str, least: int) -> Iterator[float]:
    """The round times for which a risk may be given."""
    time = y[:, 0]
    is_event = y[:, 1] > 0
    last = -1.0
    for until in USUAL_TIMES.get(unit, ROUND_TIMES):
        if len(set(groups[time >= until].tolist())) < least:
            return
        if len(set(groups[is_event & (time > last) & (time <= until)].tolist())) >= least:
            last = float(until)
            yield last
