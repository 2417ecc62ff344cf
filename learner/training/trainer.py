"""The built-in trainer: takes local optimizer steps for one peer, or for many peers at once.

After `begin`, an algorithm trains in one of three ways:
- `run` takes ordinary optimizer steps, to which `scaffold` adds its `Correction`;
- `gradients` returns a gradient and takes no step, for an algorithm with its own update rule;
- `mean_gradients` returns a gradient that the peers average, and `apply` takes a step with that.

Rules kept here:
- every operation treats each row of x separately, so real peers and the laboratory agree;
- batches and random numbers come from each peer's own generators, derived from (seed, part);
- the round and the step in it determine the learning rate, so that joining and resumed peers have
  the same rate as the others;
- the records of all peers (`use_sites`) determine the penalty and the length of a round, and the
  number of peers may scale the rate. A round keeps the numbers with which it began, also when it is
  resumed;
- x, gradients and the optimizer's state are on one device; the batches' indices, and the losses
  that `take_progress` returns, are on the CPU;
- evaluations, snapshots and the merge see a round's model without the steps of an overlap
  (`ahead`);
- `between_steps` is called between two batches, where `state` can be saved;
- `state` and `restore` include everything that later steps depend on, so that a resumed run is
  bit-identical to an uninterrupted one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import dataclass

import torch
from torch import Tensor, nn

from gossipd.messages import Message, Remedy
from gossipd.script.optimization import batch_norm
from learner.aggregation.mean import finite_rows
from learner.data.batches import Batches
from learner.data.dataset import Dataset
from learner.data.poisson import PoissonBatches
from learner.errors import LearnerError
from learner.job import settings as job
from learner.job.round_length import round_length
from learner.model.fragments import Ranges, put
from learner.model.vector import ANOTHER_MODEL, Layout
from learner.training import optimizers
from learner.training.correction import GradientCorrection
from learner.training.device import CPU
from learner.training.evaluation import Evaluation
from learner.training.gradients import Computation
from learner.training.joint_statistics import JointStatistics
from learner.training.local_training import (
    Correction,
    EditResult,
    Progress,
    State,
    remembered_offset,
)
from learner.training.optimizers import Penalty, rate
from learner.training.outliers import Batch, BatchGuard
from learner.training.private_gradients import PrivateGradients

NO_ROUND = 0  # the trainer's round before the first `begin`, and after `repeat`
DIVERGED = Message(
    "the loss is not finite: training diverged",
    Remedy(
        "lower the learning rate (optimizer.lr) or set optimizer.clip_norm",
        page="look for extreme numbers in your data, and tell the founder",
    ),
)


@dataclass(frozen=True, slots=True)
class Ahead:
    """The first steps of the next round, which were taken during an exchange from the models as
    they were sent. All tensors are on the CPU.
    """

    round: int  # the round to which the steps belong
    steps: int  # their number
    # What the steps did to the parameters, float32 [n, trained]. It is added to the mixed models,
    # so the mean of all models is kept. A script gets the same result by adding mixed − sent.
    change: Tensor
    # BatchNorm's statistics after the steps, float32 [n, …]. They replace the mixed statistics,
    # which are older. Adding a difference could make a variance negative.
    buffers: Tensor
    losses: tuple[Tensor, ...] = ()  # the loss of each step, float32 [n]

    def state(self) -> State:
        """For a checkpoint, which has no losses."""
        place = torch.tensor([self.round, self.steps])
        return {"place": place, "change": self.change, "buffers": self.buffers}

    @classmethod
    def restored(cls, state: State) -> Ahead:
        """The inverse of `state`."""
        round, steps = state["place"].tolist()
        return cls(round, steps, state["change"], state["buffers"])


class Trainer:
    """Trains the models `x` in place."""

    fails_unchanged = False

    def __init__(
        self,
        x: Tensor,
        *,
        layout: Layout,
        compute: Computation,
        batches: Sequence[Batches | PoissonBatches],
        samples: Sequence[int],
        optimizer: job.Optimizer,
        training: job.Training,
        frozen: Tensor | None = None,
        penalty: Penalty | None = None,
        shares: Tensor | None = None,
        batch_norms: Sequence[nn.Module] = (),
    ) -> None:
        """`batches` and `samples` (the number of training records) have one entry for each peer.
        `frozen`, bool [d], is true for the values that never change. `shares`, float32, has
        a factor of the learning rate for each value of the parameters. `batch_norms` are the layers
        whose statistics `fixed_from` fixes.
        """
        self.x = x
        self.layout = layout
        self.samples = tuple(samples)
        self.compute = compute  # runs the forward and backward passes
        self._batches = list(batches)
        self._optimizer_settings = optimizer
        self._training = training
        self._frozen = frozen
        self._penalty = penalty
        self._lr_multipliers = shares
        self.fixed_from = 0
        self.has_batch_norm = bool(batch_norms)
        buffer_sizes = [entry.values for entry in layout.entries[layout.parameters :]]
        self._statistics = JointStatistics(batch_norms, buffer_sizes * len(x))
        # The parameters of all peers, as the optimizer's only tensor. It is a view of `x`, so a
        # step of the optimizer changes `x`.
        self._parameters = torch.nn.Parameter(x[:, : layout.trained], requires_grad=False)
        self._optimizer = self._new_optimizer()
        self._round = NO_ROUND  # the current round, from 1
        # The position in the learning rate schedule: the steps since the first round. A new round r
        # sets it to (r − 1) · round_steps, however many steps this peer has really taken.
        self._schedule_step = 0
        self._schedule_step_at_begin = 0  # its value after the last `begin` or `restore`
        self._losses: list[Tensor] = []  # each step's losses [n], until `take_progress`
        self._rests = False
        # The number of samples that the first peer has drawn since the round began or was resumed.
        self.drawn = 0
        self.lr_share = 1.0  # a factor of the scheduled rate; a round by the clock sets it
        self.guard: BatchGuard | None = None  # only a real peer gets one
        # The correction is off until `correct_by`. Its buffers are allocated at their first use.
        self._correction = GradientCorrection()
        self._correction_buffers: Correction | None = None
        # The steps that were taken during the last exchange, until the next `begin` adds them.
        self._ahead: Ahead | None = None
        # *Sites* are the pair (total records, number of peers). These wait for the next round.
        self._next_sites: tuple[int, int] | None = None
        self._take_sites(None)  # sets `_sites`, `_lr_factor`, `_records` and `_length`
        self.between_steps: Callable[[], None] = lambda: None

    def __len__(self) -> int:
        return len(self.x)

    @property
    def round_steps(self) -> int:
        """The number of batches in a round. If the job sets `local_epochs` (only for n = 1), it
        follows from the size of this peer's data. Otherwise it follows from the job's `local_steps`
        and `passes`, the number of epochs in the whole run (`round_length`).
        """
        epochs = self._training.local_epochs
        return epochs * self._batches[0].per_epoch if epochs else self._length.steps

    @property
    def steps_done(self) -> int:
        """The number of batches done in this round."""
        return self._schedule_step - max(0, self._round - 1) * self.round_steps

    @property
    def steps_left(self) -> int:
        """The number of batches left in this round; 0 if it rests.

        A round must report a loss, and a checkpoint has no losses. So a resumed round takes at
        least one step, even if it had taken all its steps.
        """
        if self._rests:
            return 0
        if self._round == NO_ROUND:
            return self.round_steps
        has_stepped_since_begin = self._schedule_step > self._schedule_step_at_begin
        min_left = 0 if has_stepped_since_begin else 1
        return min(self.round_steps, max(min_left, self.round_steps - self.steps_done))

    @property
    def lr(self) -> float:
        """The learning rate of the next step, by the job's schedule. In rounds by the clock, peers
        take different numbers of steps, so all steps of a round use the rate of the round's middle.
        """
        step = self._schedule_step
        steps = self.round_steps
        if self._training.round_s:
            step = max(0, self._round - 1) * steps + (steps - 1) // 2
        scheduled = rate(self._optimizer_settings, step, self._training.rounds * steps)
        return self.lr_share * self._lr_factor * scheduled

    @property
    def rate(self) -> float:
        """The probability of a record to be in a step of a private job (n = 1)."""
        return min(1.0, self._training.batch_size / self.samples[0])

    def use_noise(self, noise: float) -> None:
        """Set the noise multiplier of DP-SGD in a private job (`PrivateGradients.use_noise`)."""
        assert isinstance(self.compute, PrivateGradients)
        self.compute.use_noise([noise] * len(self), self.x)

    def use_sites(self, records: int, count: int) -> None:
        """Set the number of peers, and their total number of training records, from the next round
        on. Until this is called, each peer assumes that it is the only one.
        """
        self._next_sites = records, count

    def _take_sites(self, sites: tuple[int, int] | None) -> None:
        """Derive the learning rate's factor, the round's length and the batch size from `sites`."""
        training = self._training
        # Until these are known (`sites` is None), a private job assumes its smallest number of
        # peers, and any other job assumes one peer.
        assumed_count = training.min_peers if isinstance(self.compute, PrivateGradients) else 1
        count = sites[1] if sites else assumed_count
        self._sites = sites
        self._lr_factor = self._optimizer_settings.factor(count)
        # Each peer's estimate of the total records. `rows` is the total that the leader has stated
        # in the job. Without any total, assume that all peers are as large as this one.
        self._records = [
            max(1, own, training.rows or (sites[0] if sites else count * own))
            for own in self.samples
        ]
        self._length = round_length(training, max(self._records), count)
        for batches in self._batches:
            # With `passes`, the batch size depends on the total. The Poisson batches of a private
            # job keep their size.
            if training.passes and isinstance(batches, Batches):
                batches.resize(self._length.batch)

    # Steps.

    def begin(self, round: int, *, rests: bool = False) -> None:
        """Start round `round` (from 1), or continue it if it was restored. If it `rests`, it has no
        steps, and all gradients are 0."""
        self._rests = rests
        self.drawn = 0
        # A resumed round keeps its position and its `sites`.
        if round != self._round:
            if self._next_sites not in (None, self._sites):
                self._take_sites(self._next_sites)
            self._round = round
            self._schedule_step = (round - 1) * self.round_steps
        self._statistics.after_mixing(self._buffers, round + 1)
        if self._ahead is not None:
            ahead = self._ahead
            self._ahead = None
            trained = self.layout.trained
            self.x[:, :trained] += ahead.change.to(self.x.device)
            if not self._is_fixed(ahead.round - 1):  # or else they would never be mixed
                self.x[:, trained:].copy_(ahead.buffers)
            self._losses += ahead.losses
            # They count as steps of this round, unless the peer has jumped to another round to
            # catch up with other peers.
            if ahead.round == round:
                self._schedule_step += ahead.steps
        self._schedule_step_at_begin = self._schedule_step
        (batch_norm.fix if self._is_fixed(round) else batch_norm.release)(self._statistics.layers)

    @property
    def offset_round(self) -> int:
        """As in `LocalTraining`."""
        return self._statistics.offset_round

    @property
    def _buffers(self) -> Tensor:
        return self.x[:, self.layout.trained :]

    def _is_fixed(self, round: int) -> bool:
        """Whether the model has BatchNorm, with fixed statistics in this round."""
        return self.has_batch_norm and 0 < self.fixed_from <= round

    def _limited(self, gradients: Tensor) -> Tensor:
        """Apply the `GradientLimit` in place. The round before the change only measures."""
        if not self._is_fixed(self._round + 1):
            return gradients
        norm = torch.linalg.vector_norm(gradients)
        return gradients.mul_(
            self._statistics.limit.factor(norm, limits=self._is_fixed(self._round))
        )

    @contextmanager
    def ahead(self) -> Iterator[int]:
        """Let the caller take the next round's first steps while the exchange is still running.

        Yields their number, which leaves at least one step for the round itself. After the block,
        the models are again as they were sent.
        """
        steps = min(self._training.delay, self.round_steps - 1)
        trained = self.layout.trained
        sent = self.x.to(CPU, copy=True)
        schedule_step_before = self._schedule_step
        loss_count_before = len(self._losses)
        self._schedule_step = self._round * self.round_steps
        # The lookahead depends on the running exchange, so it comes after these steps.
        self._correction.delay = steps
        yield steps
        self.check()
        x = self.x.cpu()
        change = x[:, :trained] - sent[:, :trained]
        buffers = x[:, trained:].clone()
        self._ahead = Ahead(
            self._round + 1, steps, change, buffers, tuple(self._losses[loss_count_before:])
        )
        self.put(sent)
        self._statistics.after_step(self._buffers)
        self._schedule_step = schedule_step_before
        self._losses = self._losses[:loss_count_before]

    def repeat(self) -> None:
        """The next `begin` starts the same round from its first step."""
        self._round = NO_ROUND

    def run(self, steps: int) -> None:
        """Do `steps` optimizer steps. Raises LearnerError (model) if a loss is not finite."""
        if self._rests:
            return
        for _ in range(steps):
            self.apply(self._limited(self._corrected(self._gradient())))

    def _corrected(self, gradients: Tensor) -> Tensor:
        """Apply scaffold's correction, if it is on, to `gradients` and `x` in place."""
        trained = self.layout.trained
        self._correction.apply(gradients[:, :trained], self.x[:, :trained])
        return gradients

    def correction_buffers(self) -> Correction:
        """Return the tensors into which `scaffold` writes its correction; zero at first."""
        if self._correction_buffers is None:
            self._correction_buffers = Correction.zeros(len(self), self.layout.trained)
        return self._correction_buffers

    def correct_by(self, correction: Correction | None) -> None:
        """Add `correction` to this round's steps, and begin to sum up their gradients. None adds
        nothing.
        """
        self._correction.use(correction, self.x.device)

    @contextmanager
    def editing_result(self, edit: EditResult | None) -> Iterator[None]:
        """See `CorrectsGradients`."""
        yield
        if edit is not None and self._correction.total is not None:
            edit(self._correction.total)

    def take_mean_gradient(self) -> Tensor | None:
        """Return the mean of this round's gradients, or None if there was no step. The gradients
        are clipped and include the penalty, but not the correction.
        """
        return self._correction.take_mean()

    def gradients(self, batches: int = 0) -> Tensor:
        """Return a gradient for an algorithm that updates the model itself, float32 [n, d].

        It is the mean gradient over `batches` batches (0 means `round_steps`), plus weight decay as
        in torch's SGD, times the per-parameter factors `shares`. The learning rate schedule
        advances by the number of batches.
        """
        count = batches or self.round_steps
        if self._rests:
            return torch.zeros_like(self.x)
        mean = self.mean_gradients(count)
        self._schedule_step += count
        mean = self._decayed(mean)
        if self._lr_multipliers is not None:
            mean[:, : self.layout.trained] *= self._lr_multipliers
        return mean

    def mean_gradients(self, batches: int) -> Tensor:
        """The mean of the clipped gradients at x over `batches` batches, float32 [n, d]. Raises
        LearnerError (model) if a loss is not finite."""
        if self._rests:
            return torch.zeros_like(self.x)
        total = self._limited(self._gradient())
        for _ in range(batches - 1):
            total = total + self._limited(self._gradient())
        return total / batches if batches > 1 else total

    def apply(self, gradients: Tensor, steps: int = 1) -> None:
        """One optimizer step with `gradients`, float32 [n, d]. Advances the schedule by `steps`."""
        # The optimizer may also move frozen values, for example by weight decay. So they are saved
        # here, and put back after the step.
        frozen_values = None if self._frozen is None else self.x[:, self._frozen]
        for group in self._optimizer.param_groups:
            group["lr"] = self.lr
        before_step = None if self._lr_multipliers is None else self._parameters.clone()
        self._parameters.grad = gradients[:, : self.layout.trained]
        self._optimizer.step()
        self._parameters.grad = None
        # Multiply each parameter's step by its factor in `shares`. Scaling the gradient
        # instead would not work, because Adam ignores a gradient's scale.
        if before_step is not None and self._lr_multipliers is not None:
            self._parameters.copy_(before_step.lerp_(self._parameters, self._lr_multipliers))
        if self._frozen is not None and frozen_values is not None:
            self.x[:, self._frozen] = frozen_values
        self._schedule_step += steps

    def put(self, x: Tensor, ranges: Ranges | None = None) -> None:
        """Replace the models, or `ranges` of them, by a copy of `x`, float32 [n, …]."""
        if ranges is None:
            self.x.copy_(x)
        else:
            put(self.x, ranges, x)

    def reset_optimizer(self) -> None:
        """Reset the optimizer's state and the round, because the models were replaced."""
        self._optimizer = self._new_optimizer()
        self._ahead = None
        self._correction = GradientCorrection()
        self.repeat()

    def discard_steps(self) -> None:
        """Forget all that remains of steps which the caller has undone. That includes the
        optimizer's state, because its momentum has the gradients of these steps.
        """
        self.reset_optimizer()
        self._losses = []

    def take_progress(self) -> Progress:
        """The training losses since the last call."""
        losses = self._losses
        self._losses = []
        mean = torch.stack(losses).cpu().double().mean(0).float() if losses else None
        return Progress(mean, len(losses))

    def losses_so_far(self) -> Tensor:
        """The mean losses since `take_progress`, float32 [n]. Needs at least one batch."""
        return torch.stack(self._losses).mean(0)

    def check(self) -> None:
        """Raise LearnerError (model) if a weight is not finite. The losses cannot show an overflow
        that happened in the last step.
        """
        if not all(finite_rows(self.x)):
            raise LearnerError("model", DIVERGED)

    def module(self) -> nn.Module:
        """A module with the first peer's weights."""
        return self.compute.module(self.x)

    def evaluate(self, data: Dataset, *, keeps: bool = False) -> list[Evaluation]:
        """Each peer's model on the held-out samples; empty without any."""
        if not len(data.y_test):
            return []
        return self.compute.evaluate(self.x, data.x_test, data.y_test, keeps=keeps)

    # State.

    def state(self, *, copy: bool = True) -> State:
        """Return copies on the CPU, or without `copy` the tensors themselves."""
        # The optimizer has a single parameter, `_parameters`, whose index is 0.
        entries = self._optimizer.state_dict()["state"].get(0, {})
        tensors = {f"optimizer.{key}": v for key, v in entries.items() if isinstance(v, Tensor)}
        for number, batches in enumerate(self._batches):
            tensors |= {f"batches.{number}.{key}": v for key, v in batches.state().items()}
        tensors |= {f"gradients.{key}": v for key, v in self.compute.state().items()}
        tensors |= {f"correction.{key}": v for key, v in self._correction.state().items()}
        position = {
            "steps": torch.tensor([self._schedule_step]),
            "round": torch.tensor([self._round]),
        }
        tensors |= {"x": self.x, **position}
        # `sites` is saved only if something depends on it.
        if self._sites and (self._training.passes or self._penalty or self._lr_factor != 1):
            tensors["sites"] = torch.tensor(self._sites)
        statistics = self._statistics.state(remembered_offset(self))
        tensors |= {f"batch_norm.{key}": v for key, v in statistics.items()}
        if self._ahead is not None:
            tensors |= {f"ahead.{key}": v for key, v in self._ahead.state().items()}
        if not copy:
            return {name: tensor.detach() for name, tensor in tensors.items()}
        return {
            name: tensor.detach().to(CPU, copy=True, memory_format=torch.contiguous_format)
            for name, tensor in tensors.items()
        }

    def restore(self, state: State) -> None:
        """The inverse of `state`. Raises LearnerError (checkpoint) for another model's state."""
        if "x" not in state or state["x"].shape != self.x.shape:
            raise LearnerError("checkpoint", ANOTHER_MODEL)
        self.compute.restore(select_prefix("gradients.", state))
        self.put(state["x"])
        # Copies, because torch's load_state_dict keeps the tensors and steps change them in place.
        entries = {name: t.clone() for name, t in select_prefix("optimizer.", state).items()}
        self._optimizer = self._new_optimizer()
        if entries:
            full = {**self._optimizer.state_dict(), "state": {0: entries}}
            self._optimizer.load_state_dict(full)
        sites = state.get("sites")
        self._take_sites(None if sites is None else (int(sites[0]), int(sites[1])))
        for number, batches in enumerate(self._batches):
            batches.restore(select_prefix(f"batches.{number}.", state))
        self._schedule_step = self._schedule_step_at_begin = int(state["steps"])
        # Older checkpoints have no round.
        self._round = int(state["round"]) if "round" in state else NO_ROUND
        self._statistics.restore(select_prefix("batch_norm.", state))
        ahead = select_prefix("ahead.", state)
        self._ahead = Ahead.restored(ahead) if ahead else None
        self._correction.restore(select_prefix("correction.", state), self.x.device)
        self._losses = []

    def _gradient(self) -> Tensor:
        """The clipped gradients on the next batch of each peer, plus those of the penalty, float32
        [n, d]."""
        self.between_steps()
        batch = self._draw() if self.guard is None else self.guard.sound_batch(self._draw)
        gradients = batch.gradients
        losses = batch.losses
        self.drawn += batch.records
        if not bool(torch.isfinite(losses).all()):
            raise LearnerError("model", DIVERGED)
        self._losses.append(losses)
        self._statistics.after_step(self._buffers)
        if self._penalty is None:
            return gradients
        gradients = self._penalty.added(
            gradients, self.x, losses, self._records, self._length.batch, lr_factor=self._lr_factor
        )
        if self._frozen is not None:
            gradients[:, self._frozen] = 0
        return gradients

    def _draw(self) -> Batch:
        drawn = [next(batches) for batches in self._batches]
        gradients, losses = self.compute.gradients_and_losses(self.x, drawn)
        return Batch(clipped(gradients, self._optimizer_settings.clip_norm), losses, len(drawn[0]))

    @contextmanager
    def peeking(self) -> Iterator[None]:
        """Undo the drawing of batches and random numbers in this block, so that they are drawn
        again later.
        """
        sources: list[Computation | Batches | PoissonBatches] = [self.compute, *self._batches]
        states = [deepcopy(source.state()) for source in sources]
        try:
            yield
        finally:
            for source, state in zip(sources, states, strict=True):
                source.restore(state)

    @contextmanager
    def rehearsing(self) -> Iterator[torch.optim.Optimizer]:
        """Undo the steps of this block, and give back the batches and random numbers that it draws.
        Yields the copy of the optimizer that takes them. This is for the guard.
        """
        x = self.x.to(CPU, copy=True)
        schedule_step = self._schedule_step
        optimizer = self._optimizer
        self._optimizer = self._new_optimizer()
        self._optimizer.load_state_dict(deepcopy(optimizer.state_dict()))
        try:
            with self.peeking():
                yield self._optimizer
        finally:
            self._optimizer = optimizer
            self._schedule_step = schedule_step
            self.x.copy_(x)

    def _decayed(self, gradients: Tensor) -> Tensor:
        """Add weight decay to `gradients` in place, except for frozen values, and return them."""
        decay = self._optimizer_settings.weight_decay
        trained = self.layout.trained
        if decay:
            gradients[:, :trained] += decay * self.x[:, :trained]
            if self._frozen is not None:
                gradients[:, self._frozen] = 0
        return gradients

    def _new_optimizer(self) -> torch.optim.Optimizer:
        chosen = self._optimizer_settings
        models = [self._parameters]
        if chosen.name == "sgd":
            return optimizers.SGD(
                models, lr=chosen.lr, momentum=chosen.momentum, nesterov=chosen.nesterov,
                weight_decay=chosen.weight_decay,
            )  # fmt: skip
        adaptive = {"adam": optimizers.Adam, "adamw": optimizers.AdamW}[chosen.name]
        return adaptive(models, lr=chosen.lr, weight_decay=chosen.weight_decay)


def clipped(gradients: Tensor, norm: float) -> Tensor:
    """Each row of [n, d] clipped in place to the Euclidean norm `norm`, like
    torch.nn.utils.clip_grad_norm_; 0 is off."""
    if not norm:
        return gradients
    norms = torch.linalg.vector_norm(gradients, dim=1, keepdim=True)
    return gradients.mul_((norm / (norms + 1e-6)).clamp(max=1.0))


def select_prefix(prefix: str, tensors: State) -> State:
    """The tensors whose names begin with `prefix`, without it."""
    return {name.removeprefix(prefix): t for name, t in tensors.items() if name.startswith(prefix)}
