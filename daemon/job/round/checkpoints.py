"""Decides when a run saves a checkpoint.

It saves every `checkpoint_every` rounds, and at least once a minute, also within a round. Costly
saves are further apart. But a job that sets `checkpoint_every` gets those saves at any cost.
A script's job with secure aggregation or differential privacy also saves after its first round.

If the disk is full, the checkpoint is skipped and training continues. A script does not wait for
its checkpoints: they are written while it takes the steps of the next round. A large checkpoint
is then *pending*: the learner completes it in the background, and goes on with the exchange.
"""

from __future__ import annotations

from functools import partial

import trio

from daemon.job.processes.learner_process import Learner, LearnerFailed
from daemon.job.processes.pending_files import PendingFiles
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.progress import Progress
from gossipd.messages import NO_MESSAGE, Message
from learner.job.settings import Job, Training
from learner.metadata.model_figures import Figures
from learner.protocol.messages import CheckpointSaved, SaveCheckpoint

MAX_LOST_S = 60.0  # the most training that a crash loses, unless saves are costly
# After a save that takes longer than CHEAP_S, the next one waits for SAVE_FACTOR times its
# duration. So saving takes at most 5 % of the time, as far as MAX_INTERVAL_S allows.
CHEAP_S = 0.1
SAVE_FACTOR = 20.0
MAX_INTERVAL_S = 600.0


class Checkpoints:
    """The checkpoints of one run."""

    def __init__(
        self, local: LocalPeer, learner: Learner, files: PendingFiles, *, job: Job
    ) -> None:
        self._local = local
        self._learner = learner
        self._files = files
        self._job = job
        # The latest time for the next save, and the earliest that the last one's cost allows.
        self._due_at = trio.current_time() + MAX_LOST_S
        self._affordable_at = trio.current_time()
        # True if a save waits until the script has begun its next round.
        self._is_postponed = False
        self._began = trio.current_time()  # the last save
        self._has_ended: trio.Event | None = None  # of the last save
        # The metrics of the model in the newest checkpoint. After the learner has ended, an export
        # writes that model.
        self.metrics: Figures | None = None

    @staticmethod
    def restore(progress: Progress, round: int) -> None:
        """Show the round of a checkpoint that an earlier process has saved."""
        progress.checkpoint.round = round

    @property
    def _is_pending(self) -> bool:
        return self._has_ended is not None and not self._has_ended.is_set()

    @property
    def _is_first_urgent(self) -> bool:
        """Whether the run's model is not saved yet, and no script could give it again, because the
        job takes no trained weights (`daemon.job.training.first_weights`)."""
        privacy = self._job.privacy
        is_protected = self._job.trains_script and (privacy.active or privacy.secure_aggregation)
        checkpoint = self._local.progress.checkpoint
        return is_protected and not (checkpoint.round or checkpoint.error or self._is_pending)

    def is_due(self, completed: int | None = None, *, span: int = 1) -> bool:
        """Whether to save a checkpoint now.

        `completed` is the number of completed rounds, or None in the middle of a round. `span` is
        that of the turn that has just ended.
        """
        now = trio.current_time()
        every = self._job.training.checkpoint_every
        # Whether one of the last `span` rounds is a multiple of `checkpoint_every`.
        has_reached_multiple = completed is not None and completed % every < span
        if self._is_postponed or (has_reached_multiple and every != Training().checkpoint_every):
            return True
        if self._is_pending:
            return False
        return (has_reached_multiple and now >= self._affordable_at) or now > self._due_at

    async def end_round(self, completed: int | None, *, span: int = 1) -> None:
        """Save a checkpoint if that is due. The arguments are as in `is_due`.

        A script's save is postponed to a break in the next round (`work`). If that round has no
        break, it is done at the round's end.
        """
        if self._is_first_urgent:
            await self.save(in_background=True)
        elif self.is_due(completed, span=span):
            if self._job.trains_script and not self._is_postponed:
                self._is_postponed = True
            else:
                await self.save(in_background=True)

    async def save(self, *, evaluates: bool = False, in_background: bool = False) -> None:
        """Save the learner's state, with the model's metrics if they are known. If `evaluates` is
        true, missing metrics are computed. A failure is only reported. With `in_background`, a
        large checkpoint may still be pending when this returns. Without it, the run's other files,
        such as its best model, are complete too.

        Before the first round, a training script's model is not saved: the owner may still replace
        the script by another script.
        """
        if self._has_ended is not None and self._is_pending:
            await self._has_ended.wait()
        progress = self._local.progress
        self._began = trio.current_time()
        self._due_at = self._began + MAX_LOST_S
        self._is_postponed = False
        # `earlier` counts the rounds in which earlier runs have trained this model.
        trained_rounds = progress.position.round + progress.position.earlier
        if self._job.trains_script and trained_rounds == 0:
            return
        # Store the metrics of the last rounds soon, because a run that resumes from this checkpoint
        # does not repeat them.
        self._local.rounds.hurry()
        command = SaveCheckpoint(evaluates, in_background=True)
        try:
            saved, _ = await self._learner.call(command, CheckpointSaved)
        except LearnerFailed as error:
            self._on_end(error)
        else:
            on_end = partial(self._on_saved, saved)
            self._has_ended = self._files.follow(saved.pending, "a checkpoint", on_end)
        if not in_background:
            await self._files.wait_for_followed()

    def _on_saved(self, saved: CheckpointSaved, error: LearnerFailed | None) -> None:
        if error is None:
            self._local.progress.checkpoint.round = saved.round
            self._local.progress.checkpoint.error = NO_MESSAGE
            self.metrics = saved.figures or None
        self._on_end(error)

    def _on_end(self, error: LearnerFailed | None) -> None:
        if error is not None:
            self._local.progress.checkpoint.error = Message.of(error)
            self._local.report("checkpoint.failed", {"reason": str(error)})
        duration_s = trio.current_time() - self._began
        interval_s = min(MAX_INTERVAL_S, SAVE_FACTOR * duration_s) if duration_s > CHEAP_S else 0.0
        self._affordable_at = self._began + interval_s
        self._due_at = self._began + max(MAX_LOST_S, interval_s)
