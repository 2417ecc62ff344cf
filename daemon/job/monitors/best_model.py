"""Keeps the best model of a run: by default the one with the lowest loss on this peer's held-out
samples.

Training can make a model worse, for example if another owner's labels are wrong. The best one lies
beside the checkpoints, as `gossipctl model export` would write it.
"""

from __future__ import annotations

import json
import math
from pathlib import Path

import trio

from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.round_result import RoundResult
from gossipd.tasks.metrics import is_larger_better
from learner.protocol.messages import Export, Exported

FILE, STORED = "best.safetensors", "best_model"
# Writing takes at most this share of the time, so a large model may miss a better round.
SHARE = 0.05


def score(result: RoundResult, by: str) -> float | None:
    """How good a round's model is by the job's `training.best_by`: more is better. None if that was
    not measured."""
    name = by.removeprefix("-")
    known = {"loss": result.test_loss, "accuracy": result.accuracy_after}
    value = known[name] if name in known else (result.reported or {}).get(name)
    if value is None or not math.isfinite(value):
        return None
    return float(value) if is_larger_better(name) and not by.startswith("-") else -float(value)


class BestModel:
    """The best model of one run so far."""

    def __init__(self, local: LocalPeer, learner: Learner, folder: Path, by: str) -> None:
        """`folder` has the run's checkpoints; `by` as in `score`."""
        self._by = by
        self._local, self._learner, self._path = local, learner, folder / FILE
        self._next_at = -math.inf
        known = json.loads(local.store.get(STORED, "{}"))
        if known.get("run") == local.progress.run and self._path.exists():
            if "score" not in known:  # stored before jobs could name another figure
                known["score"] = -known["test_loss"]
            local.progress.best = known

    async def see(self, result: RoundResult) -> None:
        """After a round: keep the model if it is the best one."""
        progress, found = self._local.progress, score(result, self._by)
        if found is None or trio.current_time() < self._next_at:
            return
        if progress.best is not None and found <= progress.best["score"]:
            return
        began = trio.current_time()
        part = self._path.with_suffix(".part")
        try:
            part.parent.mkdir(parents=True, exist_ok=True)
            await self._learner.call(Export(str(part)), Exported)
            part.rename(self._path)
        except (LearnerFailed, OSError) as error:
            self._local.report("checkpoint.failed", {"reason": f"the best model: {error}"})
            self._next_at = math.inf
            return
        now = trio.current_time()
        self._next_at = now + (now - began) / SHARE
        progress.best = {
            "run": progress.run,
            "round": result.round,
            "score": found,
            "test_loss": result.test_loss,
            "accuracy": result.accuracy_after,
        }
        self._local.remember({STORED: json.dumps(progress.best)})
