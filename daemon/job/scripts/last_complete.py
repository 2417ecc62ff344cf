"""Saves the last model that all owners of a run have trained, in case one of them stops early.

`daemon.job.scripts.owners` says who these are. One of them is *missing* if it has trained less than
MIN_FRACTION of the rounds.

A model soon forgets the data of an owner that has stopped. So the saved model may be better than
the final model. It is stored next to the checkpoints, in the format of `gossipctl model export`.

Rules kept here:
- the saved model is the model after the first round in which an owner is absent. Keeping the model
  of the round before would need a copy in every round;
- a script that crashes again and again is back for a moment each time. So an owner has *returned*
  only when all owners have trained together again, for 1 − MIN_FRACTION of the run's rounds;
- the file is deleted at the end if no owner was missing, or if all have returned.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Set
from pathlib import Path

from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.processes.pending_files import PendingFiles
from daemon.job.scripts.owners import MIN_FRACTION
from daemon.job.state.local_peer import LocalPeer
from gossipd.system import files
from learner.job.settings import Job
from learner.metadata.checkpoint_metadata import read_metadata
from learner.metadata.model_figures import EXPORTED
from learner.protocol.messages import Export, Exported

FILE = "last-complete.safetensors"
WHAT = "the last model that all owners have trained"
MIN_RETURN_ROUNDS = 2


class LastComplete:
    """Saves and deletes that model in one run."""

    def __init__(
        self,
        local: LocalPeer,
        learner: Learner,
        pending_files: PendingFiles,
        *,
        job: Job,
        folder: Path,
        have_trained: Set[str],
    ) -> None:
        """`folder` holds the run's checkpoints. `have_trained` are the members that have trained
        the run before this start."""
        self._local = local
        self._learner = learner
        self._pending_files = pending_files
        self._job = job
        self._run = folder.name
        self._path = folder / FILE
        # Whether all owners train, either from the beginning or after a return.
        self._has_all_owners = False
        self._have_trained = set(have_trained)
        # The last round in which an owner was absent after all had trained; None if there is none.
        self._last_absence: int | None = None

    async def after_round(self, number: int, training: Set[str], *, are_all_training: bool) -> None:
        """Save the model if an owner has stopped in round `number`. `training` are the members that
        have trained that round. Raises LearnerDied."""
        rounds = self._job.training.rounds
        # An owner trains for the first time, so a saved model lacks that owner.
        if self._have_trained and not training <= self._have_trained:
            await self._pending_files.wait_for_followed()
            self._delete()
            self._last_absence = None
        self._have_trained |= training
        if are_all_training:
            return_rounds = max(MIN_RETURN_ROUNDS, (1 - MIN_FRACTION) * rounds)
            self._has_all_owners = (
                self._last_absence is None or number > self._last_absence + return_rounds
            )
            return
        # If all that have ever trained still do, the absent owner is a new one that has yet to
        # begin.
        has_just_stopped = self._has_all_owners and training != self._have_trained
        self._has_all_owners = False
        # An absence before all owners have first trained together is a late start, and no stop.
        if has_just_stopped or self._last_absence is not None:
            self._last_absence = number
        # An owner that stops later than this does not count as missing, so no model is needed.
        if has_just_stopped and number <= MIN_FRACTION * rounds:
            await self._save()

    async def _save(self) -> None:
        """Export the current model. A failure is only reported. Raises LearnerDied."""
        command = Export(str(self._path), in_background=True)
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True)
            written, _ = await self._learner.call(command, Exported)
        except (LearnerFailed, OSError) as error:
            self._report(error)
        else:
            self._pending_files.follow(written.pending, WHAT, self._report)

    def _report(self, error: Exception | None) -> None:
        if error is not None:
            self._local.report("checkpoint.failed", {"reason": f"{WHAT}: {error}"})

    def on_end(self) -> None:
        """Enter the saved model's round into the run's stored outcome, or delete the model if it is
        not needed.

        Call this after the run's owners have been entered into its `Outcome`.
        """
        table = self._local.run_table
        if (outcome := table.outcome_of(self._run)) is None:
            return
        if self._has_all_owners or outcome.is_complete:
            self._delete()
        with contextlib.suppress(OSError, ValueError, KeyError):  # no such model was saved
            number = json.loads(read_metadata(self._path)[EXPORTED])["round"]
            table.change_outcome(self._run, last_complete_round=number)

    def _delete(self) -> None:
        with contextlib.suppress(OSError):  # a leftover file only uses disk space
            files.remove(self._path)
