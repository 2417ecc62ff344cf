"""Builds the report's results on held-out records at single sites, and the charts of the training.

This site's results come from `gossipctl compare` if possible (see `comparison`). Otherwise the
daemon's plain evaluation is shown, which has no intervals. A script may report further figures.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, cast

from cli.tables import number
from gossipd.tasks.metrics import METRICS, shown, title_of
from gossipd_study.report.comparison import JOINT, comparison_tables, metric_title
from gossipd_study.report.document import Block, Chart, Paragraph, Table
from gossipd_study.report.facts import Facts
from gossipd_study.site_figures.sites_in_words import in_words

if TYPE_CHECKING:
    from gossipd.api.metrics import StoredRound

MAX_METRIC_CHARTS = 12  # of the task's metrics, or of a training script's figures
TOO_GOOD = "It was chosen on these same records, so its figures are too good and are left out."


@dataclass(frozen=True, slots=True)
class _StandardChart:
    """A chart that every run gets, if it has the values."""

    title: str
    labels: dict[str, str]  # of its lines, by the key in a round's metrics
    factor: float = 1.0  # multiplies each value: 100 for percentages
    unit: str = ""
    is_logarithmic: bool = False


STANDARD_CHARTS = (
    _StandardChart(
        "Accuracy on held-out records",
        {"accuracy_after": "after mixing", "accuracy_before": "before"},
        factor=100.0,
        unit=" %",
    ),
    _StandardChart("Loss on held-out records", {"test_loss": "loss"}),
    _StandardChart("Training loss", {"loss": "loss"}),
    _StandardChart(
        "Distance between the sites' models",
        {"consensus_distance": "distance"},
        is_logarithmic=True,
    ),
)


def results(facts: Facts) -> list[Block]:
    """Show the figures of the run's models on this site's held-out records."""
    if "models" not in facts.comparison:
        return _without_comparison(facts)
    blocks = comparison_tables(facts)
    if facts.is_script:
        compared: set[str] = set()
        for model in facts.comparison["models"].values():
            compared.update(model["figures"])
        latest = _latest_figures(facts)
        rows = [(name, number(value)) for name, value in latest.items() if name not in compared]
        if rows:
            blocks.append(Table(("the script's own figure", JOINT), rows))
    return blocks


def _without_comparison(facts: Facts) -> list[Block]:
    """Show the last and the best model without intervals, and say why the comparison is missing."""
    blocks = _last_model(facts) + _best_model(facts)
    if facts.not_evaluated:
        reason = f"The model was not evaluated for this report: {facts.not_evaluated}"
        blocks.append(Paragraph(reason))
    elif blocks:
        blocks.append(Paragraph(f"Intervals and plots are missing: {facts.not_compared}"))
    return blocks


def _last_model(facts: Facts) -> list[Block]:
    """Show the figures of the joint model after the last round."""
    evaluation = facts.evaluation
    scores = evaluation.get("scores")
    stops_early = facts.settings["training"].get("patience")
    if stops_early and scores and scores.get("reporting"):
        # These are of the held-out records that did not decide when to stop.
        figures = dict(scores["reporting"])
        constant = scores["reporting_constant"]
        records = int(figures.pop("records") or 0)
    else:
        figures = {"accuracy": evaluation.get("accuracy"), "loss": evaluation.get("test_loss")}
        figures |= _latest_figures(facts)
        constant = scores.get("constant", {}) if scores else {}
        records = evaluation.get("samples", 0)
    table = _figures_table(facts, JOINT, figures, constant)
    if table is None:
        return []

    text = f"The joint model after round {evaluation.get('round', facts.last_round)}"
    text += f", on {records} held-out records." if records else "."
    if stops_early and not scores:
        text += " These records also decided when training ended, so the figures are too good."
    return [Paragraph(text), table]


def _best_model(facts: Facts) -> list[Block]:
    """Show the figures of the best round's model, unless that is the last one."""
    best = facts.status.get("best") or facts.record.get("best")
    is_shown_above = bool(facts.described.get("best"))  # by `script_run`
    if not best or best["round"] == facts.last_round or is_shown_above:
        return []
    text = f"Best: the joint model after round {best['round']}"
    # "other records": one part of the held-out records chose it, and another gave its figures.
    if best.get("chosen_on") != "other records":
        return [Paragraph(f"{text}. {TOO_GOOD}")]
    table = _figures_table(facts, "best", best["figures"], best.get("constant") or {})
    text += f", on the {best['records']} held-out records that did not choose it."
    return [Paragraph(text), table] if table else []


