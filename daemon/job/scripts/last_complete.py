"""Keep the last model that all owners of a script's run have trained.

A model soon forgets the records of an owner who has stopped, so that one may be better than the
final model. It lies beside the checkpoints, as `gossipctl model export` would write it.

Rules kept here:
- it is the model after the first round that ends without an owner. Keeping the one before would
  take a copy in every round;
- it is deleted at the end if no owner was missing, or if all have trained the last round.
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


class LastComplete:
    """That model of one run."""

    def __init__(self, local: LocalPeer, learner: Learner, *, job: Job, folder: Path) -> None:
        """`folder` has the run's checkpoints."""
        self._local = local
        self._learner = learner
        self._job = job
        self._run = folder.name
        self._path = folder / FILE
        self._were_all_training = False

    async def after_round(self, number: int, *, are_all_training: bool) -> None:
        """Keep the model if an owner has just stopped. Raises LearnerDied."""
        has_stopped = self._were_all_training and not are_all_training
        self._were_all_training = are_all_training
        if has_stopped and number <= MIN_SHARE * self._job.training.rounds:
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
        if self._were_all_training or outcome.is_complete:
            self._delete()
        with contextlib.suppress(OSError, ValueError, KeyError):  # there is no such model
            number = json.loads(read_metadata(self._path)[EXPORTED])["round"]
            table.change_outcome(self._run, last_complete_round=number)

    def _delete(self) -> None:
        with contextlib.suppress(OSError):  # a leftover file only uses disk space
            files.remove(self._path)
