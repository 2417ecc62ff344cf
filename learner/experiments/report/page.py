"""Writes a report on experiments as one HTML file, which needs no other files and no internet.

The report has the table of results, the learning curves, the split of the data, the barriers, the
landscapes, what the measures predict, and the commands that repeat the experiment.
"""

from __future__ import annotations

import html
import math
import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from gossipd.installing import pip_command
from learner.data import dataset as data
from learner.data import partition
from learner.errors import LearnerError
from learner.experiments.landscape import drawing
from learner.experiments.report.association import Association, associate
from learner.experiments.report.words import number, percent
from learner.experiments.store.results import Results, StoredRun
from learner.experiments.store.revisions import algorithm_of, told_apart
from learner.lab.experiment import Spec, table
from learner.lab.run import Outcome

# The size of a chart in pixels.
WIDTH = 900
HEIGHT = 380
LEVELS = 24  # the number of contour levels in a landscape
COLOURS = (
    "#1f77b4", "#ff7f0e", "#2ca02c", "#d62728", "#9467bd", "#8c564b", "#e377c2", "#7f7f7f",
    "#bcbd22", "#17becf",
)  # fmt: skip
# The measures that the report tries to predict. A client's contribution is how much the loss rises
# if its model is left out of the average.
TARGETS = ("accuracy", "contribution")
# The measures that may predict them, with the measures of flatness first.
PREDICTORS = (
    "hessian_top", "hessian_trace", "sharpness", "path_norm", "update_norm", "update_cosine",
    "samples", "hellinger", "label_distance",
)  # fmt: skip

# The measures that are shown for each round.
CHANGING = ("barrier", "barrier_mixed", "hessian_top", "sharpness", "update_cosine", "diversity")


def write(path: Path, results: Results, experiments: Sequence[str], command: str) -> None:
    """Write the page. `command` is the command line that writes it, and is shown at the bottom.
    Raises LearnerError if bokeh is not installed, or for an unknown experiment.
    """
    try:
        from bokeh.embed import file_html
        from bokeh.layouts import column
        from bokeh.models.widgets import Div
        from bokeh.resources import INLINE
    except ImportError:
        raise LearnerError("disk", f"a report needs bokeh: {pip_command('bokeh<4')}") from None
    elements: list[Any] = []
    for name in experiments:
        runs = results.runs(name)
        if not runs:
            raise LearnerError("job", f"there is no experiment {name!r}; see: gossipd lab list")
        elements += _experiment(results, name, told_apart(runs))
    elements.append(Div(text=f"<p>Written by <code>{html.escape(command)}</code></p>", width=WIDTH))
    path.write_text(
        file_html(column(*elements), INLINE, title=", ".join(experiments)), encoding="utf-8"
    )


def _experiment(results: Results, name: str, runs: list[StoredRun]) -> list[Any]:
    """Return the bokeh elements of one experiment, in their order on the page."""
    from bokeh.models.widgets import Div

    outcomes = [(run, results.outcome(run.key)) for run in runs if run.key]
    done = [(run.spec, outcome) for run, outcome in outcomes if outcome is not None]
    elements = [_heading(name, 1), Div(text=_results_table(done), width=WIDTH)]
    if any(outcome.rounds for _, outcome in done):
        elements.append(_curves(done))
    # `by_round` pairs each measured run with its measures, as {round: {name: the peers' values}}.
    # `last` has only those of its last round.
    by_round = [(run, measures) for run in runs if (measures := results.measures(run.run))]
    last = [(run, list(measures.values())[-1]) for run, measures in by_round]
    elements += _split(runs[0])
    if last:
        elements += _barriers(last)
        elements += _associations(last)
        elements += _measures_by_round(by_round)
    for run in runs:
        for surface_name, (surface_id, about) in results.surfaces(run.run).items():
            label = f"{run.spec.label or run.spec.kind}, seed {run.spec.job.seed}"
            elements.append(
                _landscape(label, drawing.read(results, surface_id, surface_name, about))
            )
    code = ", ".join(dict.fromkeys(run.code for run in runs))
    return [*elements, Div(text=_repeat(code, *results.description(name)), width=WIDTH)]


def _repeat(code: str, command: str, file: str) -> str:
    """Return HTML with the releases (`code`) that computed an experiment, and how to repeat it."""
    text = f"<p>Computed by {html.escape(code)}.</p>"
    if not command:
        return text
    return (
        f"{text}<p>To repeat it: <code>{html.escape(command)}</code>, with this file:</p>"
        f"<pre>{html.escape(file)}</pre>"
    )


