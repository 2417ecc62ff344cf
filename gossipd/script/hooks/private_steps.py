"""Checks the steps of a script that trains with differential privacy (`gossipd.private`).

If one of these rules were broken, the job's ε would not hold:
- a noisy step of DP-SGD is taken only if the daemon has counted it in the privacy budget
  (`Peer.may_step`);
- the gradients of a step come from one random batch that no earlier step has used. The batch may
  come in several parts, as from opacus' BatchMemoryManager;
- records influence the model only through noisy steps: not through the optimizer without noise, nor
  through the running statistics of a layer.

These are checks against mistakes. A script can bypass them on purpose.
"""

from __future__ import annotations

import weakref
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from gossipd.script.hooks.compiler import uncompiled
from gossipd.script.hooks.optimizers import nest_of
from gossipd.script.hooks.step_hooks import weakly
from gossipd.script.protocol import Message, Refused
from gossipd.script.subclasses import comparable
from gossipd.script.terminal import say

if TYPE_CHECKING:
    from torch import Tensor, nn

OTHER_BATCH = (
    "this step has {} gradients, which are not those of one new batch of the data loader that"
    " gossipd.private.attach returned, so the job's ε would not hold. Take each batch from that"
    " loader, for one step; opacus' BatchMemoryManager divides batches that are too large"
)
WITHOUT_NOISE = (
    "this step would have no noise: call step() of the optimizer that gossipd.private.attach"
    " returned, not of the one that it was given"
)
CHANGED = (
    "{} has changed without a noisy step, so it could tell the neighbours about the records. Give"
    " all trained weights to one optimizer, and use no layer that keeps statistics of its inputs"
)
OVER_BATCH = (
    "{} computes with all records of a batch, so that no single one can be protected: use GroupNorm"
)
FIXED_STATISTICS = (
    "frozen BatchNorm layers stay in evaluation mode: their statistics would tell about the records"
)
NO_MORE_STEPS = (
    "this private script has left its job, so its optimizer takes no more steps: they would not be"
    " counted. Leave the loop when peer.finished is true"
)


@dataclass(frozen=True)
class PrivateTraining:
    """What `gossipd.private` passes to `attach` as `privately`."""

    rate: float
    """The probability that a record is in a step."""
    on_turn: Callable[[Message], None]
    """Called with the message that begins each turn. Raises Refused if the job has no privacy."""
    check: Callable[[], None] = lambda: None
    """Called before the learner gets the weights. Raises Refused if it must not get them."""


class CountingPeer(Protocol):
    """The part of `gossipd.Peer` that this module uses."""

    finished: bool

    @property
    def is_in_job(self) -> bool:
        """Whether the script's steps still reach the network."""

    def may_step(self) -> bool:
        """Whether the daemon has counted the next step."""


class UnusedBatches:
    """The sizes of the batches that the data loader has drawn and that no step has used yet. Data
    loaders read ahead, and scripts may skip batches. So a step is matched to a batch by its size,
    not by the order.
    """

    def __init__(self) -> None:
        self._sizes = Counter[int]()

    def add(self, records: int) -> None:
        self._sizes[records] += 1

    def use(self, records: int) -> None:
        """Mark the smallest batch with at least `records` records as used. The batch may be larger
        than the step, because the script may have left records out. Raises Refused if no batch
        fits.
        """
        fitting = [size for size, count in self._sizes.items() if count and size >= records]
        if not fitting:
            raise Refused(OTHER_BATCH.format(records))
        self._sizes[min(fitting)] -= 1


