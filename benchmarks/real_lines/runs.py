"""The cases with their bounds, what a run measures, and the file of finished runs.

The file has one JSON object a line, and lines are only appended. So several processes can share
it. If a run is there twice, the later line counts.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

GOSSIPD = "gossipd"
RELEASE = "0.8.0"
FLOWER = "flower"
FEDAVG = "fedavg"
WAYS = (GOSSIPD, RELEASE, FLOWER, FEDAVG)
ROUND_STEPS = 10  # of the default job


@dataclass(frozen=True, slots=True)
class Case:
    """The conditions of a run, and its bounds."""

    slowness: tuple[int, ...]  # a factor for each owner's line
    # How far the final model may be behind that of loopback: in points, or in per cent of the loss.
    max_points: float | None = None
    max_loss_percent: float | None = None
    is_simulated: bool = False  # whether it runs in the laboratory, with computed times
    is_secure: bool = False  # whether the job has secure aggregation
    drops: int = 0  # how often the link between the first and the last owner drops
    min_share: float | None = None  # of the time in steps
    max_bits: float | None = None  # for each weight in one upload, if the plan has ENOUGH_BITS
    min_taking_part: float | None = None  # the share of the rounds, for each owner
    max_behind_four: float | None = None  # in points or per cent, when the case "four" has ended


CASES = {
    "two": Case((1, 1)),
    "four": Case((1, 1, 1, 1), 2.0, 3.0, min_share=0.92, max_bits=7.0),
    "eight": Case((1,) * 8, 3.0, 4.0, min_share=0.85, max_bits=7.0),
    "sixteen": Case((1,) * 16, min_share=0.85, max_bits=7.0),
    "thirty-two": Case((1,) * 32, is_simulated=True, max_behind_four=5.0),
    "secure": Case((1, 1, 1, 1), is_secure=True, min_share=0.35),
    "drops": Case((1, 1, 1, 1), drops=9, min_taking_part=0.9, max_behind_four=2.0),
    "one-slow": Case((1, 1, 1, 5), 4.0),
    "all-slow": Case((5, 5, 5, 5), 4.0),
}


@dataclass(frozen=True, slots=True)
class Run:
    """One training. Without `step_ms`, it runs on loopback and does not sleep. Only Flower and
    FedAvg have `round_steps`. FedAvg has the time in which gossipd has taken `steps`."""

    way: str
    case: str
    task: str
    steps: int
    step_ms: float
    seed: int
    round_steps: int = 0

    @property
    def owners(self) -> int:
        """How many train."""
        return len(CASES[self.case].slowness)

    @property
    def is_reference(self) -> bool:
        """Whether it runs on loopback."""
        return not self.step_ms

    @property
    def reference(self) -> Run:
        """The run on loopback with which this one is compared. Cases with equally many owners share
        it."""
        case = next(name for name, case in CASES.items() if len(case.slowness) == self.owners)
        return Run(GOSSIPD, case, self.task, self.steps, 0.0, self.seed)

    @property
    def of_gossipd(self) -> Run:
        """gossipd's run under the same conditions."""
        return replace(self, way=GOSSIPD, round_steps=0)

    @property
    def label(self) -> str:
        """Its name in the output, without the task."""
        if self.is_reference:
            return f"{self.case}, loopback"
        if self.round_steps:
            name = "Flower" if self.way == FLOWER else "FedAvg"
            return f"{self.case}, {name}, {self.round_steps} steps a round"
        return f"{self.case}, {self.way}"


@dataclass(frozen=True, slots=True)
class Figures:
    """What a run has measured. Times count from the first step of any owner."""

    total_s: float  # until the last owner has the final model
    share: float  # of the time in steps, at the worst owner
    step_ms: float  # the longest mean of an owner: above the padding if the machine is too busy
    steps: int  # the fewest that an owner has taken
    score: float | None  # of the worst final model; None if it has diverged, or is not scored
    # Seconds and score of each snapshot, for each owner or for Flower's server.
    curves: list[list[tuple[float, float | None]]]
    line_mb: list[float]  # each owner's upload as its shaper counts it, with all headers
    messages_mb: list[float] = field(default_factory=list)  # as each daemon reports them
    control_kbit: float = 0.0  # a second, since the start of the daemon that sends most
    plans: list[dict[str, int]] = field(default_factory=list)  # each owner's exchanges by plan
    missing: int = 0  # messages without which an owner has ended a round
    # An owner's upload in its median exchange, for each weight; of the owner that uploads most.
    exchange_bits: float = 0.0
    planned_bits: float = 0.0  # the mean of all owners' plans
    taking_part: float = 1.0  # the share of the rounds in which the worst owner was mixed
    lost_links: int = 0  # from the first step on, counted at both ends
    suspicions: int = 0  # how often any daemon has held a member to be suspect or dead
    busy: float = 0.0  # the share of the machine's CPU time that was in use, also by other work

    @property
    def has_plan(self) -> bool:
        """Whether any exchange was compressed or overlapped."""
        return any(self.plans)


Results = dict[Run, Figures]


def read_results(file: Path) -> Results:
    """Read the finished runs."""
    lines = file.read_text().splitlines() if file.exists() else []
    return {Run(**entry["run"]): Figures(**entry["figures"]) for entry in map(json.loads, lines)}


def record(file: Path, run: Run, figures: Figures) -> None:
    """Add a finished run."""
    with file.open("a") as lines:
        lines.write(json.dumps({"run": asdict(run), "figures": asdict(figures)}) + "\n")
