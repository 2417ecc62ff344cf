"""Keeps the best model of a run: by default, the model with the lowest loss on held-out records.

Training can make a model worse, for example if another owner's labels are wrong. The best model is
saved next to the checkpoints, in the format of `gossipctl model export`.

Terms:
- a *run* is one training of a job, and each submission of a job starts a new run;
- the *owner* is the person or organization that runs a peer;
- a *script* is a user's own PyTorch training program, which connects to the daemon;
- *held-out* records are used for evaluation, and not for training;
- the *learner* is the daemon's child process that holds the model and runs PyTorch;
- the *store* is the daemon's database on disk.

Rules kept here:
- the best model is chosen on one half of the held-out records, and its reported metrics come from
  the other half. If there are too few records, no best model is chosen (`choice`);
- a run keeps the way in which its best model was first chosen, so that scores compare. A best model
  from an earlier release is marked as chosen on the SAME records that its metrics come from;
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
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.round_result import RoundResult
from daemon.job.state.run_table import outcome_of
from gossipd.api.metrics import BestFigures
from gossipd.system import files
from learner.metadata.model_figures import SAME, model_figures
from learner.protocol.messages import Evaluated, Export, Exported

FILE = "best.safetensors"
STORED = "best_model"
SET_ASIDE = "best-on-earlier-data.safetensors"
# Writing the file takes at most this fraction of the time, so a large model may miss a better
# round.
SHARE = 0.05


class BestModel:
    """The best model of one run so far."""

    def __init__(self, local: LocalPeer, learner: Learner, folder: Path, by: str) -> None:
        """`folder` holds the run's checkpoints. `by` names the metric that decides
        (`training.best_by`).
        """
        self._by = by
        self._choice = Choice(by)
        self._local = local
        self._learner = learner
        self._path = folder / FILE
        self._next_at = -math.inf
        local.progress.results.best = self._stored() if self._path.exists() else None

    def _stored(self) -> BestFigures | None:
        """Return the stored metrics of the model in the file. If it was chosen on other data, set
        the file aside and return None."""
        progress = self._local.progress
        stored: dict[str, Any] = json.loads(self._local.store.get(STORED, "{}"))
        if stored.get("run") != progress.run:
            return None
        is_same_data = (
            stored.pop("fingerprint", progress.data.fingerprint) == progress.data.fingerprint
        )
        if not is_same_data or (
            "chosen_on" not in stored and stored["round"] <= progress.data.since
        ):
            try:
                files.replace(self._path, self._path.with_name(SET_ASIDE))
            except OSError as error:
                self._fail(error)
            return None
        if "chosen_on" in stored:
            return cast("BestFigures", stored)
        # This entry was stored before jobs could name another metric than the loss.
        if "score" not in stored:
            stored["score"] = -stored["test_loss"]
        metrics = {"accuracy": stored.get("accuracy"), "loss": stored["test_loss"]}
        return cast("BestFigures", model_figures(stored["round"], metrics, chosen_on=SAME) | stored)

    async def see(self, result: RoundResult) -> None:
        """Save the model of a round if it is the best one so far."""
        progress = self._local.progress
        choice = self._choice
        choice.see(result)
        chosen_on = (
            choice.on if progress.results.best is None else progress.results.best["chosen_on"]
        )
        score = choice.score(result, chosen_on)
        if score is None or trio.current_time() < self._next_at:
            return
        best_score = None if progress.results.best is None else progress.results.best["score"]
        if best_score is not None and score <= best_score:
            return
        outcome = outcome_of(self._local.store, progress.run)
        if outcome is not None and outcome.model_sha256:
            return
        began = trio.current_time()
        unfinished_file = self._path.with_suffix(".part")
        try:
            unfinished_file.parent.mkdir(parents=True, exist_ok=True)
            written, _ = await self._learner.call(Export(str(unfinished_file), chosen_on), Exported)
            files.replace(unfinished_file, self._path)
        except (LearnerFailed, OSError) as error:
            self._fail(error)
            return
        now = trio.current_time()
        self._next_at = now + (now - began) / SHARE
        # A script may also be judged by a metric of its steps, without an evaluation.
        reported = written.figures or model_figures(
            result.round, result.reported or {}, chosen_on=SAME
        )
        metrics = reported["figures"]
        if chosen_on == SAME:
            metrics = {"loss": result.test_loss, "accuracy": result.accuracy_after}
        progress.results.best = cast("BestFigures", reported) | {
            "run": progress.run,
            "round": result.round,
            "score": score,
            "by": choice.name,
            "test_loss": metrics.get("loss"),
            "accuracy": metrics.get("accuracy"),
        }
        stored = progress.results.best | {"fingerprint": progress.data.fingerprint}
        self._local.remember({STORED: json.dumps(stored)})

    async def see_taken(self, evaluation: Evaluated) -> None:
        """Call `see` for a final model that is not the result of one of this peer's rounds."""
        result = RoundResult(
            evaluation.round,
            accuracy_after=evaluation.accuracy,
            test_loss=evaluation.test_loss,
            reported=evaluation.figures or None,
            evaluation=evaluation,
        )
        await self.see(result.with_halves(self._by))

    def _fail(self, error: Exception) -> None:
        """Report that the best model cannot be written, and stop trying."""
        self._local.report("checkpoint.failed", {"reason": f"the best model: {error}"})
        self._next_at = math.inf