def _heading(text: str, level: int) -> Any:
    from bokeh.models.widgets import Div

    return Div(text=f"<h{level}>{html.escape(text)}</h{level}>", width=WIDTH)


def _html_table(rows: Sequence[Sequence[str]]) -> str:
    """A table; the first row is its head."""
    head, *others = rows
    cells = "".join(f"<th>{html.escape(cell)}</th>" for cell in head)
    body = "".join(
        "<tr>" + "".join(f"<td>{html.escape(cell)}</td>" for cell in row) + "</tr>"
        for row in others
    )
    style = "border-collapse:collapse;text-align:left"
    return f'<table cellpadding="5" border="1" style="{style}"><tr>{cells}</tr>{body}</table>'


def _results_table(done: list[tuple[Spec, Outcome]]) -> str:
    """Return the HTML table of results. It has a row for each *point*, which is one combination of
    the varied settings, and each *kind* of run, such as gossip or centralized."""
    lines = table(done)
    keys = list(dict.fromkeys(key for line in lines for key in line.point))
    head = [*keys, "kind", "accuracy, %", "± over seeds", "worst peer, %", "test loss"]
    rows = [
        [
            *(str(line.point.get(key, "")) for key in keys), line.kind, percent(line.accuracy),
            percent(line.spread), percent(line.worst), number(line.test_loss),
        ]
        for line in lines
    ]  # fmt: skip
    if any(line.warning for line in lines):
        head.append("warning")
        for line, row in zip(lines, rows, strict=True):
            row.append(line.warning)
    return _html_table([head, *rows])


def _curves(done: list[tuple[Spec, Outcome]]) -> Any:
    """Chart the mean accuracy over the rounds, with a band from the worst seed to the best."""
    from bokeh.plotting import figure

    chart = figure(width=WIDTH, height=HEIGHT, title="Accuracy on held-out data, %",
                   x_axis_label="round", tools="pan,wheel_zoom,box_zoom,reset,hover")  # fmt: skip
    by_label: dict[str, list[Outcome]] = {}  # runs with the same label differ only in their seeds
    for spec, outcome in done:
        by_label.setdefault(spec.label or spec.kind, []).append(outcome)
    for index, (label, outcomes) in enumerate(by_label.items()):
        # For each round: the mean accuracy of the peers, once for each seed.
        by_round: dict[int, list[float]] = {}
        for outcome in outcomes:
            for figures in outcome.rounds:
                if figures.accuracy:
                    mean = 100 * statistics.fmean(figures.accuracy)
                    by_round.setdefault(figures.round, []).append(mean)
        rounds = sorted(by_round)
        colour = COLOURS[index % len(COLOURS)]
        low, high = ([end(by_round[n]) for n in rounds] for end in (min, max))
        chart.varea(rounds, low, high, color=colour, alpha=0.15, legend_label=label)
        means = [statistics.fmean(by_round[n]) for n in rounds]
        chart.line(rounds, means, color=colour, line_width=2, legend_label=label)
    chart.legend.click_policy = "hide"
    chart.legend.label_text_font_size = "8pt"
    chart.add_layout(chart.legend[0], "right")
    return chart


def _split(run: StoredRun) -> list[Any]:
    """Return a heat map of how many samples of each class each peer has, or [] if the job does not
    divide a data set with classes.
    """
    from bokeh.plotting import figure
    from bokeh.transform import linear_cmap

    job = run.spec.job
    if job.data.source == "none" or job.partition.kind == "none" or not job.data.task.has_classes:
        return []
    loaded = data.load_job(job, "", run.spec.data_dir)
    counts = partition.report(loaded, job.partition, job.seed).as_dict()["counts"]
    cells = [(peer, label, n) for peer, row in enumerate(counts) for label, n in enumerate(row)]
    # Bokeh wants one list for each column, so transpose the cells.
    source = dict(
        zip(("peer", "label", "samples"), map(list, zip(*cells, strict=True)), strict=True)
    )
    title = f"Samples of each class at each peer (run {run.run})"
    chart = figure(width=WIDTH, height=260, title=title,
                   x_axis_label="class", y_axis_label="peer", tools="hover,save",
                   tooltips="peer @peer, class @label: @samples")  # fmt: skip
    colours = linear_cmap("samples", "Viridis256", max(source["samples"]), 0)
    chart.rect("label", "peer", 1, 1, source=source, fill_color=colours, line_color="white")
    return [chart]


