"""Formats the result of `gossipd local --compare` as JSON, as a table and as a picture.

Each way has one run for each seed, and each run gives one `Result`. `summarize` combines them.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypedDict

from cli.tables import number, percent, size, table
from gossipd.client import USAGE, ControlError
from gossipd.printable import printable
from gossipd.quantities import counted, duration
from learner.protocol.comparison import Request, Result

MAX_COLUMNS = 4  # the most metrics in the table; the JSON has all
SAME_FOR_ALL_SEEDS = (
    "all seeds give the same result, because the script seeds everything itself. gossipd seeds"
    " torch, NumPy and gossipd.split: leave the script's own seeds out"
)
UNEQUAL_SEEDS = "the runs' lengths differ from seed to seed; the steps above are the first one's"
LINE_STYLES = ("-", "-", "--", ":")  # different styles, as one curve may cover another
Metrics = dict[str, float]


class Summary(TypedDict):
    """What --json prints. The dictionaries are by way, and hold means over the seeds. A way that
    has failed with any seed has no metrics, but an entry in `failures`.
    """

    script: str
    peers: int
    seeds: list[int]
    steps: list[int]  # the training steps of each owner, with the first seed
    local_steps: int  # the steps in one round
    algorithm: str  # of the way "gossipd"
    main_metric: str
    comparison: dict[str, Metrics]  # the final metrics
    spread: dict[str, Metrics]  # the standard deviation over several seeds
    bytes_sent: dict[str, float]  # by one owner
    failures: dict[str, str]
    uplink_mbit: float | None  # the value of --uplink
    step_s: float  # the measured time of one step
    plan: dict[str, Any]  # gossipd's plan for the uplink
    estimated_s: dict[str, float]  # the training time with that uplink; empty without one
    curves: dict[str, list[dict[str, Any]]]  # points with the keys `steps` and `metrics`
    notes: list[str]


def summarize(request: Request, results: Sequence[Result]) -> Summary:
    """Combine the results of each way over the seeds. `results` must not be empty."""
    by_way: dict[str, list[Result]] = {}
    for result in results:
        by_way.setdefault(result.way, []).append(result)
    failures = {result.way: result.failure for result in results if result.failure}
    succeeded = {way: runs for way, runs in by_way.items() if way not in failures}
    first = results[0]  # supplies the values that all ways share
    gossip = by_way.get("gossipd", [first])[0]  # an interrupted comparison may lack this way
    notes = list(dict.fromkeys(note for result in results for note in result.notes))
    notes += _warnings_about_seeds(succeeded)
    return {
        "script": request.file,
        "peers": len(first.steps),
        "seeds": list(dict.fromkeys(result.seed for result in results)),
        "steps": next((result.steps for result in results if not result.failure), first.steps),
        "local_steps": first.local_steps,
        "algorithm": gossip.algorithm,
        "main_metric": next((result.main_metric for result in results if result.metrics), ""),
        "comparison": {
            way: _means(run.metrics for run in succeeded.get(way, [])) for way in by_way
        },
        "spread": {way: _spreads(run.metrics for run in runs) for way, runs in succeeded.items()},
        "bytes_sent": {
            way: statistics.fmean(run.bytes_sent for run in runs) for way, runs in succeeded.items()
        },
        "failures": failures,
        "uplink_mbit": request.uplink_mbit or None,
        "step_s": first.step_s,
        "plan": {key: value for key, value in gossip.plan.items() if key != "auto"},
        "estimated_s": {
            way: statistics.fmean(run.estimated_s or 0.0 for run in runs)
            for way, runs in succeeded.items()
            if request.uplink_mbit
        },
        "curves": {way: _curve(runs) for way, runs in succeeded.items()},
        "notes": notes,
    }


def _warnings_about_seeds(runs_by_way: Mapping[str, Sequence[Result]]) -> list[str]:
    warnings = []
    repeated = [runs for runs in runs_by_way.values() if len(runs) > 1]
    if repeated and all(run.metrics == runs[0].metrics for runs in repeated for run in runs):
        warnings.append(SAME_FOR_ALL_SEEDS)
    # A run's length is the most steps of any owner.
    lengths = {max(run.steps) for run in runs_by_way.get("alone", ())}
    if len(lengths) > 1:
        warnings.append(UNEQUAL_SEEDS)
    return warnings


def _by_name(of_runs: Iterable[Mapping[str, float]]) -> dict[str, list[float]]:
    values: dict[str, list[float]] = {}
    for metrics in of_runs:
        for name, value in metrics.items():
            values.setdefault(name, []).append(value)
    return values


def _means(of_runs: Iterable[Mapping[str, float]]) -> Metrics:
    return {name: statistics.fmean(values) for name, values in _by_name(of_runs).items()}


def _spreads(of_runs: Iterable[Mapping[str, float]]) -> Metrics:
    by_name = _by_name(of_runs)
    return {name: statistics.stdev(values) for name, values in by_name.items() if len(values) > 1}


def _curve(runs: Sequence[Result]) -> list[dict[str, Any]]:
    """Average the curves of one way over the seeds. The runs may differ in length, so points are
    matched by the fraction of the run at which they lie.
    """
    # A point is (steps, metrics). The last round and the merge give two points with the same steps,
    # of which `dict` keeps the later one.
    curves = [list(dict(run.curve).items()) for run in runs]
    # The mean curve has as many points as the shortest curve. With curves of 2 and 6 points, it
    # pairs the points 1 and 2 of the short curve with the points 3 and 6 of the long curve.
    count = min(map(len, curves))
    points = []
    for place in range(1, count + 1):
        of_runs = [curve[place * len(curve) // count - 1] for curve in curves]
        steps = round(statistics.fmean(steps for steps, _ in of_runs))
        points.append({"steps": steps, "metrics": _means(metrics for _, metrics in of_runs)})
    return points


def _shown_metrics(summary: Summary) -> list[str]:
    names = list(_by_name(summary["comparison"].values()))
    return sorted(names, key=lambda name: name != summary["main_metric"])[:MAX_COLUMNS]


def report(summary: Summary) -> str:
    """Format a table with a row for each way, and an explanation below it."""
    names = _shown_metrics(summary)
    head = ["WAY", *map(printable, names), "SENT"]
    if summary["uplink_mbit"]:
        head.append("TIME")
    rows = []
    for way in summary["comparison"]:
        row = [way, *_cells(summary, way, names), size(summary["bytes_sent"].get(way))]
        if summary["uplink_mbit"]:
            seconds = summary["estimated_s"].get(way)
            row.append(None if seconds is None else duration(seconds))
        rows.append(row)
    lines = [table(head, rows), "", *_explanation(summary)]
    lines += [f"{way}: {printable(reason)}" for way, reason in summary["failures"].items()]
    lines += [f"note: {printable(note)}" for note in summary["notes"]]
    return "\n".join(lines)


def _cells(summary: Summary, way: str, names: Sequence[str]) -> list[str | None]:
    cells = []
    for name in names:
        # An accuracy is shown in percent, unless some way's value is above 1. The script then
        # reports it on another scale.
        values = _by_name(summary["comparison"].values())[name]
        is_fraction = name == "accuracy" and max(values) <= 1
        mean = summary["comparison"][way].get(name)
        cell = percent(mean) if is_fraction else number(mean)
        if (spread := summary["spread"].get(way, {}).get(name)) is not None:
            cell = f"{cell} ± {100 * spread:.1f}" if is_fraction else f"{cell} ± {spread:.2g}"
        cells.append(cell)
    return cells


def _explanation(summary: Summary) -> list[str]:
    steps = summary["steps"]
    # If the script is a folder, it is a Flower app. Its client hides the single steps, so calls of
    # `fit` are counted.
    unit = "fit" if Path(summary["script"]).is_dir() else "step"
    length = counted(max(steps), unit)
    if min(steps) < max(steps):
        length = f"{min(steps)} to {length}"
    means = f"Means over {counted(summary['peers'], 'owner')} with {length} each"
    if len(summary["seeds"]) > 1:
        means += f", ± the standard deviation over {len(summary['seeds'])} seeds"
    lines = [f"{means}. SENT is one owner's upload."]
    if "gossipd" in summary["comparison"]:
        round_length = counted(summary["local_steps"], unit)
        lines.append(f"A round has {round_length}. gossipd's algorithm is {summary['algorithm']}.")
    if summary["uplink_mbit"]:
        lines.append(
            f"TIME is an estimate for uplinks of {summary['uplink_mbit']:g} Mbit/s, and {unit}s of"
            f" {1000 * summary['step_s']:.3g} ms as here. It leaves out latency and downloads."
        )
    if plan := summary["plan"]:
        keys = ", ".join(f"{key} = {value:g}" for key, value in plan.items())
        lines.append(f"gossipd's plan for this line: {keys} (gossipd manual bandwidth).")
    return lines


def draw(summary: Summary, path: Path) -> None:
    """Plot each metric over the steps, with one line for each way. Raises ControlError."""
    from matplotlib.figure import Figure

    if not (names := _shown_metrics(summary)):
        raise ControlError(USAGE, f"there are no metrics to draw in {path}")
    figure = Figure(figsize=(5 * len(names), 4), layout="constrained")
    for axes, name in zip(figure.subplots(1, len(names), squeeze=False)[0], names, strict=True):
        for (way, curve), style in zip(summary["curves"].items(), LINE_STYLES, strict=False):
            points = [point for point in curve if name in point["metrics"]]
            values = [point["metrics"][name] for point in points]
            steps = [point["steps"] for point in points]
            axes.plot(steps, values, linestyle=style, marker=".", label=way)
        axes.set_xlabel("steps of each owner")
        axes.set_ylabel(name, parse_math=False)
        axes.grid(alpha=0.25)
    figure.axes[0].legend(frameon=False)
    figure.suptitle(f"{summary['script']}, mean of {summary['peers']} owners", parse_math=False)
    try:
        figure.savefig(path, dpi=120)
    except (OSError, ValueError) as error:
        raise ControlError(USAGE, f"cannot write {path}: {error}") from None
