"""Prints the scores, and says where the default is behind a baseline."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from statistics import fmean

from benchmarks.quality.runs import DEFAULT, FEDAVG, METHODS, RELEASE, Results
from benchmarks.quality.tasks import LATER_TASKS, scores_error

MAX_POINTS = 2.0
MAX_ERROR_SHARE = 0.05


def is_behind(task: str, scores: Sequence[float], baseline: Sequence[float]) -> bool:
    """Whether the mean is worse than the bound allows, and than the baseline's seeds differ."""
    spread = max(baseline) - min(baseline)
    if scores_error(task):
        return fmean(scores) - fmean(baseline) > max(MAX_ERROR_SHARE * fmean(baseline), spread)
    return fmean(baseline) - fmean(scores) > max(MAX_POINTS, spread)


def print_report(results: Results) -> bool:
    """Print a row for each task, rate and exchange. Return whether the default is never behind."""
    cases: dict[tuple[str, str, str], dict[str, list[float]]] = defaultdict(
        lambda: defaultdict(list)
    )
    for run, score in results.items():
        diverged = math.inf if scores_error(run.task) else 0.0
        cases[run.task, run.rate, run.exchange][run.method].append(
            diverged if score is None else score
        )
    methods = [method for method in METHODS if any(run.method == method for run in results)]
    for title, is_later in (
        ("Tasks", False),
        ("Tasks added after the constants were frozen", True),
    ):
        shown = [case for case in cases if (case[0] in LATER_TASKS) == is_later]
        if shown:
            print(f"\n{title}:\n\n| task | rate | exchange | {' | '.join(methods)} | behind |")
            print(f"|---|---|---|{'--:|' * len(methods)}---|")
        for case in shown:
            scores = cases[case]
            cells = [f"{fmean(scores[name]):.4g}" if name in scores else "" for name in methods]
            print(f"| {' | '.join([*case, *cells, ', '.join(_better(case[0], scores))])} |")
    misses = sum(bool(_better(task, scores)) for (task, _, _), scores in cases.items())
    print(f"\nThe default is behind in {misses} of {len(cases)} cases.")
    return not misses


def _better(task: str, scores: Mapping[str, Sequence[float]]) -> list[str]:
    """Name the baselines that the default is behind."""
    baselines = [name for name in (FEDAVG, RELEASE) if name in scores and DEFAULT in scores]
    return [name for name in baselines if is_behind(task, scores[DEFAULT], scores[name])]
