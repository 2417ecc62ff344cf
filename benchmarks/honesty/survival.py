"""Check the figures of a time to an event against the truth of simulated patients.

    python -m benchmarks.honesty.survival [--trials 300] [--fresh 200000]

Two fixed models see a patient's true score with less and with more noise. For each scenario:
- SHOWN: how often the held-out records are enough for intervals;
- C-INDEX, GAIN: how often the 95 % intervals of both models' C-index, and of their difference,
  contain the figure of 200,000 fresh patients;
- LOSS: the same for the loss. It grows with the records, so its truth is the mean of all trials;
- AHEAD: how often a model that knows nothing counts as better than the constant answer.
"""

from __future__ import annotations

import argparse
import statistics
from collections.abc import Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from cli.tables import percent, table
from gossipd.tasks import task_named
from gossipd.tasks.intervals import POSITIVE, SHARE, Blocks, Estimate, difference, estimate
from gossipd.tasks.lead import lead
from gossipd.tasks.scoring import Predictions, Scoring
from learner.metadata.constant_answer import LEAD

SCORING = Scoring.of(task_named("survival"))
NOISES, FRESH, MIN_COVERED = (0.5, 1.5), 200_000, 0.92


@dataclass(frozen=True, slots=True)
class Scenario:
    """Follow-up ends at an even time up to `longest`; times are rounded down to `step`."""

    name: str
    patients: int
    longest: float
    step: float = 0.0
    rows_each: int = 1

    def drawn(self, count: int, random: torch.Generator) -> tuple[list[Tensor], Tensor, Tensor]:
        """The outputs of both models, the targets and the groups of so many patients."""
        score = torch.randn(count, generator=random)
        time = torch.empty(count).exponential_(generator=random) / score.exp()
        end = self.longest * torch.rand(count, generator=random)
        seen = time.minimum(end)
        seen = (seen / self.step).floor() if self.step else seen
        groups = torch.arange(count).repeat(self.rows_each)
        noise = torch.randn(len(NOISES), len(groups), generator=random)
        outputs = [(score[groups] + s * one)[:, None] for s, one in zip(NOISES, noise, strict=True)]
        return outputs, torch.stack([seen, (time <= end).float()], 1)[groups], groups


SCENARIOS = (
    Scenario("50 patients, 15 % events", 50, 0.25),
    Scenario("200 patients, 15 % events", 200, 0.25),
    Scenario("100 patients, 55 % events, 4 times", 100, 2.0, step=0.5),
    Scenario("60 patients with 5 rows each", 60, 2.0, rows_each=5),
)


def measured(scenario: Scenario, trials: int, fresh: int = FRESH) -> list[float]:
    """The shares in the order of the module's description."""
    random = torch.Generator().manual_seed(0)
    outputs, y, _ = scenario.drawn(fresh // scenario.rows_each, random)
    truths = [SCORING.figure("c_index", Predictions(one, y)) for one in outputs]
    indices, gains, losses, ahead = [], [], [], []
    for _ in range(trials):
        outputs, y, groups = scenario.drawn(scenario.patients, random)
        blind = Predictions(torch.randn(scenario.patients, 1, generator=random)[groups], y, groups)
        ahead.append(lead(SCORING.task, blind, SCORING.constant(blind, y)) >= LEAD)
        blocks = Blocks(y, groups, SCORING.task.strata(y))
        spreads = [blocks.spreads(_figures, one) for one in outputs]
        if "c_index" in spreads[0]:
            both = [one["c_index"] for one in spreads]
            indices += [(estimate(one, SHARE), t) for one, t in zip(both, truths, strict=True)]
            gains.append((difference(both[0], both[1], SHARE), truths[0] - truths[1]))
            losses.append(estimate(spreads[0]["loss"], POSITIVE))
    usual = statistics.fmean(loss.value for loss in losses)
    covered = map(_covered, (indices, gains, [(loss, usual) for loss in losses]))
    return [sum(gain.holds for gain, _ in gains) / trials, *covered, statistics.fmean(ahead)]


def _figures(outputs: Tensor, y: Tensor) -> dict[str, float]:
    return SCORING.figures(Predictions(outputs, y))


def _covered(pairs: Sequence[tuple[Estimate, float]]) -> float:
    return statistics.fmean(one.low <= truth <= one.high for one, truth in pairs if one.holds)


def main(arguments: list[str] | None = None) -> int:
    """Print the table. Returns 1 if intervals cover too rarely."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--trials", type=int, default=300)
    parser.add_argument("--fresh", type=int, default=FRESH, help="records that give the truth")
    given = parser.parse_args(arguments)
    found = {one.name: measured(one, given.trials, given.fresh) for one in SCENARIOS}
    head = "SCENARIO", "SHOWN", "C-INDEX", "GAIN", "LOSS", "AHEAD"
    print(table(head, [(name, *map(percent, shares)) for name, shares in found.items()]))
    return int(any(min(shares[1:4]) < MIN_COVERED for shares in found.values()))


if __name__ == "__main__":
    raise SystemExit(main())
