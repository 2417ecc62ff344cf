"""The runs of the benchmark, and its file of results.

In the comparison in *equal time*, the unit of time is one step, and a whole compressed exchange
takes E steps. The streamed plan has turns of E steps, and waits only for its last exchange. The
other methods have turns of 2E steps, and wait for each exchange. So in the time of k such turns and
their exchanges, they take 2kE steps, and the streamed plan takes (3k − 1)E, like pooled training.
"""

from __future__ import annotations

import json
import math
from dataclasses import asdict, dataclass
from pathlib import Path

from benchmarks.quality.tasks import DEEP_TASKS

POOLED = "pooled"
FEDAVG = "fedavg"
DILOCO = "diloco"
DEFAULT = "default"
UNDAMPED = "undamped"
WAITING = "waiting"
STREAMED = "streamed"
GROUP_NORM = "fedavg-groupnorm"
OWN_STATISTICS = "own-statistics"
METHODS = (POOLED, FEDAVG, GROUP_NORM, DILOCO, DEFAULT, UNDAMPED, WAITING, OWN_STATISTICS, STREAMED)
ON_REQUEST = (UNDAMPED, GROUP_NORM, OWN_STATISTICS)
NEVER_WAITING = (POOLED, OWN_STATISTICS, STREAMED)  # in equal time
RATES = ("constant", "falling")

EQUAL_TIME = "equal-time"
# The exchanges that are compared at equal steps, with the steps of a turn.
TURN_STEPS = {"whole": 10, "planned": 30, "whole-30": 30}
# The methods that each exchange can run.
EXCHANGES = {
    "whole": (POOLED, FEDAVG, DEFAULT, UNDAMPED),
    "planned": (FEDAVG, DEFAULT, UNDAMPED),
    "whole-30": (FEDAVG, DEFAULT, UNDAMPED),
    EQUAL_TIME: (FEDAVG, GROUP_NORM, DILOCO, WAITING, *NEVER_WAITING),
}
EXCHANGE_STEPS = 16  # E
DEEP_EXCHANGE_STEPS = 24  # E for the deep tasks


@dataclass(frozen=True, slots=True)
class Run:
    """One training."""

    task: str
    rate: str
    exchange: str
    method: str
    seed: int
    steps: int  # In equal time, this is the time. It is rounded up to whole turns.

    @property
    def turn_steps(self) -> int:
        """The steps between two exchanges of a weight."""
        if self.exchange != EQUAL_TIME:
            return TURN_STEPS[self.exchange]
        return self._exchange_steps if self.method in NEVER_WAITING else 2 * self._exchange_steps

    @property
    def turns(self) -> int:
        """The number of turns."""
        if self.exchange != EQUAL_TIME:
            return self.steps // self.turn_steps
        waiting_turns = math.ceil(self.steps / (3 * self._exchange_steps))
        return 3 * waiting_turns - 1 if self.method in NEVER_WAITING else waiting_turns

    @property
    def _exchange_steps(self) -> int:
        return DEEP_EXCHANGE_STEPS if self.task in DEEP_TASKS else EXCHANGE_STEPS


Results = dict[Run, float | None]  # the score; None if training has diverged


def read_results(file: Path) -> Results:
    """Read the finished runs. Of two lines for one run, the later one counts."""
    lines = file.read_text().splitlines() if file.exists() else []
    return {Run(**entry["run"]): entry["score"] for entry in map(json.loads, lines)}


def record(file: Path, run: Run, score: float | None) -> None:
    """Append a result."""
    with file.open("a") as lines:
        lines.write(json.dumps({"run": asdict(run), "score": score}) + "\n")
