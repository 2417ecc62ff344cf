"""The drafted model for a table with about as many measurements as rows, or more.

Any model can separate such rows, and its logits then grow without end. So the model is linear, and
has a strong penalty. A step changes a row's output in proportion to the number of measurements, so
the rate falls with it. The constants are round numbers from a coarse grid (docs/measurements.md).

Predicted numbers keep the usual draft, which is as good as ridge regression on wide tables.
"""

from __future__ import annotations

from dataclasses import dataclass

from gossipd.inputs.columns import Columns, continuous
from gossipd.tasks import Task

FEWEST = 200  # measurements; yes/no columns and categories vary far less, and do not count
ROWS_A_MEASUREMENT = 2  # at most, in the founder's table
AT_FULL_RATE = 50  # measurements
PENALTY = 20.0  # times the task's
OPTIONS = "options = {hidden = 0, bends = false}  # linear: few rows for so many columns\n"


@dataclass(frozen=True, slots=True)
class Adjustment:
    """Factors for the task's rate and penalty, and a line of [model]."""

    rate: float = 1.0
    penalty: float = 1.0
    options: str = ""


def adjustment(columns: Columns, rows: int, task: Task) -> Adjustment:
    """For the network `table`; it changes nothing unless the table is wide."""
    measurements = len(continuous(columns))
    has_logits = task.gives_probabilities or task.has_events
    if not has_logits or measurements < max(FEWEST, rows / ROWS_A_MEASUREMENT):
        return Adjustment()
    return Adjustment(float(f"{AT_FULL_RATE / measurements:.2g}"), PENALTY, OPTIONS)
