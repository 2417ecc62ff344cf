"""Keeps the newest metrics of the status: those of the rounds, and those of the last model.

While rounds go on, the status has the newest evaluation and names its round. When the model stands
still (a pause, a wait, the end, an import), the metrics are those of exactly the weights that
`gossipctl model export` writes, or there are none. After a stop, they are the checkpoint's.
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

SMOOTHING = 0.05  # the newest round's share in the pace
OF_HELD_OUT = ("accuracy_before", "accuracy_after", "test_loss", "reported")
TRAIN_LOSS = "train_loss"  # among final metrics, where `loss` is that of the evaluation


def add_round(progress: Progress, result: RoundResult) -> None:
    """A round has ended. The metrics of the last evaluation stay until the next one."""
    results = progress.results
    newest = {key: value for key, value in result.to_json().items() if value is not None}
    if result.reported:
        newest["reported"] = {**results.metrics.get("reported", {}), **result.reported}
    results.metrics |= newest
    if result.accuracy_after is not None:
        results.counted = result.evaluation.counted if result.evaluation is not None else 0
    if result.evaluation is not None:
        _add_evaluation(results, result.evaluation, is_mixed=False)
    progress.round_at = time.time()
    round_s = result.round_s or 0.0
    partners_s = 0.0
    if result.merged is None:
        wait_s = result.wait_s or 0.0
        has_overlap = result.plan is not None and result.plan["overlap"] > 0
        overlap_s = wait_s - result.lost_wait_s if has_overlap else 0.0
        partners_s = progress.waits.end_round(
            round_s, wait_s, is_whole=not result.missing, overlap_s=overlap_s
        )
    is_idle = progress.ending.has_script_ended and not result.steps_s
    progress.time_use.add(result, partners_s=partners_s, is_idle=is_idle)
    pace_s = round_s / (result.span if result.merged is None else 1)
    results.pace_s += (pace_s - results.pace_s) * (SMOOTHING if results.pace_s else 1.0)


async def evaluate_last(
    local: LocalPeer, learner: Learner, *, is_mixed: bool = True
) -> Evaluated | None:
    """Evaluate the model unless that is done already. `is_mixed`: no local steps have followed the
    last mixing. Raises LearnerDied."""
    progress = local.progress
    try:
        evaluation, _ = await learner.call(Evaluate(if_changed=True), Evaluated)
    except LearnerFailed as error:  # the next round meets it again; a pause or the end goes on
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
    """Show an evaluation as that of the last model. If the model `is_mixed`, the metrics also
    replace those of the last round."""
    results.last = cast("ModelFigures", evaluation.last) or None
    if not evaluation.last:
        return
    results.not_chosen = evaluation.not_chosen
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
    """A learner has ended or started, so the last model is that of a checkpoint. `saved` are its
    metrics, if they are known."""
    results.last = cast("ModelFigures | None", saved)


def show_final(results: Results, last: Figures) -> None:
    """The last model is the one with which the run has ended before, so it has the same figures."""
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
    """Complete the figures of the `last` model with the `newest_metrics` of its rounds."""
    return {**newest, **_finite(last.get("figures", {}))}


def has_evaluation(result: RoundResult) -> bool:
    """Whether a round has figures on held-out records, as far as a stored one can tell."""
    if result.evaluation is not None:
        return bool(result.evaluation.last)
    return result.accuracy_after is not None or result.test_loss is not None


def _finite(metrics: Mapping[str, float | None]) -> dict[str, float]:
    return {
        name: value for name, value in metrics.items() if value is not None and math.isfinite(value)
    }


def forget_held_out(results: Results) -> None:
    """The data have changed, so the metrics of the earlier held-out records are void."""
    for name in OF_HELD_OUT:
        results.metrics.pop(name, None)
