"""The evaluation of a study's model, for `gossipctl results` and the report."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cli.report.document import Block, Details, Items, Paragraph, Plot, Table
from gossipd.tasks.metrics import title_of
from learner.metadata.study_evaluation import JOINT, TITLES, Figure, StudyEvaluation, sentences

INTERVALS = "Brackets give 95 % intervals."


def blocks(evaluation: Mapping[str, Any]) -> list[Block]:
    """Sentences, tables and plots for `StudyEvaluation.to_json`."""
    found = StudyEvaluation.from_json(evaluation)
    said = sentences(found)
    shown: list[Block] = [*map(Paragraph, said[:1]), *[Items(said[1:])] * (len(said) > 1)]
    if not found.figures:
        return shown
    shown.append(_table(found, "all records", {JOINT: found.figures}))
    if found.roc:
        axes = "1 − specificity", "sensitivity"
        shown.append(Plot("ROC curve of all sites", axes, {TITLES[JOINT]: found.roc}, "chance"))
    if found.calibration:
        shown.append(_calibration(found))
    if found.within_sites:
        compared = {"within sites": found.within_sites, "the joint model minus": found.joint_minus}
        tables = [_table(found, head, models) for head, models in compared.items() if models]
        shown.append(Details("All comparisons within sites", tables))
    return shown


def _table(found: StudyEvaluation, head: str, models: Mapping[str, Mapping[str, Figure]]) -> Table:
    order = [model for model in TITLES if model in models]
    names = sorted(models[order[0]], key=lambda name: (name != found.main, name))
    rows = [
        (title_of(name, found.event), *(models[one][name].text(name, found.unit) for one in order))
        for name in names
        if name != "loss" or "log_loss" not in names  # they are the same
    ]
    return Table((head, *(TITLES[model] for model in order)), rows, INTERVALS)


def _calibration(found: StudyEvaluation) -> Block:
    if "log_loss" in found.figures:
        points = [(one.predicted, one.observed) for one in found.calibration]
        axes = f"predicted probability{f' of {found.event}' * bool(found.event)}", "observed share"
        lines = {TITLES[JOINT]: points}
        return Plot("Calibration of all sites", axes, lines, "ideal", has_marks=True)
    if "c_index" in found.figures:
        events = [
            (f"{n:,}", f"{n * one.predicted:,.1f}", f"{one.observed / (one.predicted or 1):.2f}")
            for one in found.calibration
            if (n := one.predictions)
        ]
        expected = "events expected in their follow-up"
        return Table(("records, by rising risk", expected, "observed / expected"), events)
    rows = [
        (f"{one.predictions:,}", f"{one.predicted:,.6g}", f"{one.observed:,.6g}")
        for one in found.calibration
    ]
    return Table(("records, by rising prediction", "predicted mean", "observed mean"), rows)
