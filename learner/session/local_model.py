"""Tracks this peer's model: the rounds that trained it, its evaluation, and its replacement."""

from __future__ import annotations

import math
from contextlib import AbstractContextManager
from pathlib import Path

from torch import Tensor

from gossipd.system.scratch import Scratch
from learner.aggregation.mean import exact_sum
from learner.aggregation.pieces import Vector
from learner.algorithms.base import Algorithm
from learner.data.dataset import Dataset
from learner.errors import on_error
from learner.exchange.interface import Exchange
from learner.job.settings import Job
from learner.metadata.model_figures import Figures
from learner.model import fragments
from learner.model.passing_copies import copy_row
from learner.protocol.messages import RunLocal, Scores
from learner.script.trainer import ScriptTrainer
from learner.session.figures import figures_of, last_chosen_on
from learner.training.evaluation import Evaluation, scored, scoring_of, with_dead_units
from learner.training.local_training import FollowsSites, LocalTraining


class LocalModel:
    """The model in a trainer, after `round` completed rounds of the current run."""

    def __init__(
        self,
        job: Job,
        data: Dataset,
        trainer: LocalTraining,
        algorithm: Algorithm,
        exchange: Exchange,
        scratch: Scratch,
    ) -> None:
        self.scratch = scratch  # for passing copies of the model
        self.job = job
        self.data = data
        self.trainer = trainer
        self.algorithm = algorithm
        self.layout = trainer.layout  # changes if a training script unfreezes layers
        self.round = 0
        self.earlier_rounds = 0  # the rounds that trained the model in earlier runs
        self.awaits_finish = False  # whether the algorithm's `finish` hook is still to be called
        # The checkpoint that was begun with the present state; None if that may have changed since.
        self.saved_in: Path | None = None
        self.is_resting = False  # whether the last checkpoint is final (`messages.Rest`)
        self.scoring = scoring_of(job, data)  # computes the task's metrics from predictions
        # The last evaluation's scores. The next one reuses their metrics of the constant answer.
        self._scores: Scores | None = None
        self.exchange = exchange
        self._previous: Tensor | None = None  # the weights after the previous round
        self._evaluation: Evaluation | None = None
        self._evaluated_checksum = math.nan  # of the weights that `_evaluation` is about

    @property
    def trained(self) -> int:
        return self.earlier_rounds + self.round

    def ranges(self, fragment: int) -> fragments.Ranges:
        """Return where a fragment (from 1) is in the flat vector; 0 means the whole model."""
        if fragment:
            return self.algorithm.fragments.ranges(fragment)
        return (slice(0, self.layout.dimension),)

    def evaluate(self) -> Evaluation | None:
        """Evaluate on the held-out records. None without any, or if no script can evaluate."""
        # The trainer returns a list with at most one evaluation. `keeps` includes the predictions.
        if (evaluation := next(iter(self.trainer.evaluate(self.data, keeps=True)), None)) is None:
            return None
        evaluation = scored(evaluation, self.scoring, self.data, self._scores)
        if not self.job.trains_script:  # a script may evaluate on other records each time
            self._scores = evaluation.scores
            evaluation = with_dead_units(evaluation, self.trainer.module, self.data.x_train)
        if not self._is_script_ahead:
            self._evaluation = evaluation
            self._evaluated_checksum = self.checksum
        return evaluation

    @property
    def evaluation(self) -> Evaluation | None:
        """The last evaluation; None if the weights have changed since."""
        is_current = self._evaluation is not None and self._evaluated_checksum == self.checksum
        return self._evaluation if is_current else None

    def evaluate_if_changed(self) -> Evaluation | None:
        """Return the last evaluation if it is current, or else a new one.

        It is of exactly the weights that an export would write. None if they cannot be evaluated.
        """
        return self.evaluation or (None if self._is_script_ahead else self.evaluate())

    def figures(self, evaluation: Evaluation | None, chosen_on: str = "") -> Figures:
        """Return the metrics to show to the owner, or {} without an evaluation. `chosen_on` is ''
        for the last model. For the best model, it says which records chose it (`model_figures`).
        """
        if evaluation is None:
            return {}
        chosen_on = chosen_on or last_chosen_on(evaluation, self.job.training)
        return figures_of(evaluation, self.round, chosen_on, is_script=self.job.trains_script)

    @property
    def _is_script_ahead(self) -> bool:
        """Whether a script is in its turn, and so would evaluate newer weights than `trainer.x`."""
        return isinstance(self.trainer, ScriptTrainer) and self.trainer.dialog.is_working

    def replace(
        self, vector: Tensor, ranges: fragments.Ranges | None = None, *, is_complete: bool = True
    ) -> Evaluation | None:
        """Replace the model, or `ranges` of it, by `vector`, float32 [d].

        Returns the new model's evaluation, or None if it still lacks fragments (`is_complete` is
        false). The optimizer's and the algorithm's state, and the local work of the current round,
        belong to the old model and are dropped.
        """
        ranges = ranges or self.ranges(0)
        before = copy_row(self.scratch, self.trainer.x, ranges)
        self._evaluation = None
        try:
            self.trainer.put(vector[None], ranges)
            evaluation = self.evaluate() if is_complete else None
        except BaseException:
            self.trainer.put(before, ranges)
            raise
        self.algorithm.forget()
        self.awaits_finish = False
        self.is_resting = False
        self.exchange.on_model_replaced()
        self._previous = None
        return evaluation

    def relative_change(self) -> float | None:
        """Return ‖x − previous x‖ / ‖previous x‖. Call it once a round.

        None in the first call, and for a job without `training.converged_change`.
        """
        if not self.job.training.converged_change:
            return None
        # With k fragments, compare only every k-th value, so that no round copies the whole model.
        sample = self.trainer.x[0, :: self.job.gossip.fragments]
        previous = self._previous
        self._previous = sample.to("cpu", copy=True)
        if previous is None or not (norm := float(previous.norm())):
            return None
        return float((self._previous - previous).norm()) / norm

    def undone_on_error(self, *, mixes: bool) -> AbstractContextManager[None]:
        """Return a context that restores the algorithm's state after an error. Pass `mixes=True` if
        the block only averages models and takes no steps; less state has to be saved then.
        """
        return on_error(self.algorithm.savepoint(mixes=mixes))

    @property
    def checksum(self) -> float:
        """A number that changes with the weights."""
        return exact_sum(self.trainer.x[0])


def take_steps(command: RunLocal, algorithm: Algorithm, exchange: Exchange) -> Vector:
    """Take the local steps of a turn, and return the message. An error undoes them."""
    trainer = algorithm.trainer
    with on_error(exchange.begin_round(command)):  # it returns the function that undoes the round
        if command.restart:  # the set of participating peers has changed
            algorithm.restart()
        # If the peers share their sizes, the built-in trainer adapts its penalty and batch size.
        if command.sites and isinstance(trainer, FollowsSites):
            trainer.use_sites(command.records, command.sites)
        if isinstance(trainer, ScriptTrainer):
            trainer.turn = command.turn
            trainer.leg = command.leg
        trainer.fixed_from = command.fixed_from
        trainer.begin(command.round, rests=command.rests)
        message = exchange.snapshot(command.round)  # this takes the steps
        trainer.check()  # raises if a weight is not finite
    return message


def accuracy_and_loss(evaluation: Evaluation | None) -> tuple[float | None, float | None]:
    return (evaluation.accuracy, evaluation.loss) if evaluation else (None, None)
