"""Prints the scores, and says where the default is behind a baseline."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from statistics import fmean

from benchmarks.quality.runs import DEFAULT, FEDAVG, METHODS, RELEASE, Results
from benchmarks.quality.tasks import LATER_TASKS, scores_error, steps_of

MAX_POINTS = 2.0
MAX_ERROR_SHARE = 0.05
MAX_BEHIND = 4  # cases
COLLAPSE = 0.5  # a run with less than this share of FedAvg's lowest accuracy has collapsed
# The least lead over FedAvg, in points or in per cent of its error, with each task's own steps.
# `adam-one-class` and `heads` lose theirs without the correction, and `short-sgd` without momentum.
MIN_LEADS = {
    ("adam-one-class", "falling", "whole"): 40.0,
    ("adam-one-class", "falling", "planned"): 6.0,
    ("disjoint", "falling", "whole"): 6.0,
    ("disjoint", "falling", "planned"): 6.0,
    ("short-sgd", "falling", "whole"): 10.0,
    ("short-sgd", "falling", "planned"): 8.0,
    ("heads", "falling", "whole"): 14.0,
    ("heads", "falling", "planned"): 33.0,
}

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
    holds = _print_verdicts(cases)
    has_own_steps = all(run.steps == steps_of(run.task) for run in results)
    return (not has_own_steps or _print_leads(cases)) and holds


def _print_leads(cases: Cases) -> bool:
    holds = True
    for case, min_lead in MIN_LEADS.items():
        if not {DEFAULT, FEDAVG} <= cases.get(case, {}).keys():
            continue
        default, fedavg = (fmean(cases[case][method]) for method in (DEFAULT, FEDAVG))
        lead = 100 * (1 - default / fedavg) if scores_error(case[0]) else default - fedavg
        verdict = "ok" if lead >= min_lead else "MISSED"
        print(f"{verdict:7}{', '.join(case)}: {lead:.1f} ahead of FedAvg, at least {min_lead:g}")
        holds &= lead >= min_lead
    return holds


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
