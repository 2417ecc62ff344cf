"""Selects the figures that are shown for a model, and those that its file may carry.

The status, a run's stored results and the exported file all take them from here, so they agree.

A model that was chosen by its metrics looks too good on the records that chose it. So `chosen_on`
says how a model was chosen:
- '': it was not chosen, and the metrics are of all held-out records;
- OTHER: it was chosen on the choosing half, and the metrics are of the reporting half;
- SAME: it was chosen on the same records that give its metrics.

gossipd cannot split a script's own metrics. If there are only those, `Evaluation.scores` is None.
"""

from __future__ import annotations

from typing import Any

from gossipd.tasks.directions import without_sign
from gossipd.tasks.metrics import METRICS
from gossipd.tasks.withholding import why_withheld
from learner.data.held_out.choosing import TOO_FEW
from learner.job.settings import Training
from learner.metadata.model_figures import OTHER, SAME, Figures, model_figures
from learner.training.evaluation import Evaluation


def last_chosen_on(evaluation: Evaluation, wanted: Training) -> str:
    """Return `chosen_on` for a run's last model. With early stopping (`training.patience`), even
    the last model was chosen by its metrics.
    """
    scores = evaluation.scores
    has_too_few_records = scores is not None and not scores.choosing
    if not wanted.patience or has_too_few_records:
        return ""
    is_by_gossipds_metric = scores is not None and without_sign(wanted.best_by) in scores.all
    return OTHER if is_by_gossipds_metric else SAME


def why_not_chosen(evaluation: Evaluation, by: str) -> str:
    """Return why the metric `by` (`training.best_by`) cannot choose a best model; '' if it can."""
    scores = evaluation.scores
    name = without_sign(by)
    if scores is None:
        return ""
    if not scores.choosing:
        return TOO_FEW
    # A name that gossipd does not know is a script's own metric, which needs no halves.
    if name not in scores.choosing and (name in scores.all or name in METRICS):
        return f"the held-out records that choose have no {name}; change training.best_by"
    return ""


def figures_of(evaluation: Evaluation, round: int, chosen_on: str, *, is_script: bool) -> Figures:
    """Return the metrics to show for a model after `round` rounds; {} if there are none."""
    scores = evaluation.scores
    reported = {"accuracy": evaluation.accuracy, "loss": evaluation.loss, **evaluation.figures}
    if scores is None:
        # A script with the argument `best` may state its records. An estimate is not shown.
        records = evaluation.samples if evaluation.samples == evaluation.counted else 0
        own_figures = model_figures(round, reported, records=records, chosen_on=chosen_on)
        return own_figures if own_figures["figures"] else {}
    uses_reporting_half = chosen_on == OTHER
    part = scores.reporting if uses_reporting_half else scores.all
    figures: dict[str, float | None] = {k: v for k, v in part.items() if k != "records"}
    if not uses_reporting_half:
        # For a script, prefer gossipd's metrics: the script may use another loss function than the
        # constant answer with which it is compared.
        figures = {**reported, **figures} if is_script else {**figures, **reported}
    return model_figures(
        round,
        figures,
        constant=scores.reporting_constant if uses_reporting_half else scores.constant,
        main=scores.main,
        records=int(part.get("records", 0)),
        groups=scores.counts["reporting" if uses_reporting_half else "all"][0],
        chosen_on=chosen_on,
        event=scores.event,
        unit=scores.unit,
    )


def for_file(evaluation: Evaluation | None, shown: Figures, least_records: int) -> dict[str, Any]:
    """Return the metrics for a model's file, which its owner may pass on. A metric that rests on
    fewer than `least_records` records is withheld. A script's own metrics are all kept, because
    their number of records is not known.
    """
    if evaluation is None or not shown:
        return {"figures": {}}
    withheld = []
    if evaluation.scores is not None:
        part = "reporting" if shown["chosen_on"] == OTHER else "all"
        # A group of records counts as one.
        groups, *groups_by_class = evaluation.scores.counts[part]
        withheld = [
            name
            for name in shown["figures"]
            if why_withheld(name, least_records, groups, groups_by_class)
        ]
    figures = {name: value for name, value in shown["figures"].items() if name not in withheld}
    has_checked_records = evaluation.scores is not None and shown["records"]
    records = {"records": shown["records"]} if figures and has_checked_records else {}
    metadata: dict[str, Any] = {"figures": figures | records}
    if withheld:
        metadata["withheld"] = withheld
    return metadata
