"""Check what `gossipctl compare` shows against the truth from fresh records.

    python -m benchmarks.honesty [--trials 200] [--study [--linear]] [SCENARIO …]

With --study, check the cross-validation that `gossipctl results` shows instead. Tables do not grow
there, so "a growing table" is more coin tosses. --linear replaces the drafted network by a briefly
trained linear model, which is cheap enough for hundreds of trials.

For each scenario:
- SHOWN − TRUE: the mean difference in the main figure (AUROC or R²), in points, for each model;
- COVERED: how often the intervals of all models contain the truth, for each figure, and for the
  gain of each joint model over the one alone;
- PAID: how often joining "has paid", in trials without a true gain, with one, and with one of
  0.08 to 0.12. The true gain differs from trial to trial, because the training records do.

The exit status is 1 if a bound does not hold.
"""

from __future__ import annotations

import argparse
import math
import statistics
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import torch

from benchmarks import harmful_neighbours
from benchmarks.honesty import study
from benchmarks.honesty.scenarios import SCENARIOS, TRUE_GAIN, Scenario
from benchmarks.honesty.trials import FIGURES, MODELS, Trial, trial
from cli.tables import percent, table

MAX_DIFFERENCE, MIN_COVERED, MAX_PAID_WITHOUT_GAIN, MAX_NAMED = 0.01, 0.92, 0.05, 0.02
MIN_FOUND = 0.7
WITHOUT, WITH, NEAR_GAIN = (-math.inf, 0.0), (0.0, math.inf), (0.08, 0.12)  # true gains
NEIGHBOURS = "neighbours"


@dataclass(frozen=True, slots=True)
class Summary:
    """Of a scenario's trials. `differences`: shown minus true, by model. `covered`: by figure.
    `verdicts`: each trial's true gain, and whether joining has paid."""

    scenario: Scenario
    records: float
    gain: float
    differences: dict[str, list[float]]
    covered: dict[str, list[bool]]
    verdicts: list[tuple[float, bool]]

    @classmethod
    def of(cls, scenario: Scenario, trials: Sequence[Trial]) -> Summary:
        """Coin tosses have no gain, whatever the noise of the fresh records says."""
        differences: dict[str, list[float]] = {name: [] for name in MODELS}
        covered: dict[str, list[bool]] = {}
        verdicts = []
        for one in trials:
            main = one.shown["main"]
            for name, truth in one.truth.items():
                model = one.shown["models"][name]
                differences[name].append(model["figures"][main]["value"] - truth[main])
                checks = {key: (model["figures"][key], truth[key]) for key in truth}
                if name != "alone":
                    checks["gain"] = (
                        model["over_alone"][main],
                        truth[main] - one.truth["alone"][main],
                    )
                for key, (shown, true) in checks.items():
                    if shown["low"] is not None:
                        covered.setdefault(key, []).append(shown["low"] <= true <= shown["high"])
            verdicts.append((one.gain if scenario.signal else 0.0, one.shown["verdict"] == "paid"))
        records = statistics.fmean(one.shown["records"] for one in trials)
        gain = statistics.fmean(one.gain for one in trials)
        return cls(scenario, records, gain, differences, covered, verdicts)

    def paid(self, above: float, most: float) -> list[bool]:
        """The verdicts of the trials with a true gain in this range."""
        return [has_paid for gain, has_paid in self.verdicts if above < gain <= most]

    def misses(self) -> Iterator[str]:
        """The bounds that do not hold."""
        for name, found in self.differences.items():
            if found and abs(statistics.fmean(found)) > MAX_DIFFERENCE:
                yield f"shown and true figures of the model '{name}' differ by more than a point"
        for name, covered in self.covered.items():
            if statistics.fmean(covered) < MIN_COVERED:
                yield f"the intervals of the {name} cover too seldom"
        without, near = self.paid(*WITHOUT), self.paid(*NEAR_GAIN)
        if sum(without) > MAX_PAID_WITHOUT_GAIN * len(without):
            yield "joining has paid too often without a gain"
        if self.scenario is TRUE_GAIN and sum(near) < MIN_FOUND * max(1, len(near)):
            yield "a gain of 0.1 is found too seldom"


