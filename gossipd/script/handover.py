"""A script's weights on their way to and from shared memory.

Mistakes of a script show here, and are told to its owner: steps that change no weight, weights that
change without a step, new tensors that no optimizer has, and an optimizer that overwrites the mixed
weights. `gossipd.script.unshared` finds what is trained and not exchanged.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from gossipd.script.connection import Attachment
from gossipd.script.copies import make_equal, moving_along
from gossipd.script.correction import GradientCorrection
from gossipd.script.optimizers import Optimizers, weights_in
from gossipd.script.outliers import Recovery
from gossipd.script.protocol import Message
from gossipd.script.ranks import Ranks
from gossipd.script.speaking import say
from gossipd.script.tensors import Ranges, Weights
from gossipd.script.unfreezing import Trained
from gossipd.script.unshared import Unshared

if TYPE_CHECKING:
    import torch

# Calls of `peer.step` without a counted step, between two looks at the weights: each waits for the
# device.
IDLE_CALLS = 20
# Of the largest weight; about a thousand roundings of float32. In a model that has converged, an
# ordinary step can undo a smaller change by chance.
MIN_MIXED_SHARE = 1e-4


class Handover:
    """Writes what a script trains for the learner, and takes in the learner's model."""

    def __init__(self, trained: Trained, optimizers: Optimizers | None, ranks: Ranks) -> None:
        self._recovery = Recovery(trained, optimizers, ranks)
        self._trained, self._optimizers = trained, optimizers
        self._optimized: dict[str, int] = {}  # the ids of the parameters that an optimizer has
        self._idle: list[float] | None = None  # values when no step had counted for a while
        self._has_told_of_idling = False
        self._mixed: tuple[list[float], list[float]] | None = None  # values before and after
        self._has_moved = False  # whether the script's steps have changed the weights yet
        self._unshared: Unshared | None = None  # in the first process, while the script trains
        self._ranks = ranks
        self._correction: GradientCorrection | None = None  # once a learner asks for it
        self._check_replaced()

    @property
    def _weights(self) -> Weights:
        return self._trained.weights

    def exchanged(self) -> list[torch.Tensor]:
        """Return the torch tensors that take part."""
        return self._trained.exchanged()

    def writable(self) -> list[Any]:
        """See `Trained.writable`."""
        return self._trained.writable()

    def on_attached(self, to: Attachment) -> None:
        """A learner has welcomed the script."""
        if to.facts.get("guards"):
            self._recovery.on_attached(to)
        if to.facts.get("joint"):
            self._trained.keep_originals()
        if self._unshared is None and to.line is not None and self._trained.exchanged():
            self._unshared = Unshared(self._trained, self._optimizers)

    def after_turn(self) -> None:
        """The script has trained a whole turn at once."""
        self._trained.after_step()

    def after_step(self) -> None:
        """The script has taken a step."""
        self._trained.after_step()
        self._recovery.after_step()
        self._check_optimizer()

    def measure(self, to: Attachment) -> Message | None:
        """Return the sizes of a turn, if the learner judges them."""
        return self._recovery.measure(to) if to.facts.get("guards") else None

    def undo(self) -> None:
        """Undo the rest of a turn that was held back, after `take_in` has replaced the weights."""
        self._recovery.undo()

    def has_grown(self) -> bool:
        """Whether the script trains more layers than before."""
        has_grown = self._trained.has_grown()
        if has_grown:
            self._mixed = None
        return has_grown

    def are_finite(self, to: Attachment) -> bool:
        """Whether all values are that would be written."""
        return self._weights.are_finite(buffers=to.facts["buffers"])

    def write_first(self, to: Attachment) -> None:
        """Write the weights from which the run starts."""
        self._weights.write(to.segments.model if to.segments else None, buffers=to.facts["buffers"])

    def write(self, to: Attachment, steps: int) -> None:
        """Write the weights after a turn of so many `steps`."""
        segments, buffers = to.segments, to.facts["buffers"]
        self._check_replaced()
        has_moved = self._weights.write(segments.model if segments else None, buffers=buffers)
        if to.facts.get("guards"):
            self._recovery.keep(to)
        if segments is None:
            return
        if self._unshared is not None:
            self._unshared.after_turn()
        if segments.sent is not None:
            segments.sent[:] = segments.model
        if not has_moved and not self._has_moved:
            say(
                f"{steps} steps have changed no weight. Call peer.step() after"
                " loss.backward() and optimizer.step(), and attach the model that they train"
            )
        self._has_moved = self._has_moved or has_moved

    def take_correction(self, of: Attachment, *, is_zero: bool) -> None:
        """A turn begins: correct its gradients, if the learner asks for that."""
        if not of.facts.get("corrects") or self._optimizers is None:
            return
        if self._correction is None:
            parameters = self._trained.exchanged_parameters
            self._correction = GradientCorrection(self._optimizers, parameters, self._ranks)
        self._correction.begin_turn(None if is_zero or not of.segments else of.segments.gradient)

    def write_gradient(self, to: Attachment) -> bool:
        """Write the turn's mean gradient, if the learner wants one. Returns whether it has one."""
        if not to.facts.get("corrects") or self._correction is None:
            return False
        return self._correction.write_mean(to.segments.gradient if to.segments else None)

    def end_correction(self) -> None:
        """Without a learner, the script's gradients stay its own."""
        if self._correction is not None:
            self._correction.end()

    def take_in(self, of: Attachment, changed: Ranges | None, *, keeps_steps: bool) -> None:
        """Continue from the learner's model: from its `changed` ranges, or from all of it. If it
        `keeps_steps` that it has done since it wrote, the script adds the exchange's change."""
        segments, buffers = of.segments, of.facts["buffers"]
        given = segments.model if segments is not None else None
        sent = segments.sent if segments is not None else None
        before = self._weights.sample()
        with moving_along(self._optimizers):
            if keeps_steps and changed is not None:
                self._weights.add(given, sent, buffers=buffers, ranges=changed)
            else:
                self._weights.replace(given, buffers=buffers, ranges=changed)
        if changed is None:
            make_equal(self._optimizers)
        if of.facts.get("guards"):
            self._recovery.on_mixed(of)
        if given is not None and sent is not None:
            sent[:] = given  # later changes are relative to this model
        self._mixed, self._idle = (before, self._weights.sample()), None

    def finish(self) -> None:
        """The weights are the job's last ones."""
        make_equal(self._optimizers)
        self.leave()

    def leave(self) -> None:
        """The script's steps no longer reach the network."""
        unshared, self._unshared = self._unshared, None
        if unshared is not None:
            unshared.finish()

    def check_idling(self, calls: int) -> None:
        """After so many `calls` of `peer.step` since the last counted step: warn if the script
        trains all the same."""
        if calls % IDLE_CALLS or self._has_told_of_idling:
            return
        before, self._idle = self._idle, self._weights.sample()
        if calls > IDLE_CALLS and before is not None and _distance(before, self._idle) > 0:
            self._has_told_of_idling = True
            say(
                "the weights change, but the optimizer that attach was given takes no step(), so"
                " nothing is exchanged. Call attach without it: then each peer.step() counts"
            )

    def _check_replaced(self) -> None:
        """Warn if a parameter was replaced by one that the optimizers do not have."""
        if self._optimizers is None:
            return
        had, now = self._optimized, self._trained.parameters()
        optimized = weights_in(self._optimizers.with_wrappers)
        self._optimized = {name: id(w) for name, w in now.items() if id(w) in optimized}
        for name, old in had.items():
            is_lost = name in now and name not in self._optimized and id(now[name]) != old
            if is_lost and now[name].requires_grad:
                say(
                    f"{name.partition('.')[2]} was replaced after attach. The new tensor is"
                    " exchanged, but the optimizer still trains the old one: make a new optimizer"
                )
                return

    def _check_optimizer(self) -> None:
        """Warn if the optimizer has replaced the mixed weights by a copy of its own (DeepSpeed and
        other optimizers with master weights do)."""
        if self._mixed is None:
            return
        (before, after), self._mixed = self._mixed, None
        if has_undone_mixing(before, after, self._weights.sample()):
            say(
                "the optimizer overwrites the weights that the network has mixed: it keeps a copy"
                " of its own (master weights). Train without it; other peers do not help this one"
            )


def has_undone_mixing(before: list[float], mixed: list[float], now: list[float]) -> bool:
    """Check whether a step has taken the weights back to where they were before the mixing."""
    if _distance(before, mixed) <= MIN_MIXED_SHARE * max(map(abs, mixed), default=0.0):
        return False
    return 10 * _distance(now, before) < _distance(now, mixed)


def _distance(a: list[float], b: list[float]) -> float:
    return max((abs(x - y) for x, y in zip(a, b, strict=True)), default=0.0)
