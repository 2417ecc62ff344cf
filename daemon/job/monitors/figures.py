"""Keeps the newest figures of the status: those of the rounds, and those of the last model.

While rounds go on, the status has the newest evaluation and names its round. When the model stands
still (a pause, a wait, the end, an import), the figures are those of exactly the weights that
`gossipctl model export` writes, or there are none. After a stop, they are the checkpoint's.
"""

from __future__ import annotations

import time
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


def add_round(progress: Progress, result: RoundResult) -> None:
    """A round has ended. The metrics of the last evaluation stay until the next one."""
    results = progress.results
    newest = {key: value for key, value in result.to_json().items() if value is not None}
    if result.reported:
        newest["reported"] = {**results.figures.get("reported", {}), **result.reported}
    results.figures |= newest
    if result.accuracy_after is not None:
        results.counted = result.seen.counted if result.seen is not None else 0
    if result.seen is not None:
        _add_evaluation(results, result.seen, is_mixed=False)
    progress.round_at = time.time()
    round_s = result.round_s or 0.0
    if result.merged is None:
        progress.waits.end_round(round_s, result.wait_s or 0.0, is_whole=not result.missing)
    results.pace_s += (round_s - results.pace_s) * (SMOOTHING if results.pace_s else 1.0)


async def evaluate_last(
    local: LocalPeer, learner: Learner, *, is_mixed: bool = True
) -> Evaluated | None:
    """Evaluate the model unless that is done already. `is_mixed`: no local steps have followed the
    last mixing. Raises LearnerDied."""
    progress = local.progress
    try:
        seen, _ = await learner.call(Evaluate(if_changed=True), Evaluated)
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
    _add_evaluation(progress.results, seen, is_mixed=is_mixed)
    return seen


def _add_evaluation(results: Results, seen: Evaluated, *, is_mixed: bool) -> None:
    """`is_mixed`: the figures also replace those after the last round's mixing."""
    results.last = cast("ModelFigures", seen.last) or None
    if not seen.last:
        return
    results.not_chosen = seen.not_chosen
    if is_mixed:
        results.figures |= {"accuracy_after": seen.accuracy, "test_loss": seen.test_loss}
        results.counted = seen.counted
        if seen.figures:
            results.figures["reported"] = {**results.figures.get("reported", {}), **seen.figures}


def show_checkpoint(results: Results, saved: Figures | None) -> None:
    """A learner has ended or started, so the last model is that of a checkpoint. `saved` are its
    figures, if they are known."""
    results.last = cast("ModelFigures | None", saved)


def forget_held_out(results: Results) -> None:
    """The data have changed, so the figures of the earlier held-out records are void."""
    for name in OF_HELD_OUT:
        results.figures.pop(name, None)
