"""A script's part in the guard against outliers: it measures each turn, and undoes a bad one.

The learner judges (`learner.script.outliers`), and has the last good model. So the script copies
only what is trained and not exchanged.

Rules kept here:
- Adam's steps and BatchNorm's outputs look normal after an extreme value, but their statistics are
  spoilt for long. So these are measured beside the change of the weights;
- an optimizer's state is not copied. After an accident it loses its momentum, and each tensor of
  second moments is cut to the largest value that it had after the last good turn. A new state would
  begin with full-sized steps in all weights, without a warm-up;
- of several processes, the one with the largest value counts.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

from gossipd.script.connection import Attachment
from gossipd.script.optimizers import Optimizers
from gossipd.script.protocol import Message
from gossipd.script.ranks import Ranks
from gossipd.script.tensors import is_ordinary, local_part
from gossipd.script.unfreezing import Trained

if TYPE_CHECKING:
    from torch import Tensor

# Smaller gradients and statistics count as this large. It is the usual norm for clipping, and
# BatchNorm's first variance. A converged model's gradients vary by many powers of ten below it.
MIN_SCALE = 1.0
# The keys of an optimizer's state with the scale of its gradients, in torch and transformers.
SECOND_MOMENTS = (
    *("exp_avg_sq", "max_exp_avg_sq", "exp_inf", "square_avg", "sum"),
    *("row_var", "col_var", "variance", "exp_avg_sq_row", "exp_avg_sq_col"),
)


class Recovery:
    """Measures a script's turns, and keeps what the learner's model cannot bring back."""

    def __init__(self, trained: Trained, optimizers: Optimizers | None, ranks: Ranks) -> None:
        self._trained = trained
        self._optimizers = optimizers
        self._ranks = ranks
        self._rates: dict[int, Any] = {}  # the turn's sums by group; tensors if the rates are
        self._looks = 0  # the terms of each sum
        self._mixed_statistics = 0.0
        self._copies: list[tuple[Tensor, Tensor]] = []
        # The largest second moments, by a weight's id and the key: as measured last, and when good.
        self._moments: dict[tuple[int, str], float] = {}
        self._good_moments: dict[tuple[int, str], float] = {}

    def on_mixed(self, to: Attachment) -> None:
        """Note the statistics after the mixing: what other peers add to them is no accident."""
        self._mixed_statistics = self._statistics() if to.facts["buffers"] else 0.0

    def after_step(self) -> None:
        """Note the learning rate."""
        self._looks += 1
        for number, group in enumerate(self._groups()):
            if group.get("lr") is not None:
                self._rates[number] = self._rates.get(number, 0.0) + group["lr"]

    def measure(self, to: Attachment) -> Message:
        """Return the `sizes` of a turn (`gossipd.script.protocol`). All processes call this."""
        change = self._trained.weights.distance(to.segments.model if to.segments else None)
        self._measure_moments()
        exchanged = set(map(id, self._trained.exchanged()))
        squares = sum(value for (weight, _), value in self._moments.items() if weight in exchanged)
        moments, statistics = self._ranks.largest([math.sqrt(squares), self._statistics()])
        return {
            "change": change,
            "moments": moments,
            "statistics": statistics,
            "mixed_statistics": self._mixed_statistics,
            "rate": self._take_rate(exchanged),
        }

    def on_attached(self, to: Attachment) -> None:
        """Take the state with which the script attaches for a good one."""
        self._measure_moments()
        self.keep(to)

    def keep(self, to: Attachment) -> None:
        """Remember the state that was measured last as the good one."""
        self._good_moments = self._moments
        self._copies.clear()
        for tensor in self._unshared(to):
            self._copies.append((tensor, local_part(tensor).to("cpu", copy=True)))

    def undo(self) -> None:
        """Put back the tensors that are not exchanged, and mend the optimizers."""
        for tensor, copy in self._copies:
            if local_part(tensor).shape == copy.shape:
                local_part(tensor).copy_(copy)
        if self._optimizers is None:
            return
        self._optimizers.drop_momentum()
        for weight, state, key, values in self._state_tensors():
            if key == "grad_avg":  # centred RMSprop subtracts its square from the second moment
                values.zero_()
            elif key not in SECOND_MOMENTS:
                values.nan_to_num_(0.0, 0.0, 0.0)
            elif limit := self._good_moments.get((id(weight), key)):
                values.nan_to_num_(limit).clamp_(max=limit)
            else:  # it had no good step yet
                values.zero_()
                if "step" in state:
                    state["step"] = state["step"] * 0
        for optimizer in self._all_optimizers():
            if type(optimizer).__name__ == "LBFGS":  # its state is a history of the steps
                optimizer.state.clear()

    def _take_rate(self, exchanged: set[int]) -> float:
        """Sum the groups' mean learning rates, each times the root of its number of trained values.

        Adam's step is about that long. So the limit also grows when a script begins to train layers
        that were exchanged all along. `exchanged` has the ids of the weights that count."""
        total = 0.0
        for number, group in enumerate(self._groups()):
            trained = [w for w in group["params"] if w.requires_grad and id(w) in exchanged]
            values = sum(weight.numel() for weight in trained)
            total += float(self._rates.get(number, 0.0)) * math.sqrt(max(1, values))
        rate = total / max(1, self._looks)
        self._rates.clear()
        self._looks = 0
        return rate

    def _measure_moments(self) -> None:
        self._moments = {
            (id(weight), key): abs(float(values.max()))
            for weight, _, key, values in self._state_tensors()
            if key in SECOND_MOMENTS
        }

    def _statistics(self) -> float:
        tensors = running_statistics(self._trained.modules)
        return math.hypot(*(float(local_part(tensor).float().norm()) for tensor in tensors))

    def _unshared(self, to: Attachment) -> list[Tensor]:
        """List the tensors that training may change, and that the learner does not have."""
        trained = self._trained
        tensors = [*trained.declared.personal().values()]
        for group in self._groups():
            tensors += [weight for weight in group["params"] if weight.requires_grad]
        exchanged = trained.exchanged()
        if not to.facts["buffers"]:
            tensors += exchanged[len(trained.weights.parameters) :]
            exchanged = exchanged[: len(trained.weights.parameters)]
        ids = set(map(id, exchanged))
        return list({id(tensor): tensor for tensor in tensors if id(tensor) not in ids}.values())

    def _state_tensors(self) -> Iterator[tuple[Tensor, dict[str, Any], str, Tensor]]:
        """Yield each float tensor of the optimizers' state, after its weight, state and key."""
        for optimizer in self._all_optimizers():
            for weight, state in optimizer.state.items():
                for key, value in state.items() if isinstance(state, dict) else ():
                    is_float = hasattr(value, "is_floating_point") and value.is_floating_point()
                    if is_float and is_ordinary(value) and (values := local_part(value)).numel():
                        yield weight, state, key, values

    def _groups(self) -> list[dict[str, Any]]:
        return [group for optimizer in self._all_optimizers() for group in optimizer.param_groups]

    def _all_optimizers(self) -> list[Any]:
        return [] if self._optimizers is None else self._optimizers.all


def running_statistics(modules: Iterable[Any]) -> list[Tensor]:
    """List the means and variances that the modules' normalisation layers keep."""
    return [
        buffer
        for module in modules
        for name, buffer in module.named_buffers()
        if name.endswith(("running_mean", "running_var"))
    ]