def _figures_table(
    facts: Facts,
    model: str,
    figures: Mapping[str, float | None],
    constant: Mapping[str, float | None],
) -> Table | None:
    """Build a table of a model's figures, beside those of the constant answer if they are known."""
    scores = facts.evaluation.get("scores")
    unit = scores.get("unit", "") if scores else ""
    event = scores.get("event", "") if scores else ""
    rows: list[list[str | None]] = []
    for metric, value in figures.items():
        if value is None:
            continue
        title = metric_title(facts, metric, event)
        cell = _format_figure(metric, value, unit)
        if constant:
            rows.append([title, _format_figure(metric, constant.get(metric), unit), cell])
        else:
            rows.append([title, cell])
            if metric == "loss":
                rows += _error_in_unit(facts, value)
    head = ("figure", "constant", model) if constant else ("figure", model)
    return Table(head, rows) if rows else None


def _format_figure(metric: str, value: float | None, unit: str) -> str | None:
    """Format a known metric in its usual way, and any other figure as a plain number."""
    if value is None:
        return None
    return shown(metric, value, unit) if metric in (*METRICS, "accuracy") else number(value)


def _error_in_unit(facts: Facts, loss: float) -> list[list[str | None]]:
    """Convert the loss of scaled numbers into a row with the error in the predicted column's unit.

    Returns no row unless exactly one column is predicted, and the task can convert its loss."""
    columns = facts.settings.get("data", {}).get("columns", {})
    predicted = [name for name, column in columns.items() if column.get("predict")]
    if len(predicted) != 1:
        return []
    name = predicted[0]
    converted = facts.task.error_in_unit(loss, columns[name].get("spread", 1.0))
    if converted is None:
        return []
    title, error = converted
    unit = columns[name].get("unit", "")
    return [[f"{title} of {name}", f"{number(error, 3)} {unit}".strip()]]


def _latest_figures(facts: Facts) -> dict[str, float | None]:
    """Return the last value of each metric that the task or a training script has reported."""
    latest: dict[str, float | None] = {}
    for row in facts.rounds:
        if row["round"] > facts.data_since:
            latest |= row.get("reported") or {}
    return latest | dict(facts.evaluation.get("figures") or {})


def sites(facts: Facts) -> list[Block]:
    """Build the table of the sites that show their figures, unless it only repeats `results`."""
    sharing = facts.sites.get("sites", ())
    is_only_this_site = all(site["self"] for site in sharing)
    # "alone" is the model that was trained on this site's records only.
    is_in_results = "alone" in facts.comparison.get("models", {})
    if not sharing or (is_only_this_site and is_in_results):
        return []
    worded = in_words(facts.sites, own="this site", is_report=True)
    return [Table(worded.head, worded.rows), *map(Paragraph, worded.notes)]


def charts(facts: Facts) -> list[Block]:
    """Chart the metrics over the rounds since this site's data last changed."""
    rounds = [row for row in facts.rounds if row["round"] > facts.data_since]
    drawn = _standard_charts(rounds) + _metric_charts(facts, rounds)
    if not drawn:
        return []
    text = (
        "These curves show the course of training. Their best point is no result: it is too good."
    )
    if facts.data_since:
        text += f" They begin after round {facts.data_since}, because the data changed then."
    return [Paragraph(text), *drawn]


def _standard_charts(rounds: list[StoredRound]) -> list[Chart]:
    drawn = []
    for chart in STANDARD_CHARTS:
        lines = {}
        for key, label in chart.labels.items():
            values = [(row["round"], cast("float | None", row.get(key))) for row in rounds]
            points = _finite_points(values, chart.factor)
            if points:
                lines[label] = points
        if lines:
            drawn.append(Chart(chart.title, lines, chart.unit, chart.is_logarithmic))
    return drawn


def _metric_charts(facts: Facts, rounds: list[StoredRound]) -> list[Chart]:
    """Chart the further metrics that the task or a training script has reported."""
    history: dict[str, list[tuple[int, float | None]]] = {}
    for row in rounds:
        for metric, value in (row.get("reported") or {}).items():
            history.setdefault(metric, []).append((row["round"], value))
    metrics = list(history)
    if "models" in facts.comparison:  # its table has all built-in metrics, so chart the main one
        main = facts.comparison["main"]
        metrics = [metric for metric in metrics if metric == main or metric not in METRICS]
    drawn = []
    for metric in metrics[:MAX_METRIC_CHARTS]:
        points = _finite_points(history[metric])
        if points:
            drawn.append(Chart(title_of(metric), {title_of(metric): points}))
    return drawn


def _finite_points(
    values: list[tuple[int, float | None]], factor: float = 1.0
) -> list[tuple[float, float]]:
    """Return the finite (round, value × factor) in order, with each round's last value."""
    by_round = {}
    for round_number, value in values:
        if value is not None and math.isfinite(value):
            by_round[round_number] = factor * value
    return sorted(by_round.items())
