"""Selects what the terminal shows of a script's own metrics.

They have the same names as in the table of runs (`cli.control.run_table`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence, Set
from typing import TYPE_CHECKING

from cli.control.run_table import TRAIN_LOSS, main_metrics, result_names
from cli.tables import number

if TYPE_CHECKING:
    from gossipd.api.metrics import StoredRound
    from gossipd.api.runs import DescribedRun


def own_metrics(row: StoredRound) -> dict[str, float | None]:
    """Return what `evaluate` and `peer.report` gave in a round, with None for NaN or infinity."""
    reported = row.get("reported") or {}
    metrics = {name: reported[name] for name in main_metrics(reported)}
    for name, value in (("accuracy", row.get("accuracy_after")), ("loss", row.get("test_loss"))):
        if value is not None:
            metrics[name] = value
    return metrics


def rounds_with_metrics(history: Sequence[StoredRound], limit: int) -> list[StoredRound]:
    """Choose up to `limit` rounds: the last one, and those with each metric's newest values. So a
    frequent metric does not displace a rare one. Without any metric, choose the last rounds.
    """
    if not any(own_metrics(row) for row in history):
        return list(history[-limit:])
    newer_values = Counter[str]()
    # A round's rank is 0 if it has the newest value of some metric, 1 if it has a second newest,
    # and so on. The keys are places in the history, and the lowest ranks are chosen.
    ranks = {len(history) - 1: 0}
    for place in reversed(range(len(history))):
        if names := list(own_metrics(history[place])):
            ranks[place] = min(newer_values[name] for name in names)
            newer_values.update(names)
    chosen = sorted(ranks, key=lambda place: ranks[place])[:limit]
    return [history[place] for place in sorted(chosen)]


def final_lines(runs: Sequence[DescribedRun], versions: Set[str]) -> list[str]:
    """Format the final metrics of the runs that have one of these `versions`, the oldest first.
    `runs` has the newest first, as from `job.runs`.
    """
    chosen = [run for run in runs if not versions.isdisjoint(run.get("versions", ()))]
    return [line for run in reversed(chosen) if (line := final_line(run))]


def final_line(run: DescribedRun) -> str:
    """Format the final metrics of a run, with its warnings; '' if it has none."""
    metrics = run.get("metrics")
    if not metrics:
        return ""
    values = []
    for name in sorted(result_names(metrics), key=lambda name: name == TRAIN_LOSS):
        age = " (of an earlier round)" if name in run.get("earlier_metrics", ()) else ""
        values.append(f"{name} {number(metrics[name])}{age}")
    state = " (incomplete)" if run.get("missing") else ""
    line = f"run {run['row']}{state}: {', '.join(values)}"
    return f"{line}. {' '.join(run['warnings'])}" if run["warnings"] else line