def tables(summaries: Sequence[Summary]) -> str:
    """Differences with their standard errors, coverage and verdicts."""

    def mean(found: Sequence[float]) -> str | None:
        if len(found) < 2:
            return None
        error = statistics.stdev(found) / len(found) ** 0.5
        return f"{100 * statistics.fmean(found):+.2f} ± {100 * error:.2f}"

    def share(found: Sequence[bool] | None) -> str | None:
        return percent(statistics.fmean(found)) if found else None

    keys = (*FIGURES, "gain")
    rows: list[list[Any]] = [[], [], []]
    for one in summaries:
        name = one.scenario.name
        rows[0].append((name, round(one.records), *map(mean, one.differences.values())))
        rows[1].append((name, *(share(one.covered.get(key)) for key in keys)))
        verdicts = (one.paid(*gains) for gains in (WITHOUT, WITH, NEAR_GAIN))
        paid = (f"{sum(some)} of {len(some)}" for some in verdicts)
        rows[2].append((name, f"{one.gain:+.3f}", *paid))
    heads = (
        ("SHOWN − TRUE", "RECORDS", *map(str.upper, MODELS)),
        ("COVERED", *map(str.upper, keys)),
        ("PAID", "TRUE GAIN", "WITHOUT A GAIN", "WITH A GAIN", "OF ABOUT 0.1"),
    )
    return "\n\n".join(map(table, heads, rows))


def neighbours(trials: int) -> tuple[str, list[str]]:
    """How often a neighbour without effect is named, and the bounds that do not hold."""
    cases = {"built-in models": ("coin tosses", False), "a script's mean loss": ("noise", True)}
    named = {
        text: sum(harmful_neighbours.trial(s, case, is_mean=is_mean).named for s in range(trials))
        for text, (case, is_mean) in cases.items()
    }
    rows = [(text, f"{count} of {trials}") for text, count in named.items()]
    misses = [f"{text}: named too often" for text, n in named.items() if n > MAX_NAMED * trials]
    return table(("NEIGHBOUR WITHOUT EFFECT", "NAMED"), rows), misses


def main(arguments: list[str] | None = None) -> int:
    """Print the tables, and each bound that does not hold. Returns the exit status."""
    parser = argparse.ArgumentParser(
        prog="honesty", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    names = [*(scenario.name for scenario in SCENARIOS), NEIGHBOURS]
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"of {names}")
    parser.add_argument("--trials", type=int, default=200)
    parser.add_argument("--first", type=int, default=0, metavar="SEED", help="of the first trial")
    parser.add_argument("--study", action="store_true", help="check a study's evaluation")
    parser.add_argument("--linear", action="store_true", help="with --study: a cheap model")
    given = parser.parse_args(arguments)
    if given.linear and not given.study:
        parser.error("--linear needs --study")
    if (unknown := set(given.scenarios) - set(names)) or given.trials < 1:
        parser.error(f"there is no scenario {min(unknown)!r}" if unknown else "too few trials")
    torch.set_num_threads(1)
    chosen, summaries = given.scenarios or names, []
    run = partial(study.trial, is_linear=given.linear) if given.study else trial
    for scenario in (one for one in SCENARIOS if one.name in chosen):
        seeds = range(given.first, given.first + given.trials)
        summaries.append(Summary.of(scenario, [run(scenario, seed) for seed in seeds]))
        print(f"{scenario.name}: done after {time.process_time():.0f} CPU s", file=sys.stderr)
    if given.linear:
        print("With a linear model, not the drafted job.\n")
    print(tables(summaries))
    misses = [f"{one.scenario.name}: {miss}" for one in summaries for miss in one.misses()]
    if NEIGHBOURS in (given.scenarios if given.study else chosen):
        text, more = neighbours(given.trials)
        print(f"\n{text}")
        misses += more
    print("", *(misses or ["all bounds hold"]), sep="\n")
    return int(bool(misses))


if __name__ == "__main__":
    sys.exit(main())
