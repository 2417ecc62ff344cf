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
MAX_BEHIND = 4  # cases
COLLAPSE = 0.5  # a run with less than this share of FedAvg's lowest accuracy has collapsed

Cases = Mapping[tuple[str, str, str], Mapping[str, Sequence[float]]]  # each method's scores


def is_behind(task: str, scores: Sequence[float], baseline: Sequence[float]) -> bool:
    """Whether the mean is worse than the bound allows."""
    if scores_error(task):
        return fmean(scores) > (1 + MAX_ERROR_SHARE) * fmean(baseline)
    return fmean(scores) < fmean(baseline) - MAX_POINTS


def print_report(results: Results) -> bool:
    """Print a row for each task, rate and exchange. Return whether the bounds hold."""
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
    return _print_verdicts(cases)


def _print_verdicts(cases: Cases) -> bool:
    compared = {
        case: scores for case, scores in cases.items() if {DEFAULT, FEDAVG} <= scores.keys()
    }
    behind = [task for (task, _, _), scores in compared.items() if FEDAVG in _better(task, scores)]
    with_iid_data = sum(task.startswith("iid-") for task in behind)
    collapsed = sum(_has_collapsed(task, scores) for (task, _, _), scores in compared.items())
    print(
        f"\nThe default is behind FedAvg in {len(behind)} of {len(compared)} cases (bound:"
        f" {MAX_BEHIND}), {with_iid_data} of them with IID data. It collapses in {collapsed}."
    )
    holds = len(behind) <= MAX_BEHIND and not with_iid_data and not collapsed

    accuracies = [
        scores
        for (task, _, _), scores in compared.items()
        if RELEASE in scores and not scores_error(task)
    ]
    if not accuracies:
        return holds
    means = {
        method: fmean(fmean(scores[method]) for scores in accuracies)
        for method in (FEDAVG, RELEASE, DEFAULT)
    }
    print("Mean accuracy:", ", ".join(f"{method} {mean:.1f}" for method, mean in means.items()))
    return holds and means[DEFAULT] >= means[RELEASE]


def _has_collapsed(task: str, scores: Mapping[str, Sequence[float]]) -> bool:
    """Whether one seed has diverged or has hardly learnt, although FedAvg learns with all seeds."""
    if scores_error(task):
        return max(scores[FEDAVG]) < max(scores[DEFAULT]) == math.inf
    return min(scores[DEFAULT]) < COLLAPSE * min(scores[FEDAVG])


def _better(task: str, scores: Mapping[str, Sequence[float]]) -> list[str]:
    """Name the baselines that the default is behind."""
    baselines = [name for name in (FEDAVG, RELEASE) if name in scores and DEFAULT in scores]
    return [name for name in baselines if is_behind(task, scores[DEFAULT], scores[name])]
