"""The tables of the finished runs, and the bounds.

Methods are compared only on the seeds that all of them have. A run that has diverged counts as an
accuracy of 0, or as an infinite loss.
"""

from __future__ import annotations

import math
import statistics
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace

from benchmarks.near_pooled.daemons import LARGE, LARGE_MB
from benchmarks.near_pooled.fragile import FRAGILE
from benchmarks.near_pooled.runs import METHODS, SIMULATED, STRESSES, Figures, Results, Run
from benchmarks.near_pooled.scripts import scores_loss
from benchmarks.near_pooled.tasks import TASKS
from cli.tables import table

OLD = "dpsgd"
NEW = "scaffold"
MIN_CLOSED = 0.7
MAX_POINTS_BEHIND = 0.5
MAX_LOSS_PERCENT_BEHIND = 1.0
MAX_BYTES_RATIO = 1.3
MAX_STEP_RATIO = 1.1


@dataclass(frozen=True, slots=True)
class Case:
    """The simulated runs of a task with so many owners under one stress: by method and seed."""

    task: str
    owners: int
    stress: str
    scores: dict[str, dict[int, float]]

    @property
    def name(self) -> str:
        """For a sentence."""
        return f"{self.task}, {self.owners} owners" + (f", {self.stress}" if self.stress else "")

    def seeds(self, methods: Sequence[str]) -> list[int]:
        """The seeds that all these methods have."""
        return sorted(set.intersection(*(set(self.scores.get(method, ())) for method in methods)))

    def means(self, *methods: str) -> list[float]:
        """Each method's mean over their common seeds; empty if there are none."""
        seeds = self.seeds(methods)
        if not seeds:
            return []
        return [statistics.fmean(self.scores[method][seed] for seed in seeds) for method in methods]

    def lead(self, method: str) -> float | None:
        """How much better than OLD a method is: in points, or in per cent of the loss."""
        if not (means := self.means(OLD, method)):
            return None
        old, new = means
        if not scores_loss(self.task):
            return new - old
        return 0.0 if new == old else 100 * (1 - new / old)


def cases_of(results: Results) -> list[Case]:
    """Group the simulated runs."""
    cases: dict[tuple[str, int, str], Case] = {}
    for run, figures in results.items():
        if run.part in SIMULATED:
            key = (run.task, run.owners, run.stress)
            case = cases.setdefault(key, Case(*key, scores={}))
            case.scores.setdefault(run.method, {})[run.seed] = _score(run, figures)
    order = [*TASKS, *FRAGILE, "", *STRESSES]
    return sorted(
        cases.values(),
        key=lambda case: (order.index(case.task), order.index(case.stress), case.owners),
    )


def closed_share(cases: Sequence[Case], method: str) -> float | None:
    """The share of the gap between OLD and pooled training that a method closes, with the gaps of
    all cases added up. None without runs, or if OLD is not behind."""
    gap = 0.0
    gain = 0.0
    for case in cases:
        if means := case.means("pooled", OLD, method):
            pooled, old, new = means
            sign = -1 if scores_loss(case.task) else 1
            gap += sign * (pooled - old)
            gain += sign * (new - old)
    return gain / gap if 0 < gap < math.inf else None


def print_report(results: Results) -> bool:
    """Print all tables. Returns whether the bounds hold, as far as they are measured."""
    fragile = [case for case in cases_of(results) if case.task in FRAGILE]
    cases = [case for case in cases_of(results) if case.task in TASKS]
    usual = [case for case in cases if not case.stress]
    _print_scores("Equal steps", usual)
    _print_scores("Under stress", [case for case in cases if case.stress])
    _print_scores("Fragile scripts", fragile)
    _print_daemons(results)
    verdicts = [
        *_check_gap(usual),
        *_check_worst(cases),
        *_check_harm(fragile, results),
        *_check_costs(results),
    ]
    print()
    for text, holds in verdicts:
        print(f"{text}: {'holds' if holds else 'MISSED'}")
    return all(holds for _, holds in verdicts)


def _score(run: Run, figures: Figures) -> float:
    if figures["score"] is None:
        return math.inf if scores_loss(run.task) else 0.0
    return float(figures["score"])


def _shown(task: str, score: float) -> str:
    return f"{score:.4f}" if scores_loss(task) else f"{score:.1f}"


def _percent(share: float | None) -> str | None:
    return None if share is None else f"{100 * share:.0f} %"


def _print_scores(title: str, cases: Sequence[Case]) -> None:
    if not cases:
        return
    methods = [method for method in METHODS if any(method in case.scores for case in cases)]
    rows = []
    for case in cases:
        measured = list(case.scores)
        means = dict(zip(measured, case.means(*measured), strict=False))
        scores = [_shown(case.task, means[name]) if name in means else None for name in methods]
        lead = case.lead(NEW)
        unit = " %" if scores_loss(case.task) else ""
        shown_lead = None if lead is None else f"{lead:+.1f}{unit}"
        rows.append([case.name, len(case.seeds(measured)), *scores, shown_lead])
    print(f"\n{title}: accuracy in per cent, or loss. LEAD is that of {NEW} over {OLD}.")
    print(table(["CASE", "SEEDS", *map(str.upper, methods), "LEAD"], rows))


