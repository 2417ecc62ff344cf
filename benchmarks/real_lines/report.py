"""Print the figures of the runs, and compare them with their bounds."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from benchmarks.real_lines.lines import upload_mbit
from benchmarks.real_lines.runs import (
    CASES,
    FEDAVG,
    FLOWER,
    GOSSIPD,
    RELEASE,
    Figures,
    Results,
    Run,
)
from benchmarks.real_lines.tasks import TASKS, model_bytes
from learner.job.planning import ENOUGH_BITS

MAX_TIME_RATIO = 1 / 2
MAX_CNN_TIME_RATIO = 0.15
MAX_STEPS_RATIO = 1.1  # of a run's time to that of its steps
# Longer steps would make the lines quicker in comparison, and the share in steps too good.
MAX_STEP_FACTOR = 1.1
# Final scores that are so close, in points or in per cent of the loss, count as equal.
EQUAL_SCORES = 0.5
COLUMNS = (
    "run",
    "steps",
    "up, Mbit/s",
    "time, s",
    "step, ms",
    "in steps",
    "score",
    "behind loopback",
    "bits an exchange",
    "messages, MB",
    "on the line, MB",
    "control, kbit/s",
    "missing messages",
    "lost links",
    "cores in use",
)


@dataclass(frozen=True, slots=True)
class Check:
    """A figure of a run beside its bound."""

    run: Run
    text: str
    holds: bool


def behind(task: str, score: float | None, reference: float | None) -> float:
    """How much worse a score is: in points, or in per cent of the loss. It is infinite if either
    model has diverged."""
    if score is None or reference is None:
        return math.inf
    if TASKS[task].scores_loss:
        return 100 * (score / reference - 1)
    return reference - score


def time_to_reach(task: str, figures: Figures, target: float | None) -> float:
    """The seconds until each owner has had a model with the `target` score; infinite if never."""
    return max(
        min((at for at, score in curve if behind(task, score, target) <= 0), default=math.inf)
        for curve in figures.curves
    )


def behind_at_end(task: str, figures: Figures, other: Figures) -> float:
    """How far the worst owner is behind the final model of the `other` run, when that ends."""
    gaps = []
    for curve in figures.curves:
        scores = [score for at, score in curve if at <= other.total_s]
        gaps.append(behind(task, scores[-1], other.score) if scores else math.inf)
    return max(gaps)


def runs_beside(run: Run, results: Results, *, way: str) -> Results:
    """The runs of another way under the same conditions, without those that have diverged."""
    return {
        other: figures
        for other, figures in results.items()
        if other == replace(run, way=way, round_steps=other.round_steps)
        and figures.score is not None
    }


def best_of(flower: Results) -> Run:
    """The quickest of the runs with the best final score."""
    best = [
        run
        for run, figures in flower.items()
        if all(
            behind(run.task, figures.score, other.score) <= EQUAL_SCORES
            for other in flower.values()
        )
    ]
    return min(best, key=lambda run: flower[run].total_s)


def check(run: Run, results: Results) -> list[Check]:
    """Compare a run with all bounds for which the results suffice."""
    figures = results[run]
    if run.is_reference:
        return [Check(run, "it must run without a plan", not figures.has_plan)]
    checks = []
    if figures.step_ms > MAX_STEP_FACTOR * run.step_ms:
        text = f"a step took {figures.step_ms:.0f} ms, not {run.step_ms:g}: the machine is too busy"
        checks.append(Check(run, text, holds=False))
    if run.way != GOSSIPD:
        return checks

    return [*checks, *_own_checks(run, figures), *_comparisons(run, results)]


def _own_checks(run: Run, figures: Figures) -> list[Check]:
    """Check the bounds that need no other run."""
    case = CASES[run.case]
    checks = []
    if not case.is_simulated:
        text = f"members were suspected {figures.suspicions} times, at most 0"
        checks.append(Check(run, text, not figures.suspicions))
    if case.min_share is not None:
        text = f"{figures.share:.1%} of the time in steps, at least {case.min_share:.0%}"
        checks.append(Check(run, text, figures.share >= case.min_share))
    if case.max_bits is not None:
        # The bound is about what the owners' number adds. A plan may fill a line that has room.
        max_bits = case.max_bits * max(1, figures.planned_bits / ENOUGH_BITS)
        text = f"{figures.exchange_bits:.2f} bits a weight and exchange, at most {max_bits:.3g}"
        checks.append(Check(run, text, figures.exchange_bits <= max_bits))
    if (bound := case.min_taking_part) is not None:
        text = f"each takes part in {figures.taking_part:.0%} of the rounds, at least {bound:.0%}"
        checks.append(Check(run, text, figures.taking_part >= bound))
    if figures.lost_links < case.drops:
        text = f"only {figures.lost_links} links were lost in {case.drops} drops"
        checks.append(Check(run, text, holds=False))
    return checks


def _comparisons(run: Run, results: Results) -> list[Check]:
    """Compare one of gossipd's runs with the other runs that there are."""
    figures = results[run]
    case = CASES[run.case]
    unit = _unit(run.task)
    checks = []
    bound = case.max_loss_percent if TASKS[run.task].scores_loss else case.max_points
    if bound is not None and run.reference in results:
        gap = behind(run.task, figures.score, results[run.reference].score)
        text = f"{gap:.2f} {unit} behind loopback, at most {bound:g}"
        checks.append(Check(run, text, gap <= bound))
    if case.max_behind_four is not None and (four := results.get(replace(run, case="four"))):
        gap = behind_at_end(run.task, figures, four)
        text = f"{gap:.2f} {unit} behind `four` in equal time, at most {case.max_behind_four:g}"
        checks.append(Check(run, text, gap <= case.max_behind_four))
    fedavg = runs_beside(run, results, way=FEDAVG)
    if not fedavg and any(other.way == FEDAVG and other.of_gossipd == run for other in results):
        checks.append(Check(run, "FedAvg has diverged, so nothing is compared", holds=False))
    if fedavg and not case.drops:  # FedAvg's links do not drop
        gaps = {other: behind(run.task, figures.score, fedavg[other].score) for other in fedavg}
        best = max(gaps, key=gaps.__getitem__)
        text = f"{-gaps[best]:.2f} {unit} ahead of FedAvg with {best.round_steps} steps a round"
        checks.append(Check(run, text, gaps[best] < 0))
    for release in runs_beside(run, results, way=RELEASE).values():
        gap = behind(run.task, figures.score, release.score)
        max_s = MAX_STEPS_RATIO * run.steps * run.step_ms / 1000
        text = f"ends {gap:.2f} {unit} behind {RELEASE}, at most {EQUAL_SCORES:g}"
        checks.append(Check(run, text, gap <= EQUAL_SCORES))
        text = (
            f"takes {figures.total_s:.0f} s, at most {max_s:g}; {RELEASE} {release.total_s:.0f} s"
        )
        checks.append(Check(run, text, figures.total_s <= max_s))
    if flower := runs_beside(run, results, way=FLOWER):
        best = best_of(flower)
        ratio, text = _race(figures, best, flower[best])
        max_ratio = MAX_CNN_TIME_RATIO if run.task == "cnn" else MAX_TIME_RATIO
        checks.append(Check(run, f"{text}, at most {max_ratio:.2f}", ratio <= max_ratio))
    return checks


