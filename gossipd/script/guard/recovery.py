"""Measures, copies and restores a script's weights and optimizer state for the guard.

The attachment's segment has the good model, so the script copies only the tensors that are trained
but not exchanged. During an inquiry, it also copies the suspected model and the state of its
optimizers. All copies are on the CPU, and those of an inquiry are files if they are large.

An inquiry calls `set_aside`, `return_to_good`, and perhaps `bring_back`. The learner judges each
turn too, by the norms from `measure`. If it accepts the turn, `keep` makes the measured state the
good one. Otherwise `undo` is called.

Rules kept here:
- an optimizer's good state is not copied. After a discard, its momentum is zeroed, and each tensor
  of second moments is cut to the largest value that it had after the last good turn. They are not
  reset, because Adam would then take full-sized steps in all weights, without a warm-up;
- Adam's steps look normal after an extreme gradient, but its large second moments then stop the
  learning for thousands of steps. `cut_moments` repairs them without discarding the update;
- a tensor of an optimizer is changed in place and never replaced, because a CUDA graph may hold it;
- after a leg, only the fragment that leaves is measured. The others count with their last values;
- of a norm that differs between the processes, the largest counts.
"""

from __future__ import annotations

import math
import weakref
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from gossipd.script.guard.evidence import JUMP, MIN_SCALE
from gossipd.script.guard.gradient_norms import GradientNorms
from gossipd.script.guard.running_statistics import running_statistics
from gossipd.script.hooks.optimizers import Optimizers, weights_in
from gossipd.script.hooks.step_hooks import listen_to_steps
from gossipd.script.model.buckets import norms
from gossipd.script.model.pieces import Range
from gossipd.script.model.tensors import local_shard
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.optimization.optimizer_state import (
    ExactCopy,
    WeightState,
    dense_tensors,
    drop_momentum,
    editing,
    weight_states,
)
from gossipd.script.optimization.slow_weights import make_equal
from gossipd.script.processes.ranks import Ranks
from gossipd.script.protocol import Message
from gossipd.script.transport.connection import Attachment
from gossipd.script.transport.fragments import Fragments

if TYPE_CHECKING:
    from torch import Tensor

# The keys of an optimizer's state with the scale of its gradients, in torch and transformers.
SECOND_MOMENTS = (
    *("exp_avg_sq", "max_exp_avg_sq", "exp_inf", "square_avg", "sum"),
    *("row_var", "col_var", "variance", "exp_avg_sq_row", "exp_avg_sq_col"),
)
# Second moments are cut to no less, so that Adam's ε of 1e-8 does not swallow the momentum.
MIN_MOMENT = 1e-12


@dataclass(frozen=True)
class SuspectedModel:
    """A model that was set aside during an inquiry.

    - `vector`: the exchanged weights as float32; None in all processes but the first;
    - `unshared`: each tensor that is trained but not exchanged, with its copy;
    - `state`: the tensors of the optimizers' state;
    - `steps`: the optimizers' step counters.
    """

    vector: memoryview | None
    unshared: list[tuple[Tensor, ExactCopy]]
    state: list[tuple[dict[str, Any], str, ExactCopy]]  # a weight's state, a key, and its copy
    steps: list[tuple[dict[str, Any], int]]  # for states whose `step` is a plain number


