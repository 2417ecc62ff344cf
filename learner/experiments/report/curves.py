"""Plots the accuracy and the consensus distance over the rounds, one line for each setting."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gossipd.installing import install_command
from learner.errors import LearnerError
from learner.lab.experiment import Spec
from learner.lab.run import Figures, Outcome

if TYPE_CHECKING:
    from matplotlib.axes import Axes

SIZE_INCHES = (11, 4.5)
DOTS_PER_INCH = 130
# With more lines than this, their style differs too.
COLOURS = 10
STYLES = ("-", "--", ":", "-.")
# With more lines than this, bands would hide each other.
BANDS = 6


def plot(path: Path, title: str, results: Sequence[tuple[Spec, Outcome]]) -> None:
    """Draw two panels into `path` (.png, .svg or .pdf): held-out accuracy, and consensus distance.

    The accuracy is the mean over all peers and seeds. If there are few lines, a band goes from the
    least to the most accurate peer. If the runs have no accuracy, only the distance is drawn.
    Raises LearnerError (disk) if matplotlib is not installed.
    """
    drawn = figure()
    lines = _by_label(results)
    has_accuracy = any(f.accuracy for runs in lines.values() for run in runs for f in run)
    axes = drawn.subplots(1, 2 if has_accuracy else 1, squeeze=False)
    for number, (label, runs) in enumerate(lines.items()):
        line_style = {
            "color": f"C{number % COLOURS}",
            "linestyle": STYLES[number // COLOURS % len(STYLES)],
            "label": label,
        }
        if has_accuracy:
            _draw_accuracy(axes[0][0], runs, line_style, band=len(lines) <= BANDS)
        _draw_distance(axes[0][-1], runs, line_style)
    if has_accuracy:
        _finish(axes[0][0], "held-out accuracy, %")
    _finish(axes[0][-1], "relative consensus distance")
    axes[0][-1].set_yscale("log")
    if len(lines) > 1:
        handles, labels = axes[0][0].get_legend_handles_labels()
        drawn.legend(handles, labels, loc="outside right upper", fontsize=8, frameon=False)
    drawn.suptitle(title)
    drawn.savefig(path, dpi=DOTS_PER_INCH)


def _by_label(results: Sequence[tuple[Spec, Outcome]]) -> dict[str, list[list[Figures]]]:
    """Group the runs that differ only in their seeds. Each run is the list of its rounds."""
    lines: dict[str, list[list[Figures]]] = {}
    for spec, outcome in results:
        if outcome.rounds:
            lines.setdefault(spec.label, []).append(outcome.rounds)
    return lines


def _draw_accuracy(
    axes: Axes, runs: list[list[Figures]], line_style: dict[str, Any], *, band: bool
) -> None:
    rounds, columns = _values_by_round(runs, lambda figures: [100 * a for a in figures.accuracy])
    axes.plot(rounds, [sum(c) / len(c) for c in columns], **line_style)
    if band:
        low = [min(c) for c in columns]
        high = [max(c) for c in columns]
        axes.fill_between(rounds, low, high, color=line_style["color"], alpha=0.12, linewidth=0)


def _draw_distance(axes: Axes, runs: list[list[Figures]], line_style: dict[str, Any]) -> None:
    rounds, columns = _values_by_round(
        runs, lambda figures: [] if not figures.distance else [figures.distance]
    )
    axes.plot(rounds, [sum(c) / len(c) for c in columns], **line_style)


def _values_by_round(runs: list[list[Figures]], values: Any) -> tuple[list[int], list[list[float]]]:
    """The rounds that have values, and for each the values of all seeds."""
    by_round: dict[int, list[float]] = {}
    for run in runs:
        for figures in run:
            by_round.setdefault(figures.round, []).extend(values(figures))
    rounds = sorted(number for number, column in by_round.items() if column)
    return rounds, [by_round[number] for number in rounds]


def _finish(axes: Axes, name: str) -> None:
    axes.set_xlabel("round")
    axes.set_ylabel(name)
    axes.grid(alpha=0.25)
    axes.spines[["top", "right"]].set_visible(False)


def figure(size: tuple[float, float] = SIZE_INCHES) -> Any:
    """A figure without pyplot, so that a notebook's matplotlib backend does not change."""
    try:
        from matplotlib.figure import Figure
    except ImportError:
        raise LearnerError("disk", f"drawing needs matplotlib: {install_command('lab')}") from None
    return Figure(figsize=size, layout="constrained")