def print_report(results: Results) -> bool:
    """Print a table for each task, and the bounds. Returns whether they all hold."""
    for task in dict.fromkeys(run.task for run in results):
        runs = [run for run in results if run.task == task]
        print(f"## {task}: {model_bytes(task) // 4:,} weights\n")
        print(f"| {' | '.join(COLUMNS)} |\n|---|{'--:|' * (len(COLUMNS) - 1)}")
        for run in runs:
            print(f"| {' | '.join(_row(run, results))} |")
        print("\nMegabytes are those of the owner that uploads most.")
        print("Plans, as exchanges × mean bits a weight/rounds/fragments:")
        for run in runs:
            for owner, counts in enumerate(results[run].plans):
                if counts:
                    plans = ", ".join(f"{count} × {plan}" for plan, count in counts.items())
                    print(f"- {run.label}, owner {owner}: {plans}")
        for run in runs:
            for other, figures in runs_beside(run, results, way=FLOWER).items():
                if run.way == GOSSIPD:
                    print(f"{run.label}: {_race(results[run], other, figures)[1]}")
        print()
    checks = [each for run in results for each in check(run, results)]
    for each in checks:
        print(f"{'ok' if each.holds else 'MISSED':7}{each.run.task}, {each.run.label}: {each.text}")
    return all(each.holds for each in checks)


def _race(figures: Figures, flower_run: Run, flower: Figures) -> tuple[float, str]:
    """Return gossipd's time to Flower's final score as a ratio of Flower's time, and a sentence."""
    reached_s = time_to_reach(flower_run.task, figures, flower.score)
    ratio = reached_s / flower.total_s
    target = f"the {flower.score:.4g} of Flower with {flower_run.round_steps} steps a round"
    if math.isinf(reached_s):
        return ratio, f"never reaches {target}"
    return ratio, f"reaches {target} after {reached_s:.0f} s, in {ratio:.2f} of its time"


def _row(run: Run, results: Results) -> list[str]:
    figures = results[run]
    is_short = any(other.task == run.task and other.steps > run.steps for other in results)
    rates = [] if run.is_reference else dict.fromkeys(upload_mbit(run))
    score = "diverged" if figures.score is None else f"{figures.score:.4g}"
    has_daemons = not (run.round_steps or CASES[run.case].is_simulated)
    is_complete = figures.steps == run.steps or run.way == FEDAVG
    gap = ""
    if not run.is_reference and run.reference in results:
        difference = behind(run.task, figures.score, results[run.reference].score)
        gap = f"{difference:.2f} {_unit(run.task)}"
    return [
        f"{run.label} (a shorter run, only for its share)" if is_short else run.label,
        str(figures.steps) if is_complete else f"{figures.steps} of {run.steps}",
        ", ".join(f"{mbit:.3g}" for mbit in rates),
        f"{figures.total_s:.1f}",
        f"{figures.step_ms:.0f}",
        "" if run.is_reference else f"{figures.share:.1%}",
        "" if is_short else score,
        gap,
        f"{figures.exchange_bits:.2f}" if figures.exchange_bits else "",
        f"{max(figures.messages_mb):.2f}" if figures.messages_mb else "",
        f"{max(figures.line_mb):.2f}" if figures.line_mb else "",
        f"{figures.control_kbit:.1f}" if has_daemons else "",
        str(figures.missing) if has_daemons else "",
        str(figures.lost_links) if has_daemons else "",
        f"{figures.busy:.0%}" if has_daemons else "",
    ]


def _unit(task: str) -> str:
    return "%" if TASKS[task].scores_loss else "points"