class Recovery:
    """Measures a script's turns, and keeps what the learner's model cannot bring back."""

    def __init__(self, trained: TrainedModel, optimizers: Optimizers | None, ranks: Ranks) -> None:
        self.gradient_norms = GradientNorms()  # for the guard, if the script reports no losses
        if optimizers is not None:
            self.gradient_norms.follow(optimizers)
        self._trained = trained
        self._optimizers = optimizers
        self._ranks = ranks
        # By the index of a parameter group: the sum of its learning rates in this turn's steps.
        self._rate_sums: dict[int, Any] = {}
        self._steps_in_rate_sums = 0  # the number of steps in each sum
        # Each tensor that is trained but not exchanged, with its copy from the last good turn.
        self._unshared_copies: list[tuple[Tensor, ExactCopy]] = []
        # The largest second moments, by a weight's id and the key in its state: at the last
        # measurement, and after the last good turn.
        self._moments: dict[tuple[int, str], float] = {}
        self._good_moments: dict[tuple[int, str], float] = {}
        self._steps = 0  # all steps of the script so far
        self._steps_at_good_moments = 0  # `_steps` when `_good_moments` was measured
        self._are_good_moments_from_first_step = False
        self._were_optimizers_given = optimizers is not None
        # The optimizers that `before_step` has examined, whether or not it has adopted them.
        self._seen_optimizers: weakref.WeakSet[Any] = weakref.WeakSet()
        # The result of `change`, cached until the weights change.
        self._change: float | None = None
        # If only a fragment is about to leave: its range, and the object that measures it.
        self._leaving: tuple[Range, Fragments] | None = None
        self._fragment_change: float | None = None  # cached like `_change`
        self._good_changes: dict[Range, float] = {}  # of each fragment, when it last left

    def judge_only(self, leaving: tuple[Range, Fragments] | None) -> None:
        """Choose the weights that this turn's measurements are about; None for all."""
        self._leaving = leaving
        self.forget_change()

    @property
    def knows_optimizers(self) -> bool:
        """Whether `undo` can drop the script's momentum."""
        return self._optimizers is not None

    @property
    def optimizers(self) -> Optimizers | None:
        """The optimizers that `attach` got, or else those that were found."""
        return self._optimizers

    def find_optimizers(self) -> None:
        """If `attach` got no optimizer, let every torch optimizer call `before_step` from now
        on."""
        if not self._were_optimizers_given and self._trained.exchanged():
            listen_to_steps(self)

    def before_step(self, optimizer: Any) -> None:
        """Adopt an optimizer that begins its first step, if it trains exchanged weights. It
        replaces the known optimizers of the same weights.
        """
        if optimizer in self._seen_optimizers:
            return
        self._seen_optimizers.add(optimizer)
        weights = weights_in([optimizer])
        if weights.isdisjoint(map(id, self._trained.exchanged())):
            return
        others = [known for known in self._all_optimizers() if not weights & weights_in([known])]
        self._optimizers = Optimizers([*others, optimizer])
        self.gradient_norms.follow(self._optimizers, stepping=optimizer)

    def after_step(self) -> None:
        """Count a step, and add its learning rates to the turn's sums."""
        self._steps += 1
        self._steps_in_rate_sums += 1
        self.forget_change()
        for number, group in enumerate(self._groups()):
            if group.get("lr") is not None:
                self._rate_sums[number] = self._rate_sums.get(number, 0.0) + group["lr"]

    def change(self, attachment: Attachment) -> float:
        """Compute the parameters' distance from the learner's; 0 in all but the first process."""
        if self._change is None:
            self._change = self._trained.weights.distance(_shared_model(attachment))
        return self._change

    def change_of_turn(self, attachment: Attachment) -> float:
        """Like `change`, or an estimate if only a fragment leaves."""
        if self._leaving is None:
            return self.change(attachment)
        (start, stop), fragments = self._leaving
        if self._fragment_change is None:
            self._fragment_change = fragments.distance((start, stop))
        others = (
            change
            for (first, end), change in self._good_changes.items()
            if end <= start or stop <= first
        )
        return math.hypot(self._fragment_change, *others)

    def are_finite(self, attachment: Attachment) -> bool:
        """Check whether all values are finite that would be written. All processes call this."""
        # If the cached distance from the good model is finite, the parameters need no check. That
        # holds only for a single process, because further processes have no distance.
        are_parameters_finite = (
            self._ranks.count == 1 and self._change is not None and math.isfinite(self._change)
        )
        buffers = attachment.welcome.exchanges_buffers
        return self._ranks.all(
            self._trained.weights.are_finite(buffers=buffers, parameters=not are_parameters_finite)
        )

    def forget_change(self) -> None:
        """Drop the cached distance. The script may have changed its weights since its last step."""
        self._change = None
        self._fragment_change = None

    def measure(self, attachment: Attachment) -> Message:
        """Return the norms by which the learner judges a turn, as the field `sizes` of the message
        `done`. This ends the turn's sums of learning rates, and stores the second moments for
        `keep`. All processes call this.
        """
        change = self.change_of_turn(attachment)
        self._change = None
        self._measure_moments(only_leaving=True)
        exchanged = set(map(id, self._trained.exchanged()))
        # A second moment is a squared gradient. So the root of the sum of each tensor's largest
        # moment has the scale of a gradient's norm.
        squares = sum(
            value for (weight_id, _), value in self._moments.items() if weight_id in exchanged
        )
        moments, statistics = self._ranks.largest([math.sqrt(squares), self._statistics_norm()])
        return {
            "change": change,
            "moments": moments,
            "statistics": statistics,
            "rate": self._take_rate(exchanged),
        }

    def on_attached(self, attachment: Attachment) -> None:
        """Treat the state with which the script attaches as a good one."""
        self.judge_only(None)
        self._good_changes = {}
        self._measure_moments()
        self.keep(attachment)

    def keep(self, attachment: Attachment) -> None:
        """Take the second moments that were measured last as good, and copy the tensors that are
        not exchanged.
        """
        self._good_moments = self._moments
        self._steps_at_good_moments = self._steps
        self._are_good_moments_from_first_step = False
        if self._leaving is not None:
            (start, stop), _ = self._leaving
            self._good_changes = {
                (first, end): change
                for (first, end), change in self._good_changes.items()
                if end <= start or stop <= first
            }
            self._good_changes[start, stop] = self._fragment_change or 0.0
            if start:  # the other tensors are copied once in a turn
                return
        self._unshared_copies.clear()
        tensors = self._unshared_tensors(attachment)
        self._unshared_copies += zip(tensors, ExactCopy.of_all(tensors), strict=True)

    def measure_first_step(self) -> None:
        """After the script's first step, take the second moments as good, unless some are known.
        A new optimizer has no second moments before that step.
        """
        if self._steps == 1 and not self._good_moments:
            self._measure_moments()
            self._good_moments = self._moments if math.isfinite(sum(self._moments.values())) else {}
            self._steps_at_good_moments = 1
            self._are_good_moments_from_first_step = True

    def distrust_first_step(self) -> None:
        """Forget the second moments from the first step, which may have been an accident."""
        if self._are_good_moments_from_first_step:
            self._good_moments = {}

    def set_aside(self, attachment: Attachment) -> SuspectedModel:
        """Copy the script's model and its optimizers' state. All processes call this."""
        model = _shared_model(attachment)
        vector = None if model is None else attachment.scratch.allocate(model.nbytes)
        self._trained.weights.write(vector, buffers=attachment.welcome.exchanges_buffers)
        unshared = [(tensor, ExactCopy.of(tensor)) for tensor, _ in self._unshared_copies]
        # A state's `entries` is the optimizer's own dictionary for one weight.
        places = [
            (state.entries, key)
            for state in weight_states(self._all_optimizers())
            for key in dense_tensors(state.entries)
        ]
        values = ExactCopy.of_all([entries[key] for entries, key in places], attachment.scratch)
        copies = [(*place, copy) for place, copy in zip(places, values, strict=True)]
        steps = [
            (state.entries, state.entries["step"])
            for state in weight_states(self._all_optimizers())
            if isinstance(state.entries.get("step"), int)
        ]
        return SuspectedModel(vector, unshared, copies, steps)

    def bring_back(self, attachment: Attachment, suspect: SuspectedModel) -> None:
        """Continue from a model that was set aside. All processes call this."""
        self._trained.weights.replace(suspect.vector, buffers=attachment.welcome.exchanges_buffers)
        self.forget_change()
        _put_back(suspect.unshared)
        _put_back([(state[key], copy) for state, key, copy in suspect.state])
        for state, steps in suspect.steps:
            state["step"] = steps

    def return_to_good(self, attachment: Attachment) -> None:
        """Continue from the learner's model. All processes call this."""
        self._trained.weights.replace(
            _shared_model(attachment), buffers=attachment.welcome.exchanges_buffers
        )
        self.forget_change()
        self.undo()
        # Some optimizers, such as Lookahead, keep copies of the weights. Overwrite these too, or
        # they would bring the discarded steps back.
        make_equal(self._optimizers)

    def cut_moments(self) -> bool:
        """Cut the second moments if they have jumped, and return whether they had. All processes
        call this."""
        self._measure_moments()
        limits = [self._moment_limit(key) for key in self._moments]
        current, good = self._ranks.largest([sum(self._moments.values()), sum(limits)])
        # The roots of second moments have the size of gradients. They have jumped if they are JUMP
        # times their good size, and not small (MIN_SCALE).
        if math.sqrt(current) <= max(JUMP * math.sqrt(good), MIN_SCALE):
            return False
        if not self._good_moments:  # there is no good size to cut to, so reset the state
            self._repair_optimizers()
            return True
        for state in weight_states(self._all_optimizers()):
            for key, tensor in state.floats.items():
                # Centred RMSprop subtracts the square of `grad_avg` from the second moment. After a
                # cut, the result could be negative.
                if key == "grad_avg":
                    with editing(tensor) as values:
                        values.zero_()
                elif (id(state.weight), key) in self._good_moments:
                    limit = self._moment_limit((id(state.weight), key))
                    _cut_moment(state, key, max(limit, MIN_MOMENT))
        return True

    def undo(self) -> None:
        """Put back the tensors that are not exchanged, and repair the optimizers. The caller has
        already replaced the exchanged weights by the learner's.
        """
        _put_back(self._unshared_copies)
        self._repair_optimizers()

    def _repair_optimizers(self) -> None:
        """Remove the traces of discarded steps from the optimizers."""
        if self._optimizers is None:
            return
        drop_momentum(self._optimizers.all)
        for state in weight_states(self._all_optimizers()):
            for key, tensor in state.floats.items():
                with editing(tensor) as values:
                    self._repair(state, key, values)
        for optimizer in self._all_optimizers():
            if type(optimizer).__name__ == "LBFGS":  # its state is a history of the steps
                optimizer.state.clear()

    def _repair(self, state: WeightState, key: str, values: Tensor) -> None:
        """Repair one tensor of a weight's optimizer state, in place. Second moments are cut to
        their good size. In other tensors, only NaN and infinity are replaced, by 0. `values` is the
        tensor under `key`, dequantized if necessary.
        """
        if key == "grad_avg":  # as in `cut_moments`
            values.zero_()
        elif key not in SECOND_MOMENTS:
            values.nan_to_num_(0.0, 0.0, 0.0)
        elif limit := self._moment_limit((id(state.weight), key)):
            values.nan_to_num_(limit).clamp_(max=limit)
        else:
            values.zero_()
            # The weight has had no good step, so its state starts anew, and Adam's bias correction
            # with it. A counter that is a tensor changes in place.
            if "step" in state.entries:
                state.entries["step"] *= 0

    def _moment_limit(self, key: tuple[int, str]) -> float:
        """Return the value to which a tensor of second moments is cut; 0 if no good value is known.
        In a new optimizer, second moments grow with the number of steps, so the limit does too.
        """
        growth = self._steps / self._steps_at_good_moments if self._steps_at_good_moments else 1.0
        return growth * self._good_moments.get(key, 0.0)

    def _take_rate(self, exchanged: set[int]) -> float:
        """Estimate the length of one step in the `exchanged` weights, and reset the rates' sums.

        Adam moves each value by about the learning rate, so n values move by rate · √n. This is
        added up over the parameter groups, with each group's mean rate in the turn. The learner
        allows a larger change if this estimate grows, as with a higher rate or unfrozen layers.
        """
        total = 0.0
        for number, group in enumerate(self._groups()):
            trained = [
                weight
                for weight in group["params"]
                if weight.requires_grad and id(weight) in exchanged
            ]
            values = sum(weight.numel() for weight in trained)
            total += float(self._rate_sums.get(number, 0.0)) * math.sqrt(max(1, values))
        rate = total / max(1, self._steps_in_rate_sums)
        self._rate_sums.clear()
        self._steps_in_rate_sums = 0
        return rate

    def _measure_moments(self, *, only_leaving: bool = False) -> None:
        """Store the largest value of each tensor of second moments in `_moments`."""
        skipped = self._weights_of_other_legs() if only_leaving and self._good_moments else set()
        moments = {
            (id(state.weight), key): tensor
            for state in weight_states(self._all_optimizers())
            for key, tensor in state.floats.items()
            if key in SECOND_MOMENTS and id(state.weight) not in skipped
        }
        self._moments = {key: good for key, good in self._good_moments.items() if key[0] in skipped}
        self._moments |= zip(moments, norms(list(moments.values()), math.inf), strict=True)

    def _weights_of_other_legs(self) -> set[int]:
        """Return the ids of the exchanged weights that do not begin in the leaving fragment."""
        if self._leaving is None:
            return set()
        part, fragments = self._leaving
        beginning = set(map(id, fragments.weights_beginning_in(part)))
        return set(map(id, self._trained.exchanged())) - beginning

    def _statistics_norm(self) -> float:
        """Return the Euclidean norm of all running statistics, such as BatchNorm's."""
        tensors = running_statistics(self._trained.modules)
        return math.hypot(*norms([local_shard(tensor) for tensor in tensors], 2))

    def _unshared_tensors(self, attachment: Attachment) -> list[Tensor]:
        """List the tensors that training may change, and that the learner does not have."""
        trained = self._trained
        personal = trained.declared.personal().values()
        tensors = [tensor for tensor in personal if hasattr(tensor, "detach")]  # not other arrays
        for group in self._groups():
            tensors += [weight for weight in group["params"] if weight.requires_grad]
        exchanged = trained.exchanged()
        # `exchanged` has the parameters and then the buffers, even if the job exchanges no buffers.
        # In that case, move the buffers to `tensors`.
        if not attachment.welcome.exchanges_buffers:
            tensors += exchanged[len(trained.weights.parameters) :]
            exchanged = exchanged[: len(trained.weights.parameters)]
        ids = set(map(id, exchanged))
        return list({id(tensor): tensor for tensor in tensors if id(tensor) not in ids}.values())

    def _groups(self) -> list[dict[str, Any]]:
        return [group for optimizer in self._all_optimizers() for group in optimizer.param_groups]

    def _all_optimizers(self) -> list[Any]:
        return [] if self._optimizers is None else self._optimizers.all


def _shared_model(attachment: Attachment) -> memoryview | None:
    return attachment.segments.model if attachment.segments else None


def _put_back(copies: list[tuple[Tensor, ExactCopy]]) -> None:
    for tensor, copy in copies:
        copy.write_to(tensor)


def _cut_moment(state: WeightState, key: str, limit: float) -> None:
    """Clamp a tensor of second moments to `limit`. Scale Adam's momentum down to match, so that the
    next step stays the same.
    """
    with editing(state.floats[key]) as values:
        if key in ("exp_avg_sq", "exp_inf") and "exp_avg" in state.floats:
            # Adam's step is exp_avg / √exp_avg_sq, and Adamax's step is exp_avg / exp_inf.
            factor = (limit / values.float()).clamp_(max=1)
            with editing(state.floats["exp_avg"]) as momentum:
                momentum.mul_(factor if key == "exp_inf" else factor.sqrt())
        values.clamp_(max=limit)
