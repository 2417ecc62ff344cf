"""Updates what a job's status shows: the newest round's metrics, and those of the last model.

These are `Results.metrics` and `Results.last`. While rounds go on, `last` has the newest evaluation
and names its round. When the model stands still (a pause, a wait, the end, an import), `last`
belongs to exactly the weights that `gossipctl model export` writes, or is None. After a stop, it
has the checkpoint's metrics.
"""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from typing import cast

from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.progress import Progress, Results
from daemon.job.state.round_result import RoundResult
from gossipd.api.metrics import ModelFigures
from learner.metadata.model_figures import Figures
from learner.protocol.messages import Evaluate, Evaluated

# The weight of the newest round in the moving average of the round time (`pace_s`).
SMOOTHING = 0.05
# The metrics that are measured on held-out records. "before" and "after" refer to the mixing, and
# "reported" has all metrics beyond loss and accuracy, by name.
OF_HELD_OUT = ("accuracy_before", "accuracy_after", "test_loss", "reported")
# The name of the training loss among final metrics, where `loss` means the evaluation's loss.
TRAIN_LOSS = "train_loss"


def add_round(progress: Progress, result: RoundResult) -> None:
    """Update the status after a round. The metrics of the last evaluation stay until the next
    evaluation.
    """
    results = progress.results
    newest = {key: value for key, value in result.to_json().items() if value is not None}
    if result.reported:
        newest["reported"] = {**results.metrics.get("reported", {}), **result.reported}
    results.metrics |= newest
    if result.accuracy_after is not None:
        # A lower bound of the number of records behind that accuracy; 0 if it is unknown.
        results.counted = result.evaluation.counted if result.evaluation is not None else 0
    if result.evaluation is not None:
        _add_evaluation(results, result.evaluation, is_mixed=False)
    # `partners_s` is the time lost while partners still trained.
    progress.round_at = time.time()
    round_s = result.round_s or 0.0
    partners_s = 0.0
    # The merge has a result too, but is not a round.
    if not result.is_merge:
        wait_s = result.wait_s or 0.0
        # With overlap, this peer trains during a part of the wait, so that time is not lost.
        plan = result.plan
        has_overlap = plan is not None and (plan["overlap"] > 0 or "fragments" in plan)
        overlap_s = wait_s - result.lost_wait_s if has_overlap else 0.0
        partners_s = progress.waits.end_round(
            round_s, wait_s, is_whole=not result.missing, overlap_s=overlap_s
        )
    is_idle = progress.ending.has_script_ended and not result.steps_s
    progress.time_use.add(result, partners_s=partners_s, is_idle=is_idle)
    # The moving average begins with its first value.
    pace_s = round_s / (1 if result.is_merge else result.span)
    results.pace_s += (pace_s - results.pace_s) * (SMOOTHING if results.pace_s else 1.0)


async def evaluate_last(
    local: LocalPeer, learner: Learner, *, is_mixed: bool = True
) -> Evaluated | None:
    """Evaluate the current model, unless that is done already, and show the result. Returns None if
    the evaluation fails.

    `is_mixed` is true if no local steps have followed the last mixing. Raises LearnerDied.
    """
    progress = local.progress
    try:
        evaluation, _ = await learner.call(Evaluate(if_changed=True), Evaluated)
    # Only warn, because a pause or the run's end must not fail for this. If training goes on, its
    # next evaluation meets the same error.
    except LearnerFailed as error:
        progress.results.last = None
        local.report(
            "train.warning",
            {
                "kind": "evaluation",
                "round": progress.position.round,
                "reason": f"the last model has no figures: {error}",
            },
        )
        return None
    _add_evaluation(progress.results, evaluation, is_mixed=is_mixed)
    return evaluation


def _add_evaluation(results: Results, evaluation: Evaluated, *, is_mixed: bool) -> None:
    """Show an evaluation as the last model's metrics. If `is_mixed` is true, the model is still the
    one that the last round has mixed, so the evaluation also replaces that round's metrics.
    """
    results.last = cast("ModelFigures", evaluation.last) or None
    if not evaluation.last:
        return
    results.not_chosen = evaluation.not_chosen  # why no best model can be chosen, or ''
    if is_mixed:
        results.metrics |= {
            "accuracy_after": evaluation.accuracy,
            "test_loss": evaluation.test_loss,
        }
        results.counted = evaluation.counted
        if evaluation.figures:
            results.metrics["reported"] = {
                **results.metrics.get("reported", {}),
                **evaluation.figures,
            }


def show_checkpoint(results: Results, saved: Figures | None) -> None:
    """Show a checkpoint's metrics as the last model's metrics, when a learner has ended or started.
    `saved` is None if they are not known.
    """
    results.last = cast("ModelFigures | None", saved)


def show_final(results: Results, last: Figures) -> None:
    """Show a run's stored final metrics `last` again. Call this if the run has ended before, and
    still has the same model.
    """
    results.last = cast("ModelFigures", last) or None
    if not last:
        return
    figures = dict(last["figures"])
    results.metrics["accuracy_after"] = figures.pop("accuracy", None)
    results.metrics["test_loss"] = figures.pop("loss", None)
    results.metrics["reported"] = {**(results.metrics.get("reported") or {}), **figures}


def newest_metrics(result: RoundResult) -> dict[str, float]:
    """Return a round's losses and scores, by the names that a script gives them."""
    measured = {"accuracy": result.accuracy_after, "loss": result.test_loss}
    return _finite({TRAIN_LOSS: result.loss}) | _finite(result.reported or {}) | _finite(measured)


def final_metrics(newest: Mapping[str, float], last: Figures) -> dict[str, float]:
    """Return the metrics of the `last` model, completed with the `newest` metrics of the rounds."""
    return {**newest, **_finite(last.get("figures", {}))}


def has_evaluation(result: RoundResult) -> bool:
    """Whether a round has metrics on held-out records. For a stored round, this is judged by its
    accuracy and loss.
    """
    if result.evaluation is not None:
        return bool(result.evaluation.last)
    return result.accuracy_after is not None or result.test_loss is not None


def _finite(metrics: Mapping[str, float | None]) -> dict[str, float]:
    return {
        name: value for name, value in metrics.items() if value is not None and math.isfinite(value)
    }


def forget_held_out(results: Results) -> None:
    """Remove the metrics on held-out records, because the data have changed."""
    for name in OF_HELD_OUT:
        results.metrics.pop(name, None)
