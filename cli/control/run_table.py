"""The table in which `gossipctl job runs` compares the runs of training scripts."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from cli.control.run_names import differing_settings
from cli.tables import moment, number, table
from gossipd.tasks.metrics import METRICS

if TYPE_CHECKING:
    from gossipd.api.runs import DescribedRun

TRAIN_LOSS = "train_loss"
# Of the many metrics that gossipd computes from a script's outputs, a line has room for these.
MAIN_METRICS = ("auroc", "r2", "c_index")
MARK = "*"


def run_table(runs: Sequence[DescribedRun]) -> str:
    """Write the table and its notes. `runs` have the key `row`, and the oldest comes first."""
    rows = [run for run in runs if run["row"] is not None]
    parts = [_table(rows), "\n".join(_notes(rows))] if rows else ["no run has trained here yet"]
    for run in runs:
        if run["row"] is None:
            name = f" {run['name']!r}" if run["name"] else ""
            parts.append(f"the current run{name} has not trained here yet ({run['state']})")
    return "\n\n".join(parts)


def _table(runs: Sequence[DescribedRun]) -> str:
    columns: list[tuple[str, Sequence[Any]]] = [("RUN", [run["row"] for run in runs])]
    experiments = [run["experiment"] for run in runs]
    if 1 < len(set(experiments)) < len(runs):
        columns.append(("EXPERIMENT", experiments))
    if any(run["name"] for run in runs):
        columns.append(("NAME", [run["name"] or None for run in runs]))
    columns += differing_settings(runs).items()
    if any(run["repeat"] > 1 for run in runs):
        columns.append(("REPEAT", [run["repeat"] for run in runs]))
    columns.append(("STATE", [_state(run) for run in runs]))
    columns.append(("TIME", [moment(run["at"]) if run["at"] else None for run in runs]))
    for name in _shown_metrics(runs):
        columns.append((name, [number(run["metrics"].get(name)) for run in runs]))
    cells = list(zip(*(values for _, values in columns), strict=True))
    return table([title for title, _ in columns], cells)


def _state(run: DescribedRun) -> str:
    if not run["is_finished"]:
        return f"{run['state']}, round {run['round']}"
    return run["state"] + MARK if run["warnings"] else run["state"]


def _shown_metrics(runs: Sequence[DescribedRun]) -> list[str]:
    names: dict[str, None] = {}
    for run in runs:
        names |= dict.fromkeys(main_metrics(run["metrics"]))
    return sorted(names, key=lambda name: name == TRAIN_LOSS)


def main_metrics(names: Iterable[str]) -> list[str]:
    """Leave out the lesser metrics, if gossipd has computed all of a task's from outputs."""
    names = list(names)
    if "log_loss" not in names or "calibration_error" not in names:
        return names
    return [name for name in names if name in MAIN_METRICS or name not in METRICS]


def _notes(runs: Sequence[DescribedRun]) -> list[str]:
    notes = []
    counts = [run["records"] for run in runs if run["records"]]
    if counts:
        span = f"{min(counts)}" if min(counts) == max(counts) else f"{min(counts)} to {max(counts)}"
        notes.append(f"evaluated on {span} held-out records of this peer; --json has all metrics")
    if any(run["warnings"] for run in runs):
        notes.append(f"{MARK} the script's evaluate has not seen this run's final model")
    notes.append("curves: gossipctl metrics RUN RUN --plot FILE.png")
    notes.append("model:  gossipctl model export FILE RUN")
    return notes
