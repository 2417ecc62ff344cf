"""Draws the training curves of several runs into one picture, for `gossipctl metrics --plot`.

The picture has one panel for each metric, and one line for each run. It needs matplotlib, which
comes with the extra `plot`.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from cli.control.metric_export import History, figures
from cli.control.run_table import main_metrics
from cli.printable import printable
from cli.whole_files import written
from gossipd.client import USAGE, ControlError
from gossipd.installing import install_command

if TYPE_CHECKING:
    from matplotlib.figure import Figure

# The prefix of the metrics that a training script reports.
REPORTED = "reported."
# The titles of gossipd's own metrics that are drawn by default, by their names in a stored round.
TITLES = {"loss": "training loss", "accuracy_after": "accuracy", "test_loss": "held-out loss"}
# Maps a metric's name in the table of `gossipctl job runs` to its name in a stored round.
STORED_NAMES = {"train_loss": "loss", "loss": "test_loss", "accuracy": "accuracy_after"}
COLOURS = 10  # in matplotlib's cycle
DASHES = ("-", "--", ":", "-.")
MAX_RUNS = COLOURS * len(DASHES)  # further lines would look like earlier ones
PANELS_IN_ROW = 3
PANEL_INCHES = (4.5, 3.2)
LEGEND_LINE_INCHES = 0.22
CHARACTER_INCHES = 0.085
MAX_DOTS = 30  # a line with more points gets no markers
MAX_PANELS = 12  # unless the user names the metrics
# Limits in characters; longer texts are shortened. A label begins with its run's number, so it
# stays unique.
MAX_LABEL = 64
MAX_SETTING = 28  # one of a label's comma-separated parts, such as "lr=0.01"
MAX_TITLE = 40
MAX_LEGEND_LINES = 20


def write_picture(histories: Sequence[History], path: Path, wanted: Sequence[str]) -> None:
    """Write the picture, in the format of the file's ending. Raises ControlError."""
    figure = draw(histories, wanted)
    try:
        with written(path) as file:
            figure.savefig(file, format=path.suffix[1:] or "png", dpi=120)
    except (OSError, ValueError) as error:
        raise ControlError(USAGE, f"cannot write {path}: {error}") from None


def draw(histories: Sequence[History], wanted: Sequence[str] = ()) -> Figure:
    """Draw the `wanted` metrics, or else the losses and main scores. Raises ControlError."""
    try:
        from matplotlib.figure import Figure
        from matplotlib.ticker import MaxNLocator
    except ImportError:
        raise ControlError(USAGE, f"pictures need matplotlib: {install_command('plot')}") from None
    if len(histories) > MAX_RUNS:
        message = f"a picture tells at most {MAX_RUNS} runs apart; name fewer, or use --tensorboard"
        raise ControlError(USAGE, message)

    curves = [_curves(history) for history in histories]
    all_names = _choose_metrics([name for curve in curves for name in curve], wanted)
    names = all_names if wanted else all_names[:MAX_PANELS]
    labels = [_legend_label(history.label) for history in histories]
    columns = min(len(names), PANELS_IN_ROW)
    rows = math.ceil(len(names) / columns)
    # One legend lies below the panels. It gets as many columns as fit into their width, and more if
    # a column would exceed MAX_LEGEND_LINES. The figure then grows to hold it.
    label_inches = 1 + CHARACTER_INCHES * max(map(len, labels))
    legend_columns = max(
        math.ceil(len(labels) / MAX_LEGEND_LINES),
        min(int(columns * PANEL_INCHES[0] // label_inches), len(labels)),
    )
    width = max(columns * PANEL_INCHES[0], legend_columns * label_inches)
    legend_inches = LEGEND_LINE_INCHES * (1 + math.ceil(len(labels) / legend_columns))
    figure = Figure(figsize=(width, rows * PANEL_INCHES[1] + legend_inches), layout="constrained")
    if len(names) < len(all_names):
        figure.suptitle(f"{len(names)} of {len(all_names)} metrics; choose others with --metric")

    for place, name in enumerate(names, start=1):
        axes = figure.add_subplot(rows, columns, place)
        title = printable(TITLES.get(name, name.removeprefix(REPORTED)))
        axes.set_title(_without_mathematics(_shortened(title, MAX_TITLE)))
        axes.set_xlabel("round")
        axes.xaxis.set_major_locator(MaxNLocator(nbins=6, integer=True))
        axes.grid(alpha=0.3)
        for number, curve in enumerate(curves):
            points = curve.get(name, {})
            axes.plot(
                list(points),
                list(points.values()),
                color=f"C{number % COLOURS}",
                linestyle=DASHES[number // COLOURS],
                marker="." if len(points) <= MAX_DOTS else "",
            )
    # Each panel has a line for every run, empty if the run lacks the metric. So the lines of the
    # first panel match the labels.
    lines = figure.axes[0].get_lines()
    figure.legend(lines, labels, loc="outside lower center", ncols=legend_columns, frameon=False)
    return figure


def _curves(history: History) -> dict[str, dict[int, float]]:
    """Return each metric's values by round. If a round is stored twice, the later value counts."""
    curves: dict[str, dict[int, float]] = {}
    for row in sorted(history.rounds, key=lambda row: row["round"]):
        for name, value in figures(row).items():
            curves.setdefault(name, {})[row["round"]] = value
    return curves


def _choose_metrics(names: Sequence[str], wanted: Sequence[str]) -> list[str]:
    """Choose which of the stored metrics `names` get a panel. Raises ControlError."""
    names = list(dict.fromkeys(names))
    short = [name.removeprefix(REPORTED) for name in names]
    # `known` maps each name that the user may write to the stored name. In rising priority, the
    # user may write the stored name, the name in the table of runs, or a script's own name.
    known = {name: name for name in names}
    known |= {title: name for title, name in STORED_NAMES.items() if name in names}
    reported = [name.removeprefix(REPORTED) for name in names if name.startswith(REPORTED)]
    known |= {name: REPORTED + name for name in reported}
    if unknown := [name for name in wanted if name not in known]:
        raise ControlError(USAGE, f"these runs have no {unknown[0]!r}, but: {', '.join(short)}")
    if wanted:
        return [known[name] for name in wanted]
    usual = [name for name in TITLES if name in names]
    if panels := usual + [REPORTED + name for name in main_metrics(reported)]:
        return panels
    raise ControlError(
        USAGE,
        "these runs have neither a loss nor a score; a script gives them with peer.step(loss=…),"
        f" peer.report or evaluate. Choose with --metric among: {', '.join(short)}",
    )


def _legend_label(label: str) -> str:
    first, *settings = printable(label).split(", ")
    text = _shortened(first, MAX_SETTING)
    for setting in settings:
        longer = f"{text}, {_shortened(setting, MAX_SETTING)}"
        if len(longer) > MAX_LABEL:
            text += ", …"
            break
        text = longer
    return _without_mathematics(text)


def _shortened(text: str, length: int) -> str:
    """Cut out a text's middle, because paths and model names often differ at their ends."""
    if len(text) <= length:
        return text
    half = length // 2
    return f"{text[:half]}…{text[1 - half :]}"


def _without_mathematics(text: str) -> str:
    """Escape dollar signs, between which matplotlib would read mathematics."""
    return text.replace("$", r"\$")
