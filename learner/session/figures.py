"""Selects the metrics (*figures*) that are shown for a model, and those that its file may carry.

The status, the record of a run and the exported file all take them from here, so they agree.
"""

from __future__ import annotations

from typing import Any

from gossipd.tasks.metrics import METRICS
from gossipd.tasks.withholding import why_withheld
from learner.data.held_out.choosing import TOO_FEW
from learner.job.settings import Training
from learner.metadata.model_figures import OTHER, SAME, Figures, model_figures
from learner.training.evaluation import Evaluation


def last_chosen_on(evaluation: Evaluation, wanted: Training) -> str:
    """Return on which records the last model counts as chosen (`learner.metadata.model_figures`).
    Early stopping (`training.patience`) chooses it by its figures."""
    scores = evaluation.scores
    if not wanted.patience or (scores is not None and not scores.choosing):
        return ""
    return OTHER if scores is not None and wanted.best_by.removeprefix("-") in scores.all else SAME


def why_not_chosen(evaluation: Evaluation, by: str) -> str:
    """Why no best model can be chosen by `training.best_by`, '' if one can."""
    scores = evaluation.scores
    name = by.removeprefix("-")
    if scores is None:
        return ""
    if not scores.choosing:
        return TOO_FEW
    if name not in scores.choosing and (name in scores.all or name in METRICS):
        return f"the held-out records that choose have no {name}; change training.best_by"
    return ""


def figures_of(evaluation: Evaluation, round: int, chosen_on: str, *, is_script: bool) -> Figures:
    """What is shown of a model after `round` rounds; {} if a script has given no figure."""
    scores = evaluation.scores
    own = {"accuracy": evaluation.accuracy, "loss": evaluation.loss, **evaluation.figures}
    if scores is None:
        own_figures = model_figures(round, own, chosen_on=chosen_on)
        return own_figures if own_figures["figures"] else {}
    is_half = chosen_on == OTHER
    part = scores.reporting if is_half else scores.all
    figures: dict[str, float | None] = {k: v for k, v in part.items() if k != "records"}
    if not is_half:
        # A script's own loss may be another one than that of the constant answer.
        figures = {**own, **figures} if is_script else {**figures, **own}
    return model_figures(
        round,
        figures,
        constant=scores.reporting_constant if is_half else scores.constant,
        main=scores.main,
        records=int(part.get("records", 0)),
        groups=scores.counts["reporting" if is_half else "all"][0],
        chosen_on=chosen_on,
        event=scores.event,
        unit=scores.unit,
    )


def for_file(evaluation: Evaluation | None, shown: Figures, least_records: int) -> dict[str, Any]:
    """Return the figures for a model's file, which its owner may pass on. Figures that rest on
    fewer than `least_records` records are withheld. For a script's own numbers, that count is not
    known."""
    if evaluation is None or not shown:
        return {"figures": {}}
    withheld = []
    if evaluation.scores is not None:
        groups, *of_classes = evaluation.scores.counts[
            "reporting" if shown["chosen_on"] == OTHER else "all"
        ]
        withheld = [
            name
            for name in shown["figures"]
            if why_withheld(name, least_records, groups, of_classes)
        ]
    figures = {name: value for name, value in shown["figures"].items() if name not in withheld}
    records = {"records": shown["records"]} if figures and shown["records"] else {}
    metadata: dict[str, Any] = {"figures": figures | records}
    if withheld:
        metadata["withheld"] = withheld
    return metadata
