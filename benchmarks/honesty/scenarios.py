"""Tables whose truth is known, because more records of the same kind can be made."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import numpy
import pyarrow
import pyarrow.parquet

COLUMNS = 20  # so many that a network learns its training records by heart
TARGET = "outcome"


@dataclass(frozen=True, slots=True)
class Scenario:
    """An owner with so many `patients`, of `rows` similar rows each, and one partner. The outcome
    depends on a score of all columns with the deviation `signal`: 0 makes it a coin toss. `added`
    rows come after the first half of the training, at random places."""

    name: str
    patients: int = 500
    partner_patients: int = 500
    holdout: float = 0.4
    rows: int = 1
    signal: float = 0.0
    base: float = 0.0  # the log odds of a patient with the score 0
    is_value: bool = False
    added: int = 0
    model: str = "mlp"

    def table(self, patients: int, random: numpy.random.Generator, rows: int = 0) -> pyarrow.Table:
        """New patients, with the scenario's number of rows each unless `rows` says another."""
        rows = rows or self.rows
        x = random.normal(size=(patients, COLUMNS))
        score = self.base + self.signal * x.sum(1) / COLUMNS**0.5
        if self.is_value:  # days in hospital: skewed, and so are the errors
            y = (10 + 2 * score + random.gamma(2.0, 1.5, patients)).round(2)
        else:
            y = numpy.where(score > random.logistic(size=patients), "yes", "no")
        x = x.repeat(rows, 0)
        columns = {}
        if self.rows > 1:
            x += 0.1 * random.normal(size=x.shape)
            numbers = random.choice(10**7, patients, replace=False).repeat(rows)
            columns["patient_id"] = numpy.char.add("P", numbers.astype(str))
        columns |= {f"x{number:02}": values.round(3) for number, values in enumerate(x.T)}
        return pyarrow.table(columns | {TARGET: y.repeat(rows)})


TRUE_GAIN = Scenario(
    "a true gain", patients=227, partner_patients=4000, holdout=0.88, signal=3.0, model="linear"
)
SCENARIOS = (
    Scenario("coin tosses"),
    Scenario("coin tosses, groups", patients=400, partner_patients=100, rows=3),
    Scenario("a growing table", added=25),
    TRUE_GAIN,
    Scenario("a rare outcome", patients=1000, signal=1.2, base=-3.2),
    Scenario(
        "values",
        patients=350,
        partner_patients=3000,
        holdout=0.85,
        signal=1.0,
        is_value=True,
        model="linear",
    ),
)


def save(table: pyarrow.Table, file: Path) -> str:
    """Write a Parquet file, which is read faster than text. Returns it as a data source."""
    pyarrow.parquet.write_table(table, file)
    return f"csv:{file}"
