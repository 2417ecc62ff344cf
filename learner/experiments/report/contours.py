"""Draws a loss landscape as a contour plot, with the positions of the peers' models."""

from __future__ import annotations

from pathlib import Path

from learner.experiments.landscape.drawing import AVERAGE, Landscape
from learner.experiments.report.curves import DOTS_PER_INCH, figure

LEVELS = 24


def draw(path: Path, title: str, landscape: Landscape) -> None:
    """Draw the picture into `path` (.png, .pdf or .svg). Raises LearnerError (disk) if matplotlib
    is not installed.
    """
    import numpy as np

    drawn = figure(size=(6, 5))
    axes = drawn.subplots()
    losses = np.log10(np.maximum(np.array(landscape.losses), 1e-6))
    surface = axes.contourf(landscape.a, landscape.b, losses, levels=LEVELS, cmap="viridis_r")
    axes.contour(landscape.a, landscape.b, losses, levels=LEVELS, colors="white", linewidths=0.2)
    bar = drawn.colorbar(surface, ax=axes)
    bar.set_label("loss, nats")
    bar.set_ticks(bar.get_ticks(), labels=[f"{10**tick:.3g}" for tick in bar.get_ticks()])
    for number, (name, places) in enumerate(landscape.positions.items()):
        colour = "black" if name == AVERAGE else f"C{number % 10}"
        a, b = zip(*places, strict=True)
        axes.plot(a, b, "-", color=colour, linewidth=1)
        axes.plot(a[-1], b[-1], "o", color=colour, markersize=5, label=_plain(name))
    if len(landscape.positions) > 1:
        axes.legend(fontsize=7, frameon=False, loc="upper left", bbox_to_anchor=(0, -0.08), ncols=5)
    shown = f", {100 * landscape.variance:.0f} % of the differences" if landscape.variance else ""
    axes.set_title(f"{_plain(title)}\n{landscape.name}{shown}", fontsize=9)
    drawn.savefig(path, dpi=DOTS_PER_INCH)


def _plain(text: str) -> str:
    """Escape dollar signs in other peers' names, which matplotlib would read as formulas."""
    return text.replace("$", r"\$")
