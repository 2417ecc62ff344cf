"""The drafted model for a table with about as many measurements as rows, or more.

Any model can separate such rows, and its logits then grow without end. So the model is linear, and
has a strong L2 penalty. A step changes a row's output in proportion to the number of measurements,
so the learning rate falls with it. The constants are round numbers from a coarse grid.

Predicted numbers keep the usual draft, which is as good as ridge regression on wide tables.
"""

from __future__ import annotations

from dataclasses import dataclass

from gossipd.inputs.columns import Columns, continuous
from gossipd.tasks import Task

MIN_MEASUREMENTS = 200  # yes/no columns and categories vary far less, and do not count
MAX_ROWS_PER_MEASUREMENT = 2  # in the table from which the job is drafted
MEASUREMENTS_AT_FULL_RATE = 50
PENALTY_FACTOR = 20.0
# Turns off the hidden layer and the piecewise linear features (bends) of the network `table`.
LINEAR_OPTIONS = "options = {hidden = 0, bends = false}  # linear: few rows for so many columns\n"


@dataclass(frozen=True, slots=True)
class Adjustment:
    """Factors for the task's learning rate and penalty, and a further line of [model]."""

    rate_factor: float = 1.0
    penalty_factor: float = 1.0
    options_line: str = ""


def adjust_for_width(columns: Columns, rows: int, task: Task) -> Adjustment:
    """Return the changes to the default network for these columns; none unless they are many."""
    measurements = len(continuous(columns))
    is_wide = measurements >= MIN_MEASUREMENTS and rows <= MAX_ROWS_PER_MEASUREMENT * measurements
    has_logits = task.gives_probabilities or task.has_events  # events: survival risk scores
    if not is_wide or not has_logits:
        return Adjustment()
    rate_factor = float(f"{MEASUREMENTS_AT_FULL_RATE / measurements:.2g}")
    return Adjustment(rate_factor, PENALTY_FACTOR, LINEAR_OPTIONS)
