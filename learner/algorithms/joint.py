"""The rounds of `dpsgd` and `scaffold` with compressed messages.

Theory of operation. All members have the joint weights z, as `start` in the algorithm's memory. The
*base* is z plus `scaffold`'s lookahead, which all members compute alike, so it costs no bytes. A
member with the model x and the *remainder* e sends a compressed change q ≈ x + e − base. Then:
- e ← x + e − base − q
- x, z ← base + mean q

So what compression has left out is sent later (error feedback), and each script has the joint
model. `scaffold` also compresses its tracker, and updates as without compression. Compare
SparseLoCo (Sarfi et al., 2025) and SCAFCOM (Huang, Li & Li, 2023).

Rules kept here:
- z, the momentum and its factors follow from the messages alone. So every member computes them,
  even a member without a gradient of its own;
- these computations use no operation that one processor may fuse and another not. A difference
  would still do no harm, because the members compare their bases (`learner.exchange.joint_model`);
- a round with uncompressed models makes a new joint model, whose momentum begins at zero.
"""

from __future__ import annotations

from typing import Protocol

import torch
from torch import Tensor

from learner.algorithms.base import Algorithm
from learner.algorithms.round import GroupMean, Round
from learner.algorithms.scaffold import (
    Scaffold,
    ScaffoldRound,
)

# The name of the joint weights z in the algorithm's memory, float32 [1, w].
START = "start"
# The entries of `scaffold`'s memory that come from its own steps. The rest of the memory must
# be the same at all members. `learner.algorithms.scaffold` lists all entries.
OWN = ("correction", "capped", "norm", "scaling")


class JointMean(GroupMean, Protocol):
    """A mean that also knows the single messages."""

    is_of_changes: bool
    """Whether the messages are changes of the base. Otherwise they have whole models."""


class JointRound(Round):
    """The joint rounds of `dpsgd`, for one peer."""

    def base(self, part: slice) -> Tensor:
        """Return a piece of the base, float32 [k]. The memory must have `start`."""
        return self.algorithm.memory[START][0, part]

    def apply_joint(self, mean: JointMean, round: int) -> None:
        """Update the joint model and the own model from the group's mean of a round."""
        start = self._writable_start()
        with torch.inference_mode():
            for place, x in self._weight_pieces(mean):
                part = place.in_message
                start[part], x[:] = mean.weights(part, x)
        self.algorithm.memory = {START: start[None]}

    def _writable_start(self) -> Tensor:
        """Return the joint weights z, float32 [w], for overwriting; zeros if there are none."""
        memory = self.algorithm.memory
        return memory[START][0] if START in memory else torch.zeros(self.weight_count)


class JointScaffoldRound(ScaffoldRound, JointRound):
    """The joint rounds of `scaffold`, for one peer."""

    def base(self, part: slice) -> Tensor:
        """Return a piece of the base, z + beta · momentum. Before the first exchange, it is z."""
        memory = self.algorithm.memory
        start = memory[START][0, part]
        if "beta" not in memory:
            return start
        return (memory["beta"][0] * memory["momentum"][0, part]).float().add_(start)

    def apply_joint(self, mean: JointMean, round: int) -> None:
        """Update the joint model, the own model, the correction and the momentum."""
        algorithm = self.algorithm
        self.update(mean)
        # Whole models make a new joint model. The members' shared state may have differed, so it
        # begins anew.
        if not mean.is_of_changes:
            memory = algorithm.memory
            algorithm.memory = {name: memory[name] for name in (*OWN, START) if name in memory}
            algorithm.memory |= {name: memory[name].zero_() for name in ("momentum", "beta")}
        algorithm.memory["round"] = torch.tensor([[round]])

    def _keep_mean(self, part: slice, mixed: Tensor) -> None:
        self.algorithm.memory[START][:, part] = mixed


def joint_round_of(algorithm: Algorithm) -> JointRound:
    """Return what runs the rounds of one peer's `dpsgd` or `scaffold`, joint or not."""
    return JointScaffoldRound(algorithm) if type(algorithm) is Scaffold else JointRound(algorithm)
