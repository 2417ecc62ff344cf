"""Keep the last model that all owners of a script's run have trained.

A model soon forgets the records of an owner who has stopped, so that one may be better than the
final model. It lies beside the checkpoints, as `gossipctl model export` would write it.

Rules kept here:
- it is the model after the first round that ends without an owner. Keeping the one before would
  take a copy in every round;
- a script that crashes again and again is back for a moment each time. So an owner has *returned*
  only when all have trained for as long as one may be absent (`owners.MIN_SHARE`);
- it is deleted at the end if no owner was missing, or if all have returned.
"""

from __future__ import annotations

import contextlib
import json
from pathlib import Path

from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.scripts.owners import MIN_SHARE
from daemon.job.state.local_peer import LocalPeer
from gossipd.system import files
from learner.job.settings import Job
from learner.metadata.checkpoint_metadata import read_metadata
from learner.metadata.model_figures import EXPORTED
from learner.protocol.messages import Export, Exported

FILE = "last-complete.safetensors"
MIN_RETURN_ROUNDS = 2


class LastComplete:
    """That model of one run."""

    def __init__(self, local: LocalPeer, learner: Learner, *, job: Job, folder: Path) -> None:
        """`folder` has the run's checkpoints."""
        self._local = local
        self._learner = learner
        self._job = job
        self._run = folder.name
        self._path = folder / FILE
        self._is_whole = False  # whether all train: from the beginning, or after a return
        self._stopped_in: int | None = None  # the last round without an owner, after such a time

    async def after_round(self, number: int, *, are_all_training: bool) -> None:
        """Keep the model if an owner has just stopped. Raises LearnerDied."""
        rounds = self._job.training.rounds
        if are_all_training:
            return_rounds = max(MIN_RETURN_ROUNDS, (1 - MIN_SHARE) * rounds)
            self._is_whole = self._stopped_in is None or number > self._stopped_in + return_rounds
            return
        has_stopped = self._is_whole
        self._is_whole = False
        if has_stopped or self._stopped_in is not None:
            self._stopped_in = number
        if has_stopped and number <= MIN_SHARE * rounds:
            try:
                self._path.parent.mkdir(parents=True, exist_ok=True)
                await self._learner.call(Export(str(self._path)), Exported)
            except (LearnerFailed, OSError) as error:
                reason = f"the last model that all owners have trained: {error}"
                self._local.report("checkpoint.failed", {"reason": reason})

    def on_end(self) -> None:
        """Enter the model into the run's record, which has its owners by now."""
        table = self._local.run_table
        if (outcome := table.outcome_of(self._run)) is None:
            return
        if self._is_whole or outcome.is_complete:
            self._delete()
        with contextlib.suppress(OSError, ValueError, KeyError):  # there is no such model
            number = json.loads(read_metadata(self._path)[EXPORTED])["round"]
            table.change_outcome(self._run, last_complete_round=number)

    def _delete(self) -> None:
        with contextlib.suppress(OSError):  # a leftover file only uses disk space
            files.remove(self._path)