def _barriers(measured: list[tuple[StoredRun, dict[str, list[float]]]]) -> list[Any]:
    """Return a table of the mean barrier before and after the exchange; [] if none was measured."""
    from bokeh.models.widgets import Div

    groups: dict[str, list[dict[str, list[float]]]] = {}
    for run, measures in measured:
        if "barrier" in measures:
            groups.setdefault(run.spec.label or run.spec.kind, []).append(measures)
    rows = [["", "before the exchange, nats", "after it"]]
    for label, of_runs in groups.items():
        means = [
            _mean_text([value for measures in of_runs for value in measures.get(name, [])])
            for name in ("barrier", "barrier_mixed")
        ]
        rows.append([label, *means])
    if len(rows) == 1:
        return []
    return [
        _heading("Loss barriers between the models of two peers", 2),
        Div(text=_html_table(rows)),
    ]


def _measures_by_round(
    measured: list[tuple[StoredRun, dict[int, dict[str, list[float]]]]],
) -> list[Any]:
    """Return a table of the CHANGING measures by round; [] unless several rounds were measured."""
    from bokeh.models.widgets import Div

    rounds = sorted({round for _, by_round in measured for round in by_round})
    if len(rounds) < 2:
        return []
    rows = [["", "measure", *(f"round {round}" for round in rounds)]]
    for label in dict.fromkeys(run.spec.label or run.spec.kind for run, _ in measured):
        runs_of_label = [
            of_run for run, of_run in measured if (run.spec.label or run.spec.kind) == label
        ]
        for name in CHANGING:
            # For each round: the finite values of this measure, from all peers and seeds.
            values = [
                [
                    value
                    for of_run in runs_of_label
                    for value in of_run.get(round, {}).get(name, [])
                    if math.isfinite(value)
                ]
                for round in rounds
            ]
            if any(values):
                rows.append([label, name, *map(_mean_text, values)])
    heading = "Measures over the rounds: means over clients and seeds"
    return [_heading(heading, 2), Div(text=_html_table(rows))]


def _mean_text(values: list[float]) -> str:
    return number(statistics.fmean(values)) if values else "–"


def _associations(measured: list[tuple[StoredRun, dict[str, list[float]]]]) -> list[Any]:
    """Return a table of the rank correlations between the PREDICTORS and the TARGETS, or []."""
    from bokeh.models.widgets import Div

    rows = [["a higher", "goes with", "rank correlation", "95 % interval", "runs", "that is"]]
    for target in TARGETS:
        for name in PREDICTORS:
            association = associate([measures for _, measures in measured], name, target)
            if association is not None:
                rows.append(_association_row(association))
    if len(rows) == 1:
        return []
    text = _html_table(rows)
    algorithms = dict.fromkeys(algorithm_of(run) or run.spec.kind for run, _ in measured)
    if len(algorithms) > 1:
        text += f"<p>These are means over the runs of {html.escape(', '.join(algorithms))}.</p>"
    return [
        _heading("What predicts a client's accuracy and contribution?", 2),
        Div(text=text),
    ]


def _association_row(association: Association) -> list[str]:
    interval = f"{association.low:+.2f} to {association.high:+.2f}"
    return [
        association.measure,
        f"{association.target}",
        f"{association.correlation:+.2f}",
        interval,
        str(association.runs),
        association.verdict,
    ]


def _landscape(label: str, landscape: drawing.Landscape) -> Any:
    """Chart the contours of equal loss, and each model's path with a dot at its end."""
    import numpy as np
    from bokeh.palettes import Viridis256
    from bokeh.plotting import figure

    losses = np.log10(np.maximum(np.array(landscape.losses), 1e-6))
    chart = figure(width=WIDTH, height=520, title=f"{label}: {landscape.name}", match_aspect=True,
                   tools="pan,wheel_zoom,box_zoom,reset,save")  # fmt: skip
    levels = np.linspace(losses.min(), losses.max() + 1e-9, LEVELS)
    surface = chart.contour(
        landscape.a, landscape.b, losses, levels, fill_color=Viridis256[::-1], line_color="white",
        line_width=0.3,
    )  # fmt: skip
    bar = surface.construct_color_bar(title="log10 of the loss in nats")
    chart.add_layout(bar, "left")
    for index, (name, points) in enumerate(landscape.positions.items()):
        colour = "black" if name == drawing.AVERAGE else COLOURS[index % len(COLOURS)]
        a, b = map(list, zip(*points, strict=True))
        chart.line(a, b, color=colour, legend_label=name)
        chart.scatter(a[-1:], b[-1:], color=colour, size=8, legend_label=name)
    chart.add_layout(chart.legend[0], "right")
    chart.legend.click_policy = "hide"
    return chart
