"""Keeps the best model of a run: by default the one with the lowest loss.

Training can make a model worse, for example if another owner's labels are wrong. The best one lies
beside the checkpoints, as `gossipctl model export` would write it.

Rules kept here:
- it is chosen on one half of the held-out records, and its metrics are of the other half. If they
  are too few, none is chosen (`choice`);
- a run keeps the way in which its best model was first chosen, so that scores compare. That of an
  earlier release is marked as chosen on the records that report it;
- when the data have changed, the choice begins anew. The earlier file is set aside, not deleted;
- a script's finished run keeps its best model, also if the script then evaluates in another way.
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
# Writing takes at most this share of the time, so a large model may miss a better round.
SHARE = 0.05


class BestModel:
    """The best model of one run so far."""

    def __init__(self, local: LocalPeer, learner: Learner, folder: Path, by: str) -> None:
        """`folder` has the run's checkpoints; `by` is the job's `training.best_by`."""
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
        is_same = stored.pop("fingerprint", progress.data.fingerprint) == progress.data.fingerprint
        if not is_same or ("chosen_on" not in stored and stored["round"] <= progress.data.since):
            try:
                files.replace(self._path, self._path.with_name(SET_ASIDE))
            except OSError as error:
                self._fail(error)
            return None
        if "chosen_on" in stored:
            return cast("BestFigures", stored)
        if "score" not in stored:  # stored before jobs could name another metric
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
        part = self._path.with_suffix(".part")
        try:
            part.parent.mkdir(parents=True, exist_ok=True)
            written, _ = await self._learner.call(Export(str(part), chosen_on), Exported)
            files.replace(part, self._path)
        except (LearnerFailed, OSError) as error:
            self._fail(error)
            return
        now = trio.current_time()
        self._next_at = now + (now - began) / SHARE
        # A script may also be judged by a metric of its steps, without an evaluation.
        shown = written.figures or model_figures(
            result.round, result.reported or {}, chosen_on=SAME
        )
        metrics = shown["figures"]
        if chosen_on == SAME:
            metrics = {"loss": result.test_loss, "accuracy": result.accuracy_after}
        progress.results.best = cast("BestFigures", shown) | {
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
        """Like `see`, for a last model that no round of this peer has made."""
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