def _check_gap(cases: Sequence[Case]) -> list[tuple[str, bool]]:
    """A task counts with at most 100 %, so that it cannot make up for another."""
    methods = [name for name in (NEW, "scaffold-equal") if closed_share(cases, name) is not None]
    rows = []
    counted = []
    for name, task in TASKS.items():
        own = [case for case in cases if case.task == name]
        if own and not task.is_iid:
            rows.append([name, *(_percent(closed_share(own, method)) for method in methods)])
            if (share := closed_share(own, NEW)) is not None:
                counted.append(min(1.0, share))
    if methods and rows:
        print(f"\nThe share of the gap between {OLD} and pooled training that is closed.")
        print(table(["TASK", *map(str.upper, methods)], rows))
    if not counted:
        return []
    mean = statistics.fmean(counted)
    text = f"gap closed, mean of {len(counted)} non-IID tasks: {_percent(mean)}"
    return [(f"{text} (at least {_percent(MIN_CLOSED)})", mean >= MIN_CLOSED)]


def _check_worst(cases: Sequence[Case]) -> list[tuple[str, bool]]:
    verdicts = []
    kinds = ((False, "points", MAX_POINTS_BEHIND), (True, "% of the loss", MAX_LOSS_PERCENT_BEHIND))
    for is_loss, unit, bound in kinds:
        leads = [
            (lead, case.name)
            for case in cases
            if scores_loss(case.task) == is_loss and (lead := case.lead(NEW)) is not None
        ]
        if leads:
            lead, name = min(leads)
            text = f"worst of {len(leads)} cases beside {OLD} ({name}): {lead:+.2f} {unit}"
            verdicts.append((f"{text} (at least -{bound:g})", lead >= -bound))
    return verdicts


def _check_harm(cases: Sequence[Case], results: Results) -> list[tuple[str, bool]]:
    """Name each case that is behind OLD. A run with daemons is compared with its own seed."""
    verdicts = []
    for case in cases:
        if len(case.seeds((OLD, NEW))) < 2:
            continue
        old_scores = case.scores[OLD]
        spread = max(old_scores.values()) - min(old_scores.values())
        old, new = case.means(OLD, NEW)
        excess = {case.name: new - old}
        for run, figures in results.items():
            is_of_case = (run.part, run.task, run.stress) == ("daemons", case.task, case.stress)
            if is_of_case and run.seed in old_scores:
                excess[f"daemons: {_name(run)}"] = _score(run, figures) - old_scores[run.seed]
        verdicts += [
            (f"{name}: {error:.4f} behind {OLD} (at most {spread:.4f})", error <= spread)
            for name, error in excess.items()
            if error > 0
        ]
    return verdicts


def _name(run: Run) -> str:
    parts = (run.task, run.stress, "with its loss" if run.reports_loss else "")
    return ", ".join(part for part in parts if part)


def _print_daemons(results: Results) -> None:
    rows = []
    for run, figures in results.items():
        if run.part != "daemons":
            continue
        method = figures["algorithm"]
        if method == NEW and figures["weighting"] == "equal":
            method = "scaffold-equal"
        part = "harm" if run.task in FRAGILE else "gap"
        simulated = results.get(replace(run, part=part, method=method, reports_loss=False))
        rows.append(
            [
                _name(run),
                run.method,
                f"{figures['algorithm']}, {figures['weighting']}",
                _shown(run.task, _score(run, figures)),
                _shown(run.task, _score(run, simulated)) if simulated else None,
            ]
        )
    if rows:
        print("\nThrough real daemons, beside the simulation with the same seed.")
        print(table(["TASK", "METHOD", "THE JOB HAD", "DAEMONS", "SIMULATED"], rows))


def _check_costs(results: Results) -> list[tuple[str, bool]]:
    """Each ratio is the median over the pairs of runs that ran side by side."""
    pairs: dict[str, list[tuple[Figures, Figures]]] = defaultdict(list)
    for run, figures in results.items():
        if run.part == "costs" and run.method == NEW and replace(run, method=OLD) in results:
            pairs[run.task].append((results[replace(run, method=OLD)], figures))
    rows = []
    verdicts = []
    for task, compared in pairs.items():
        for key, name, bound in _costs_of(task):
            old_cost = statistics.median(old[key] for old, _ in compared)
            new_cost = statistics.median(new[key] for _, new in compared)
            ratio = statistics.median(new[key] / old[key] for old, new in compared)
            rows.append([task, name, f"{old_cost:.2f}", f"{new_cost:.2f}", f"{ratio:.2f}"])
            if bound:
                text = f"{task}, {name}: {ratio:.2f} times {OLD}'s (at most {bound:g})"
                verdicts.append((text, ratio <= bound))
    if rows:
        print(f"\nCosts at one of two owners. The large model has {LARGE_MB:.0f} MB.")
        print(table(["TASK", "COST", OLD.upper(), NEW.upper(), "RATIO"], rows))
    return verdicts


def _costs_of(task: str) -> list[tuple[str, str, float | None]]:
    """The key of each figure, its name, and the bound of its ratio."""
    sent = ("round_bytes", "bytes of a round", MAX_BYTES_RATIO)
    if task == LARGE:
        return [
            sent,
            ("script_mb", "peak MB of the script", None),
            ("learner_mb", "peak MB of the learner", None),
        ]
    return [
        sent,
        ("script_ms", "CPU ms of the script a step", MAX_STEP_RATIO),
        ("daemon_ms", "CPU ms of daemon and learner a step", None),
    ]
