"""Prints the scores, and says where gossipd is behind a baseline."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from statistics import fmean

from benchmarks.quality.runs import (
    DEFAULT,
    DILOCO,
    EQUAL_TIME,
    FEDAVG,
    GROUP_NORM,
    METHODS,
    OWN_STATISTICS,
    POOLED,
    STREAMED,
    WAITING,
    Results,
)
from benchmarks.quality.tasks import DEEP_TASKS, LATER_TASKS, scores_error, steps_of

MAX_POINTS = 2.0
MAX_ERROR_SHARE = 0.05
MAX_BEHIND = 4  # cases
COLLAPSE = 0.5  # a run with less than this share of a baseline's lowest accuracy has collapsed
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
    in_equal_time = {case: scores for case, scores in cases.items() if case[2] == EQUAL_TIME}
    at_equal_steps = {case: scores for case, scores in cases.items() if case[2] != EQUAL_TIME}
    holds = True
    if at_equal_steps:
        _print_tables(at_equal_steps, DEFAULT)
        holds &= _print_verdict_on_default(at_equal_steps)
        if all(run.steps == steps_of(run.task) for run in results):
            holds &= _print_leads(at_equal_steps)
    if in_equal_time:
        _print_tables(in_equal_time, STREAMED)
        holds &= _print_verdict_on_streaming(in_equal_time)
    return holds


def _print_tables(cases: Cases, judged: str) -> None:
    """Print the mean scores. The last column names the baselines that `judged` is behind."""
    methods = [method for method in METHODS if any(method in scores for scores in cases.values())]
    for title in dict.fromkeys(_title_of(task) for task, _, _ in cases):
        print(f"\n{title}:\n\n| task | rate | exchange | {' | '.join(methods)} | behind |")
        print(f"|---|---|---|{'--:|' * len(methods)}---|")
        for case, scores in cases.items():
            if _title_of(case[0]) != title:
                continue
            cells = [_cell(scores, method) for method in methods]
            better = ", ".join(_better_than(judged, case[0], scores))
            print(f"| {' | '.join([*case, *cells, better])} |")


def _cell(scores: Mapping[str, Sequence[float]], method: str) -> str:
    """Write a method's mean, and in brackets how much higher it is than that of pooled training."""
    if method not in scores:
        return ""
    mean = fmean(scores[method])
    if method == POOLED or POOLED not in scores:
        return f"{mean:.4g}"
    return f"{mean:.4g} ({mean - fmean(scores[POOLED]):+.2g})"


def _title_of(task: str) -> str:
    if task in DEEP_TASKS:
        return "Deep tasks"
    return "Tasks added after the constants were frozen" if task in LATER_TASKS else "Tasks"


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


def _print_verdict_on_default(cases: Cases) -> bool:
    compared = _with_both(cases, DEFAULT, FEDAVG)
    behind = _tasks_behind(compared, DEFAULT, FEDAVG)
    with_iid_data = sum(task.startswith("iid-") for task in behind)
    collapsed = _count_collapses(compared, DEFAULT)
    print(
        f"\nThe default is behind FedAvg in {len(behind)} of {len(compared)} cases (bound:"
        f" {MAX_BEHIND}), {with_iid_data} of them with IID data. It collapses in {collapsed}."
    )
    _print_mean_accuracies(compared)
    return len(behind) <= MAX_BEHIND and not with_iid_data and not collapsed


def _print_verdict_on_streaming(cases: Cases) -> bool:
    compared = _with_both(cases, STREAMED, WAITING)
    behind = _tasks_behind(compared, STREAMED, WAITING)
    collapsed = _count_collapses(cases, STREAMED)
    print(
        f"\nStreaming is behind the waiting plan in {len(behind)} of {len(compared)} cases (bound:"
        f" {MAX_BEHIND}). It collapses in {collapsed}."
    )
    _print_mean_accuracies(cases)
    return len(behind) <= MAX_BEHIND and not collapsed


def _print_mean_accuracies(cases: Cases) -> None:
    """Print the mean of each method that has run all cases with an accuracy."""
    accuracies = [scores for (task, _, _), scores in cases.items() if not scores_error(task)]
    if not accuracies:
        return
    means = [
        f"{method} {fmean(fmean(scores[method]) for scores in accuracies):.1f}"
        for method in METHODS
        if all(method in scores for scores in accuracies)
    ]
    print(f"Mean accuracy in {len(accuracies)} cases: {', '.join(means)}")


def _with_both(cases: Cases, method: str, baseline: str) -> Cases:
    return {case: scores for case, scores in cases.items() if {method, baseline} <= scores.keys()}


def _tasks_behind(cases: Cases, method: str, baseline: str) -> list[str]:
    """Name the task of each case in which `method` is behind `baseline`."""
    return [
        task
        for (task, _, _), scores in cases.items()
        if is_behind(task, scores[method], scores[baseline])
    ]


def _count_collapses(cases: Cases, method: str) -> int:
    return sum(
        any(_has_collapsed(task, scores[method], scores[name]) for name in _baselines(scores))
        for (task, _, _), scores in cases.items()
        if method in scores
    )


def _has_collapsed(task: str, scores: Sequence[float], baseline: Sequence[float]) -> bool:
    """Whether one seed has diverged or has hardly learnt, although the baseline learns with all."""
    if scores_error(task):
        return max(baseline) < max(scores) == math.inf
    return min(scores) < COLLAPSE * min(baseline)


def _baselines(scores: Mapping[str, Sequence[float]]) -> list[str]:
    return [
        name for name in (FEDAVG, GROUP_NORM, DILOCO, WAITING, OWN_STATISTICS) if name in scores
    ]


def _better_than(method: str, task: str, scores: Mapping[str, Sequence[float]]) -> list[str]:
    """Name the baselines that `method` is behind."""
    if method not in scores:
        return []
    return [name for name in _baselines(scores) if is_behind(task, scores[method], scores[name])]
