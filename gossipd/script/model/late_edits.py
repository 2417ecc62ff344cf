"""Warns of a script that prunes, clamps or restores weights after they were exchanged.

Unless a script calls `peer.step`, the weights are exchanged within `optimizer.step`. Changes that
the script makes after that call are missing in the joint model. gossipd can only warn, because it
cannot tell when such code has run. Nor can it delay the exchange until the next `optimizer.step`,
because the next forward pass needs the mixed weights.

Rules kept here:
- weights are compared by their norms, so no copy is kept. That reads the model twice, so it is done
  only at the beginning of rounds 1, 2, 4, 8 and so on, and of the last round;
- a change counts only if it follows two successive steps. A single change may be a loaded
  checkpoint.
"""

from __future__ import annotations

from typing import Any

from gossipd.script.hooks.optimizers import Optimizers, weights_in
from gossipd.script.hooks.step_hooks import listen_to_steps
from gossipd.script.model.buckets import norms
from gossipd.script.model.tensors import local_shard
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.terminal import say

# A norm counts as changed if it differs by more than this fraction. A script that perturbs its
# weights and restores them leaves small rounding errors.
TOLERANCE = 1e-6
EDITED = (
    "this script changes {} between the optimizer's steps. The weights are exchanged within"
    " optimizer.step(), so the joint model and its export lack that change. If you prune, clamp or"
    " restore weights, call peer.step() after that"
)


class LateEdits:
    """Compares the weights at the end of a step with those at the beginning of the next one."""

    def __init__(self, trained: TrainedModel, optimizers: Optimizers) -> None:
        self._trained = trained
        self._optimizers = optimizers
        self._checked_round = 0
        self._norms: dict[str, float] = {}  # by tensor name: the norm at the end of the last step
        self._suspects: list[str] = []  # the names of the tensors that changed after the last step
        self._has_warned = False
        listen_to_steps(self)

    def after_step(self, round: int, rounds: int) -> None:
        """Measure the weights if a check is due. This is called after a step that is not expected
        to be followed by `peer.step`. `round` is the current round, and `rounds` the last.
        """
        is_power_of_two = round.bit_count() == 1
        is_due = round != self._checked_round and (is_power_of_two or round == rounds)
        if (is_due or self._suspects) and not self._has_warned:
            self._checked_round = round
            self._norms = self._measure()

    def forget(self) -> None:
        """Drop the measurements, as when the script has called `peer.step` after all."""
        self._norms = {}
        self._suspects = []

    def before_step(self, optimizer: Any) -> None:
        """Compare the weights with the last measurement, and warn of a repeated change. This is
        called before the step of every optimizer in the process.
        """
        if not self._norms or optimizer not in self._optimizers.with_wrappers:
            return
        earlier = self._norms
        suspects = self._suspects
        self.forget()
        if self._optimizers.is_in_step:  # the weights may be temporary, as in SAM
            return
        changed = [
            name
            for name, norm in self._measure().items()
            if abs(norm - earlier.get(name, norm)) > TOLERANCE * norm
        ]
        if not suspects:
            self._suspects = changed
        elif repeated := [name for name in changed if name in suspects]:
            self._has_warned = True
            say(EDITED.format(repeated[0]))

    def _measure(self) -> dict[str, float]:
        """Return the L1 norm of this process's shard of each trained weight, by name."""
        optimized_ids = weights_in(self._optimizers.all)
        pairs = zip(self._trained.weights.parameters, self._trained.exchanged(), strict=False)
        parts = {
            name: local_shard(weight) for (name, _), weight in pairs if id(weight) in optimized_ids
        }
        return dict(zip(parts, norms(list(parts.values()), 1), strict=True))
