"""The runs of the benchmark, and its file of results."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path

POOLED = "pooled"
FEDAVG = "fedavg"
RELEASE = "0.7.0"
DEFAULT = "default"
UNDAMPED = "undamped"
METHODS = (POOLED, FEDAVG, RELEASE, DEFAULT, UNDAMPED)
RATES = ("constant", "falling")
# The steps of a turn, and gossipd's bits for each weight. FedAvg always sends whole models.
EXCHANGES = {"whole": (10, 0.0), "planned": (30, 3.0), "whole-30": (30, 0.0), "overlap": (30, 0.0)}
OVERLAP_STEPS = 20  # of the exchange "overlap". FedAvg has none


@dataclass(frozen=True, slots=True)
class Run:
    """One training."""

    task: str
    rate: str
    exchange: str
    method: str
    seed: int
    steps: int


Results = dict[Run, float | None]  # the score; None if training has diverged


def read_results(file: Path) -> Results:
    """Read the finished runs. Of two lines for one run, the later one counts."""
    lines = file.read_text().splitlines() if file.exists() else []
    return {Run(**entry["run"]): entry["score"] for entry in map(json.loads, lines)}


def record(file: Path, run: Run, score: float | None) -> None:
    """Append a result."""
    with file.open("a") as lines:
        lines.write(json.dumps({"run": asdict(run), "score": score}) + "\n")
