"""Keeps the best model of a run: by default, the model with the lowest loss on held-out records.

Training can make a model worse, for example if another owner's labels are wrong. The best model is
saved next to the checkpoints, in the format of `gossipctl model export`.

Its `chosen_on` says on which records it was chosen: OTHER where possible, and SAME if a script
computes the metric or an earlier release has chosen it.

Rules kept here:
- if there are too few held-out records to split, no best model is chosen;
- a run keeps the `chosen_on` of its first best model, so that its scores are comparable;
- when the data have changed, the choice begins anew. The earlier file is set aside, not deleted;
- a script's finished run keeps its best model, even if the script then evaluates in another way.
"""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any, cast

import trio

from daemon.job.monitors.choice import Choice
from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.processes.pending_files import PendingFiles
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.round_result import RoundResult
from daemon.job.state.run_table import best_key, outcome_of
from gossipd.api.metrics import BestFigures
from gossipd.system import files
from learner.metadata.model_figures import SAME, Figures, model_figures
from learner.protocol.messages import Evaluated, Export, Exported

FILE = "best.safetensors"
STORED = "best_model"  # the key of its metrics in the store
SET_ASIDE = "best-on-earlier-data.safetensors"
# Writing the file takes at most this fraction of the time, so a large model may miss a better
# round.
MAX_TIME_FRACTION = 0.05


class BestModel:
    """The best model of one run so far."""

    def __init__(
        self, local: LocalPeer, learner: Learner, pending_files: PendingFiles, folder: Path, by: str
    ) -> None:
        """`folder` holds the run's checkpoints. `by` names the metric that decides
        (`training.best_by`).
        """
        self._by = by
        # Scores each round by that metric. Its `on` is the `chosen_on` of the last evaluation.
        self._choice = Choice(by)
        self._local = local
        self._learner = learner
        self._pending_files = pending_files
        self._path = folder / FILE
        self._next_at = -math.inf  # the file is not written again before this time
        local.progress.results.best = self._stored() if self._path.exists() else None

    def _stored(self) -> BestFigures | None:
        """Return the stored metrics of the model in the file. If it was chosen on other data, set
        the file aside and return None."""
        progress = self._local.progress
        stored: dict[str, Any] = json.loads(self._local.store.get(STORED, "{}"))
        if stored.get("run") != progress.run:
            return None
        fingerprint = stored.pop("fingerprint", progress.data.fingerprint)  # a hash of the data
        # Entries of earlier releases may have no fingerprint. For them, `data.since` decides: the
        # last round that was evaluated before the data changed.
        is_old_format = "chosen_on" not in stored
        is_before_change = is_old_format and stored["round"] <= progress.data.since
        if fingerprint != progress.data.fingerprint or is_before_change:
            try:
                files.replace(self._path, self._path.with_name(SET_ASIDE))
            except OSError as error:
                self._fail(error)
            return None
        return _from_old_format(stored) if is_old_format else cast("BestFigures", stored)

    async def see(self, result: RoundResult) -> None:
        """Save the model of a round if it is the best one so far."""
        progress = self._local.progress
        if progress.results.joint_best is not None:  # the owners choose together
            return
        best = progress.results.best
        self._choice.see(result)
        chosen_on = self._choice.on if best is None else best["chosen_on"]
        score = self._choice.score(result, chosen_on)  # higher is better
        if score is None or trio.current_time() < self._next_at:
            return
        best_score = None if best is None else best["score"]
        if best_score is not None and score <= best_score:
            return
        # `outcome_of` returns None unless this is a script's run that has ended.
        outcome = outcome_of(self._local.store, progress.run)
        if outcome is not None and outcome.has_final_model:
            return
        await self._save(result, score=score, chosen_on=chosen_on)

    async def _save(self, result: RoundResult, *, score: float, chosen_on: str) -> None:
        """Let the learner export its model. A large one is completed in the background."""
        began = trio.current_time()
        unfinished_file = self._path.with_suffix(".part")
        command = Export(str(unfinished_file), chosen_on, in_background=True)
        try:
            unfinished_file.parent.mkdir(parents=True, exist_ok=True)
            written, _ = await self._learner.call(command, Exported)
        except (LearnerFailed, OSError) as error:
            self._fail(error)
            return

        def on_end(failure: LearnerFailed | None) -> None:
            if failure is not None:
                self._fail(failure)
                return
            try:
                files.replace(unfinished_file, self._path)
            except OSError as error:
                self._fail(error)
                return
            now = trio.current_time()
            self._next_at = now + (now - began) / MAX_TIME_FRACTION
            self._remember(result, written.figures, score=score, chosen_on=chosen_on)

        self._next_at = math.inf
        self._pending_files.follow(written.pending, "the best model", on_end)

    def _remember(
        self, result: RoundResult, exported: Figures | None, *, score: float, chosen_on: str
    ) -> None:
        """Show the new best model in the status, and store its metrics. `exported` is the
        evaluation that was saved in its file, with the metrics under the key "figures".
        """
        progress = self._local.progress
        # A script without an evaluation is judged by a metric that its training steps report.
        evaluation = exported or model_figures(result.round, result.reported or {}, chosen_on=SAME)
        if chosen_on == SAME:
            metrics = {"loss": result.test_loss, "accuracy": result.accuracy_after}
        else:
            # The round's own metrics would include the half that has chosen the model.
            metrics = evaluation["figures"]
        best = cast("BestFigures", evaluation) | {
            "run": progress.run,
            "round": result.round,
            "score": score,
            "by": self._choice.name,
            "test_loss": metrics.get("loss"),
            "accuracy": metrics.get("accuracy"),
        }
        show_best(self._local, best)

    async def see_final_model(self, evaluation: Evaluated) -> None:
        """Consider a final model that is not the result of one of this peer's rounds."""
        result = RoundResult(
            evaluation.round,
            accuracy_after=evaluation.accuracy,
            test_loss=evaluation.test_loss,
            reported=evaluation.figures or None,
            evaluation=evaluation,
        )
        # `with_halves` adds the metrics on the choosing and the reporting half.
        await self.see(result.with_halves(self._by))

    def _fail(self, error: Exception) -> None:
        """Report that the best model cannot be written, and stop trying."""
        self._local.report("checkpoint.failed", {"reason": f"the best model: {error}"})
        self._next_at = math.inf


def show_best(local: LocalPeer, best: BestFigures | None) -> None:
    """Put the metrics of the model in FILE into the status and the store; None for no model."""
    local.progress.results.best = best
    stored = {} if best is None else {**best, "fingerprint": local.progress.data.fingerprint}
    store_best(local, stored)


def store_best(local: LocalPeer, stored: dict[str, Any]) -> None:
    """Store the metrics as the newest best model's, and for the table of runs."""
    text = json.dumps(stored)
    local.remember({STORED: text, best_key(local.progress.run): text})


def _from_old_format(stored: dict[str, Any]) -> BestFigures:
    """Complete an entry of a release that chose and reported on the same records."""
    # This entry was stored before jobs could name another metric than the loss.
    if "score" not in stored:
        stored["score"] = -stored["test_loss"]
    metrics = {"accuracy": stored.get("accuracy"), "loss": stored["test_loss"]}
    return cast("BestFigures", model_figures(stored["round"], metrics, chosen_on=SAME) | stored)
