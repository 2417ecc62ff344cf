"""What algorithms and the learner's session need of the local training: the interface of the
built-in `Trainer` and of the owner's training script (`learner.script`)."""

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
    """The mean training loss of each peer (float32 [n], None without any) over the last `steps`
    batches, and other figures that a training script has reported. `ended`: it trains no
    further. A script also tells its seconds in all steps (`steps_s`), and in a usual one."""

    losses: Tensor | None
    steps: int
    figures: dict[str, float] = field(default_factory=dict)
    ended: bool = False
    steps_s: float = field(default=0.0, compare=False)
    step_s: float = field(default=0.0, compare=False)

    def followed_by(self, later: Progress) -> Progress:
        """Return the progress of both. Of other figures, the later ones count."""
        steps = self.steps + later.steps
        losses = self.losses if later.losses is None else later.losses
        if self.losses is not None and later.losses is not None and steps:
            losses = self.losses.lerp(later.losses, later.steps / steps)
        figures = self.figures | later.figures
        steps_s = self.steps_s + later.steps_s
        return Progress(losses, steps, figures, later.ended, steps_s, later.step_s)


@runtime_checkable
class FollowsSites(Protocol):
    """A trainer whose penalty and batches follow from the sizes of all sites. A script chooses its
    own."""

    def use_sites(self, records: int, count: int) -> None:
        """The training records of all sites, and the number of sites; called before each `begin`,
        if the sites tell them (`learner.job.sizes`)."""


@runtime_checkable
class RunsAhead(Protocol):
    """A trainer that can begin the next round during an exchange (`training.delay`). A script does
    that by itself."""

    def ahead(self) -> AbstractContextManager[int]:
        """In this block, the caller takes so many steps of the next round. After it the models are
        as they were sent, so they can be mixed; the next `begin` adds the change that these steps
        made. Raises LearnerError."""


@dataclass(frozen=True, slots=True)
class Correction:
    """What a round adds to the `gradient` of each step, and once to the weights, within its first
    step (`lookahead`). Both are bfloat16 [n, layout.trained]."""

    gradient: Tensor
    lookahead: Tensor

    @classmethod
    def zeros(cls, peers: int, trained: int) -> Correction:
        """Return new tensors on the CPU."""
        return cls(*(torch.zeros(peers, trained, dtype=CORRECTION_DTYPE) for _ in range(2)))


@runtime_checkable
class CorrectsGradients(Protocol):
    """A trainer for `learner.algorithms.scaffold`."""

    def correction_buffers(self) -> Correction:
        """Return the tensors that `correct_by` takes without a copy. They are the same each time,
        zero at first, and only the algorithm changes them."""

    def correct_by(self, correction: Correction | None) -> None:
        """Correct the steps of this round; None is zero."""

    def take_mean_gradient(self) -> Tensor | None:
        """After the round's steps, return the mean of their gradients without the correction,
        float32 [n, layout.trained]. None if there was no step, or its gradients are not known.
        It stays as it is until the next round begins."""


class LocalTraining(Protocol):
    """Trains the models `x`, float32 [n, d]; n is 1 for a peer in the network."""

    between_steps: Callable[[], None]
    fails_unchanged: bool
    """Whether a `run` that fails leaves the models as they were."""

    def __len__(self) -> int: ...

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
        """In a private job, the probability of a record to be in a step; 0 if only the owner's
        training script knows it."""

    def use_noise(self, noise: float) -> None:
        """The noise of a private job's steps, relative to the clipping norm; called before the
        first one. Raises LearnerError (job) if it would hide Byzantine peers."""

    def begin(self, round: int, *, rests: bool = False) -> None:
        """Start round `round` (from 1), or continue it if it was restored. If it `rests`, it has no
        steps."""

    def repeat(self) -> None:
        """The next `begin` starts the same round from its first step."""

    def run(self, steps: int) -> None:
        """Do `steps` optimizer steps. Raises LearnerError."""

    def gradients(self, batches: int = 0) -> Tensor:
        """`mean_gradients` plus weight decay."""

    def mean_gradients(self, batches: int) -> Tensor:
        """The mean of the clipped gradients at x over `batches` batches, float32 [n, d]."""

    def apply(self, gradients: Tensor, steps: int = 1) -> None:
        """One optimizer step with `gradients`, float32 [n, d]."""

    def put(self, x: Tensor, ranges: Ranges | None = None) -> None:
        """Replace the models, or `ranges` of them, by a copy of `x`, float32 [n, …]."""

    def reset_optimizer(self) -> None:
        """The models were replaced by others: forget what belongs to the old ones."""

    def discard_steps(self) -> None:
        """The round's steps were undone. Keep nothing of them that the next steps would repeat, and
        begin the round again with the batches that follow."""

    def take_progress(self) -> Progress:
        """The training losses since the last call."""

    def losses_so_far(self) -> Tensor:
        """The mean losses since `take_progress`, float32 [n]. Needs at least one step."""

    def check(self) -> None:
        """Raises LearnerError (model) if a weight is not finite."""

    def state(self, *, copy: bool = True) -> State:
        """Everything that later steps depend on: a copy, or the tensors themselves, which the next
        steps change."""

    def restore(self, state: State) -> None:
        """The inverse of `state`. Raises LearnerError (checkpoint) for another model's state."""

    def module(self) -> nn.Module:
        """A module with the first peer's weights."""

    def evaluate(self, data: Dataset, *, keeps: bool = False) -> list[Evaluation]:
        """Each peer's model on the held-out samples; empty without any. `keeps`: with its
        predictions."""
