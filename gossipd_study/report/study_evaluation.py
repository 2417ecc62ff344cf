"""Lays out the evaluation of a study's model over all sites.

It shows the metrics of the joint model on all records, its ROC curve and its calibration. A folded
part compares it with baselines, such as each site's own model. Those comparisons are "within
sites": a record is ranked only against others of its own site.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from gossipd.tasks.metrics import title_of
from gossipd_study.answer.study_evaluation import JOINT, TITLES, Figure, StudyEvaluation, sentences
from gossipd_study.report.document import Block, Details, Items, Paragraph, Plot, Table

if TYPE_CHECKING:
    from gossipd.api.study import PooledEvaluation

INTERVALS = "Brackets give 95 % intervals."


def blocks(as_json: PooledEvaluation) -> list[Block]:
    """Build the sentences, tables and plots for the JSON form of a `StudyEvaluation`."""
    evaluation = StudyEvaluation.from_json(as_json)
    content: list[Block] = []
    texts = sentences(evaluation)
    if texts:
        content.append(Paragraph(texts[0]))
    if len(texts) > 1:
        content.append(Items(texts[1:]))
    if not evaluation.figures:
        return content

    content.append(_metrics_table(evaluation, "all records", {JOINT: evaluation.figures}))
    if evaluation.roc:
        axes = ("1 − specificity", "sensitivity")
        lines = {TITLES[JOINT]: evaluation.roc}
        content.append(Plot("ROC curve of all sites", axes, lines, diagonal="chance"))
    if evaluation.calibration:
        content.append(_calibration(evaluation))
    if evaluation.within_sites:
        tables = [_metrics_table(evaluation, "within sites", evaluation.within_sites)]
        if evaluation.joint_minus:
            tables.append(
                _metrics_table(evaluation, "the joint model minus", evaluation.joint_minus)
            )
        content.append(Details("All comparisons within sites", tables))
    return content


def _metrics_table(
    evaluation: StudyEvaluation, title: str, figures: Mapping[str, Mapping[str, Figure]]
) -> Table:
    """Build a table of `figures[model][metric]`, with the main metric in the first row."""
    models = [model for model in TITLES if model in figures]
    metrics = sorted(figures[models[0]], key=lambda metric: (metric != evaluation.main, metric))
    rows = []
    for metric in metrics:
        if metric == "loss" and "log_loss" in metrics:
            continue  # they are the same
        cells = [figures[model][metric].text(metric, evaluation.unit) for model in models]
        rows.append((title_of(metric, evaluation.event), *cells))
    head = (title, *(TITLES[model] for model in models))
    return Table(head, rows, INTERVALS)


def _calibration(evaluation: StudyEvaluation) -> Block:
    """Compare predictions with outcomes, in the form that suits what the model predicts."""
    # Each point is a bin: `predictions` is its size, `predicted` and `observed` are its means.
    points = evaluation.calibration
    if "log_loss" in evaluation.figures:  # probabilities
        x_title = "predicted probability"
        if evaluation.event:
            x_title += f" of {evaluation.event}"
        axes = (x_title, "observed share")
        lines = {TITLES[JOINT]: [(point.predicted, point.observed) for point in points]}
        return Plot("Calibration of all sites", axes, lines, diagonal="ideal", has_marks=True)

    rows = []
    if "c_index" in evaluation.figures:  # a time to an event
        for point in points:
            if point.predictions:
                expected = point.predictions * point.predicted
                ratio = point.observed / (point.predicted or 1)
                rows.append((f"{point.predictions:,}", f"{expected:,.1f}", f"{ratio:.2f}"))
        head = (
            "records, by rising risk",
            "events expected in their follow-up",
            "observed / expected",
        )
        return Table(head, rows)

    for point in points:  # numbers
        rows.append((f"{point.predictions:,}", f"{point.predicted:,.6g}", f"{point.observed:,.6g}"))
    return Table(("records, by rising prediction", "predicted mean", "observed mean"), rows)
