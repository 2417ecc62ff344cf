"""The interfaces through which algorithms and the learner's session use local training.

The built-in `Trainer` and `learner.script`'s `ScriptTrainer` implement `LocalTraining`. The other
protocols are optional.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Protocol, runtime_checkable

import torch
from torch import Tensor, nn

from learner.data.dataset import Dataset
from learner.model.fragments import Ranges
from learner.model.vector import Layout
from learner.training.evaluation import Evaluation

State = dict[str, Tensor]
CORRECTION_DTYPE = torch.bfloat16  # enough for gradients that have travelled in 8 bits


@dataclass(frozen=True, slots=True)
class Progress:
    """What a trainer has done since it last reported."""

    losses: Tensor | None  # each peer's mean training loss, float32 [n]; None if there is no loss
    steps: int  # the number of batches
    figures: dict[str, float] = field(default_factory=dict)  # other metrics that a script reported
    ended: bool = False  # whether the script trains no further
    steps_s: float = field(default=0.0, compare=False)  # a script's seconds in all steps
    step_s: float = field(default=0.0, compare=False)  # a script's seconds in a typical step

    def followed_by(self, later: Progress) -> Progress:
        """Add up both. The losses are averaged by steps, and the later `figures` win."""
        steps = self.steps + later.steps
        losses = self.losses if later.losses is None else later.losses
        if self.losses is not None and later.losses is not None and steps:
            losses = self.losses.lerp(later.losses, later.steps / steps)
        figures = self.figures | later.figures
        steps_s = self.steps_s + later.steps_s
        return Progress(losses, steps, figures, later.ended, steps_s, later.step_s)


@runtime_checkable
class FollowsSites(Protocol):
    """A trainer whose L2 penalty and batch size depend on the number of records at all peers. A
    script chooses these settings itself.
    """

    def use_sites(self, records: int, count: int) -> None:
        """Set the number of training records at all peers, and the number of peers. This is called
        before each `begin`, if the peers share their sizes (`learner.job.sizes`).
        """


@runtime_checkable
class RunsAhead(Protocol):
    """A trainer that can begin the next round during an exchange (`training.delay`). A script does
    that by itself."""

    def ahead(self) -> AbstractContextManager[int]:
        """Yield the number of steps of the next round that the caller must take in this block.

        After the block, the models are again as they were sent, so they can be mixed. The next
        `begin` adds the change that these steps made. Raises LearnerError.
        """


@dataclass(frozen=True, slots=True)
class Correction:
    """What `scaffold` adds in one round. Both tensors are bfloat16 [n, layout.trained]."""

    gradient: Tensor  # added to the gradient of each step
    lookahead: Tensor  # added to the weights once, in the first step

    @classmethod
    def zeros(cls, peers: int, trained: int) -> Correction:
        """Return new tensors on the CPU."""
        return cls(*(torch.zeros(peers, trained, dtype=CORRECTION_DTYPE) for _ in range(2)))


EditResult = Callable[[Tensor | None], None]
"""Changes the trained weights after a round's steps. It gets the sum or the mean of their
gradients, [n, layout.trained], or None if these are not known."""


@runtime_checkable
class CorrectsGradients(Protocol):
    """A trainer for `learner.algorithms.scaffold`."""

    def correction_buffers(self) -> Correction:
        """Return tensors into which the algorithm can write its correction, so that `correct_by`
        needs no copy. They are the same in each call, zero at first, and nothing else writes them.
        """

    def correct_by(self, correction: Correction | None) -> None:
        """Apply this correction to the steps of this round; None means no correction."""

    def editing_result(self, edit: EditResult | None) -> AbstractContextManager[None]:
        """Call `edit` after the steps that this block takes, if there are any. The steps of an
        overlap begin at the edited weights."""

    def take_mean_gradient(self) -> Tensor | None:
        """After the round's steps, return the mean of their gradients without the correction,
        float32 [n, layout.trained]. None if there was no step, or its gradients are not known.
        It stays as it is until the next round begins."""


class LocalTraining(Protocol):
    """Trains the models `x`. A round calls `begin`, then `run` for the steps, and then `put` with
    the mixed models. An algorithm that takes its own steps uses `gradients` in place of `run`.
    """

    between_steps: Callable[[], None]  # called between steps, so that other commands can run
    fails_unchanged: bool
    """Whether a `run` that fails leaves the models as they were."""
    fixed_from: int
    """As `Training.fixed_from`. The caller may change it before `begin`."""
    has_batch_norm: bool
    """Whether the model is known to have a layer that `fixed_from` changes."""

    def __len__(self) -> int: ...

    @property
    def offset_round(self) -> int:
        """0 until this peer finds that its BatchNorm statistics lie beside the joint ones. Then the
        first round by which the others can know that."""

    @property
    def x(self) -> Tensor:
        """The models, float32 [n, d]."""

    @property
    def layout(self) -> Layout:
        """The tensors in a model."""

    @property
    def samples(self) -> tuple[int, ...]:
        """Each peer's number of training samples."""

    @property
    def round_steps(self) -> int:
        """Optimizer steps per round."""

    @property
    def steps_done(self) -> int:
        """The number of steps done in this round."""

    @property
    def steps_left(self) -> int:
        """The number of steps left in this round: 0 once `run` has been given them all."""

    @property
    def drawn(self) -> int:
        """How many samples the steps of this round have drawn; 0 if that is not known."""

    @property
    def lr(self) -> float:
        """The learning rate of the next step."""

    @property
    def rate(self) -> float:
        """A private job's sampling rate: the probability that a record is in a step's batch. It is
        0 if a training script has not reported it."""

    def use_noise(self, noise: float) -> None:
        """Before a private job's first step, set its noise, relative to the clipping norm. Raises
        LearnerError (job) if the noise would hide Byzantine peers."""

    def begin(self, round: int, *, rests: bool = False) -> None:
        """Start round `round` (from 1), or continue it if it was restored. If it `rests`, it has no
        steps."""

    def repeat(self) -> None:
        """Make the next `begin` start the same round again, from its first step."""

    def run(self, steps: int) -> None:
        """Do `steps` optimizer steps. Raises LearnerError."""

    def gradients(self, batches: int = 0) -> Tensor:
        """Return `mean_gradients` plus weight decay, and advance the learning rate schedule by
        `batches`. The default, 0, stands for `round_steps`.
        """

    def mean_gradients(self, batches: int) -> Tensor:
        """The mean of the clipped gradients at x over `batches` batches, float32 [n, d]."""

    def apply(self, gradients: Tensor, steps: int = 1) -> None:
        """Take one optimizer step with `gradients`, float32 [n, d]. The learning rate schedule
        advances by `steps`.
        """

    def put(self, x: Tensor, ranges: Ranges | None = None) -> None:
        """Replace the models, or `ranges` of them, by a copy of `x`, float32 [n, …]."""

    def reset_optimizer(self) -> None:
        """Forget the optimizer's state, because the models were replaced."""

    def discard_steps(self) -> None:
        """Begin the round again with new batches, after the caller has undone its steps. Drop all
        that would carry those steps into the next update, such as the momentum."""

    def take_progress(self) -> Progress:
        """Return the steps and losses since the last call."""

    def losses_so_far(self) -> Tensor:
        """The mean losses since `take_progress`, float32 [n]. Needs at least one step."""

    def check(self) -> None:
        """Raises LearnerError (model) if a weight is not finite."""

    def state(self, *, copy: bool = True) -> State:
        """Return all that later steps depend on. Without `copy`, these steps change the result."""

    def restore(self, state: State) -> None:
        """The inverse of `state`. Raises LearnerError (checkpoint) for another model's state."""

    def module(self) -> nn.Module:
        """A module with the first peer's weights."""

    def evaluate(self, data: Dataset, *, keeps: bool = False) -> list[Evaluation]:
        """Evaluate each peer's model on the held-out samples; empty without any. If `keeps` is
        true, each result also has the predictions."""


def remembered_offset(trainer: LocalTraining) -> int:
    """Return the `offset_round` for a checkpoint. A peer that has only followed the others gets one
    too, so that it need not wait for their word when the run is continued."""
    return trainer.offset_round or max(0, trainer.fixed_from - 1)