class PrivateSteps:
    """Checks each step of an opacus optimizer before it is taken."""

    def __init__(self, model: nn.Module, optimizer: Any, batches: UnusedBatches) -> None:
        """Raises Refused for a BatchNorm layer without running statistics."""
        self._model = model
        # A weak proxy avoids a reference cycle, because the optimizer keeps this object alive.
        self._optimizer: Any = weakref.proxy(optimizer)
        self._batches = batches
        self._records = 0  # the number of records in the current batch's parts so far
        self._is_noisy = False  # true from adding the noise until the update that uses it
        # The name, the tensor and a copy of each tensor that must not change in this turn.
        self._untrained_copies: list[tuple[str, Tensor, Tensor]] = []
        self._printed: set[str] = set()
        self._freeze_batch_norm_statistics()

    def guard(self, peer: CountingPeer) -> None:
        """From now on, the optimizer takes only the steps that `peer` counts.

        opacus' `step` first calls its `pre_step`, which clips the gradients and adds the noise.
        Only if that returns True does it call the `step` of the original optimizer inside it. So
        `pre_step` is wrapped to check each step. A hook on the original optimizer refuses an update
        that has not come through `pre_step`.
        """
        optimizer = self._optimizer
        clip_and_add_noise = weakly(optimizer.pre_step)

        def pre_step(*arguments: Any) -> bool:
            if not peer.may_step():
                self._say_once(NO_MORE_STEPS)
                return False
            self._records += len(optimizer.grad_samples[0])  # one gradient for each record
            if not clip_and_add_noise(*arguments):  # more parts of the batch follow
                return False
            records = self._records
            self._records = 0
            self._batches.use(records)
            self._is_noisy = True
            return True

        def before_update(*_: Any) -> None:
            is_noisy = self._is_noisy
            self._is_noisy = False
            if not is_noisy and peer.is_in_job:
                raise Refused(WITHOUT_NOISE)

        # Otherwise the script trains alone. It sends nothing, and so needs no checks.
        if peer.is_in_job or peer.finished:
            optimizer.pre_step = uncompiled(pre_step)
            # The original may wrap further optimizers. The innermost one changes the weights.
            innermost = nest_of(optimizer.original_optimizer)[-1]
            innermost.register_step_pre_hook(uncompiled(before_update))

    def begin_turn(self) -> None:
        """Copy the tensors that are exchanged, but that the private optimizer does not train: other
        parameters with gradients, and floating-point buffers. They get no noise, so they must not
        change until `check`. `comparable` turns a quantized tensor into a plain one.
        """
        trained = {id(weight) for weight in self._optimizer.params}
        tensors = [
            *(
                (name, weight)
                for name, weight in self._model.named_parameters()
                if weight.requires_grad
            ),
            *(
                (name, buffer)
                for name, buffer in self._model.named_buffers()
                if buffer.is_floating_point()
            ),
        ]
        self._untrained_copies = [
            (name, tensor, comparable(tensor).clone())
            for name, tensor in tensors
            if id(tensor) not in trained
        ]

    def check(self) -> None:
        """Raise Refused if a tensor that `begin_turn` has remembered has changed."""
        for name, tensor, copy in self._untrained_copies:
            if not comparable(tensor).equal(copy.to(tensor.device)):
                raise Refused(CHANGED.format(name))

    def _freeze_batch_norm_statistics(self) -> None:
        """Keep frozen BatchNorm layers in evaluation mode. opacus refuses BatchNorm only if it has
        trained weights."""
        from torch.nn.modules.batchnorm import _BatchNorm

        def set_evaluation_mode(layer: nn.Module, _: Any) -> None:
            # `_untrained_copies` is empty until the first turn. A script that trains alone has no
            # turns, so its layers keep their mode.
            if layer.training and self._untrained_copies:
                self._say_once(FIXED_STATISTICS)
                layer.eval()

        for name, layer in self._model.named_modules():
            if isinstance(layer, _BatchNorm):
                # Without running statistics, it uses the batch's even in evaluation mode.
                if layer.running_mean is None:
                    raise Refused(OVER_BATCH.format(name))
                layer.register_forward_pre_hook(set_evaluation_mode)

    def _say_once(self, text: str) -> None:
        if text not in self._printed:
            self._printed.add(text)
            say(text)
