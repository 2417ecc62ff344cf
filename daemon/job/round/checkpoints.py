"""Decides when a run saves a checkpoint: every `checkpoint_every` rounds, and during long rounds
once a minute.

If the disk is full, the checkpoint is skipped and training continues. A training script does not
wait for its checkpoints: they are written while it does the steps of the next round.
"""

from __future__ import annotations

import trio

from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.progress import Progress
from gossipd.messages import NO_MESSAGE, Message
from learner.job.settings import Job
from learner.metadata.model_figures import Figures
from learner.protocol.messages import CheckpointSaved, SaveCheckpoint

# If the learner crashes, at most this much training is lost, whatever the job says; or SAVE_FACTOR
# times the duration of a save, so that saving a large model takes at most 5 % of the time.
MAX_LOST_S = 60.0
SAVE_FACTOR = 20.0


class Checkpoints:
    """The checkpoints of one run."""

    def __init__(self, local: LocalPeer, learner: Learner, *, job: Job) -> None:
        self._local = local
        self._learner = learner
        self._job = job
        self._due_at = trio.current_time() + MAX_LOST_S
        self._is_postponed = False  # until the script has begun its next round
        # The metrics of the newest checkpoint's model. An export writes that model once the learner
        # has ended.
        self.metrics: Figures | None = None

    @staticmethod
    def restore(progress: Progress, round: int) -> None:
        """Show the round of a checkpoint that an earlier process has saved."""
        progress.checkpoint.round = round

    def is_due(self, completed: int | None = None, *, span: int = 1) -> bool:
        """Whether to save now: after `completed` rounds, of which the last `span` were one turn, or
        (None) in the middle of a round."""
        is_wanted = completed is not None and completed % self._job.training.checkpoint_every < span
        return is_wanted or self._is_postponed or trio.current_time() > self._due_at

    async def end_round(self, completed: int | None, *, span: int = 1) -> None:
        """Save if it is time for it, as in `is_due`. A training script begins its next round first;
        only if that was too short for a checkpoint, it waits."""
        if self.is_due(completed, span=span):
            if self._job.trains_script and not self._is_postponed:
                self._is_postponed = True
            else:
                await self.save()

    async def save(self, *, evaluates: bool = False) -> None:
        """Save the learner's state, with the model's metrics if they are known or it `evaluates`. A
        failure is reported, and training continues.

        Before the first round, a training script's model is not saved: its owner may replace it by
        another one."""
        progress = self._local.progress
        began = trio.current_time()
        self._due_at = began + MAX_LOST_S
        self._is_postponed = False
        if self._job.trains_script and not progress.position.round + progress.position.earlier:
            return
        self._local.rounds.hurry()  # a run that resumes here does not repeat these rounds
        try:
            saved, _ = await self._learner.call(SaveCheckpoint(evaluates), CheckpointSaved)
        except LearnerFailed as error:
            progress.checkpoint.error = Message.of(error)
            self._local.report("checkpoint.failed", {"reason": str(error)})
        else:
            progress.checkpoint.round = saved.round
            progress.checkpoint.error = NO_MESSAGE
            self.metrics = saved.figures or None
        duration_s = trio.current_time() - began
        self._due_at = began + max(MAX_LOST_S, SAVE_FACTOR * duration_s)
