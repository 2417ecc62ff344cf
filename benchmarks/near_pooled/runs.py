"""What is run, and the file of finished runs.

The file has one JSON object a line, and lines are only appended. So several processes can share
it, and an interrupted measurement goes on where it stopped. A line is a finished run, or it says
that the earlier runs of a method are forgotten.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Any

STEPS = 400
LOCAL_STEPS = 10
SIMULATED = ("gap", "stress", "harm")  # the parts without daemons
DEFAULT = "default"  # the method of a job that names no algorithm

# The settings of each method's job. On a complete graph, the weights by records are FedAvg's.
METHODS: dict[str, dict[str, Any]] = {
    "pooled": {"algorithm": {"name": "dpsgd"}},
    "fedavg": {
        "algorithm": {"name": "dpsgd", "weighting": "samples"},
        "gossip": {"topology": "complete"},
    },
    "dpsgd": {"algorithm": {"name": "dpsgd", "weighting": "equal"}},
    "scaffold": {"algorithm": {"name": "scaffold", "weighting": "samples"}},
    "scaffold-equal": {"algorithm": {"name": "scaffold", "weighting": "equal"}},
    DEFAULT: {},
}


@dataclass(frozen=True, slots=True)
class Stress:
    """How a run differs from the usual one. The owners that leave do so after a fifth of the
    steps. With `bits`, scaffold has a fixed plan: so many bits a weight, and so many steps of
    `overlap`."""

    local_steps: int = LOCAL_STEPS
    rate_factor: float = 1.0
    leaving_share: float = 0.0
    bits: float = 0.0
    overlap: int = 0


STRESSES = {
    "30-steps": Stress(local_steps=30),
    "50-steps": Stress(local_steps=50),
    "200-steps": Stress(local_steps=200),
    "10x-rate": Stress(rate_factor=10.0),
    "30-steps-10x-rate": Stress(local_steps=30, rate_factor=10.0),
    "quarter-gone": Stress(leaving_share=0.25),
    # What gossipd plans for four and for eight owners in `benchmarks.real_lines`.
    "plan": Stress(bits=3.0, overlap=9),
    "thin-plan": Stress(local_steps=20, bits=2.4, overlap=19),
}


@dataclass(frozen=True, slots=True)
class Run:
    """One training. `stress` is a key of STRESSES, or empty. Only the guard reads a reported loss,
    so that matters only with daemons."""

    part: str
    task: str
    method: str
    owners: int
    seed: int
    steps: int
    stress: str = ""
    reports_loss: bool = False

    @property
    def conditions(self) -> Stress:
        """What `stress` names."""
        return STRESSES[self.stress] if self.stress else Stress()

    @property
    def local_steps(self) -> int:
        """The steps of a round."""
        return min(self.conditions.local_steps, self.steps)

    @property
    def rounds(self) -> int:
        """How many whole rounds the steps give."""
        return self.steps // self.local_steps


Figures = dict[str, Any]
Results = dict[Run, Figures]


def read_results(file: Path) -> Results:
    """The finished runs."""
    results: Results = {}
    if not file.exists():
        return results
    for line in file.read_text().splitlines():
        entry = json.loads(line)
        if method := entry.get("forget"):
            results = {run: figures for run, figures in results.items() if run.method != method}
        else:
            run = Run(*(entry.pop(field.name) for field in fields(Run) if field.name in entry))
            results[run] = entry
    return results


def record(file: Path, run: Run, figures: Figures) -> None:
    """Add a finished run."""
    _append(file, asdict(run) | figures)


def forget(file: Path, method: str) -> None:
    """Let the runs of a method so far count as not done."""
    _append(file, {"forget": method})


def _append(file: Path, entry: dict[str, Any]) -> None:
    with file.open("a") as lines:
        lines.write(json.dumps(entry) + "\n")
