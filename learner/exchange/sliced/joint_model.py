"""Keeps the *joint state* in an algorithm's memory: what all members of a history have alike.

That is the joint weights `start`, and with `scaffold` their momentum, its factor beta, and the last
mean tracker. The *reference* of a member's changes is start + beta · momentum
(`learner.algorithms.joint`).

An exchange of whole models has the script's weights as they are, so it drops the remainder.
"""

from __future__ import annotations

from functools import cached_property

import torch
from torch import Tensor

from learner.algorithms.base import Algorithm, is_built_in
from learner.algorithms.joint import LAST_TRACKER, START, JointMean, digest_of, joint_round_of
from learner.algorithms.scaffold import without
from learner.errors import LearnerError
from learner.exchange.planned_messages import MessageCode
from learner.exchange.sliced import joint_state
from learner.kernels.blocks import Floats
from learner.model.fragments import take_to_cpu
from learner.protocol.channel import Buffer

# The algorithm's `memory` has the tensors that last from round to round. There, START names the
# joint weights and REMAINDER the remainder, both float32 [1, w]. Only `scaffold` has a momentum, so
# with `dpsgd` the reference equals the joint weights.
REMAINDER = "remainder"


class JointModel:
    """One member's joint state, for `dpsgd` or `scaffold`. It has three states:

    - `_is_model_new`: the model has had no turn yet. A planned turn takes it as the joint model.
    - `_may_be_shared`: other members may have the same joint weights, as after a joint round. Only
      then does this peer have a `digest`, and can send changes.
    - neither, as after `drop`: this peer must found a history, or take the others' state.
    """

    def __init__(self, algorithm: Algorithm) -> None:
        # Computes the reference and applies a mean, in *blocks*: short ranges within one tensor.
        self.arithmetic = joint_round_of(algorithm)
        self._algorithm = algorithm
        self._weight_count = self.arithmetic.weight_count  # w, the exchanged weights
        # The cached digest, and the joint weights for which it was computed.
        self._digest = ""
        self._weights_of_digest: Tensor | None = None
        self.on_model_replaced()

    @cached_property
    def code(self) -> MessageCode:
        return MessageCode(self.arithmetic)

    def on_model_replaced(self) -> None:
        """Begin again with a new model. This leaves the memory alone: the caller has cleared it,
        or has restored it from a checkpoint.
        """
        self._is_model_new = True
        self._may_be_shared = False

    def before_steps(self, *, is_planned: bool) -> None:
        """Take a new model as the joint one, unless a checkpoint has brought one. All members may
        have the same new model, as at the start of a run. Their digests will show that.
        """
        if is_planned and self._is_model_new:
            self._ensure_start()
        self._is_model_new = False

    def _ensure_start(self) -> None:
        """Let the current weights stand in for a missing joint model."""
        algorithm = self._algorithm
        self._may_be_shared = True
        if START not in algorithm.memory:
            start = take_to_cpu(algorithm.x, algorithm.exchanged_ranges)[:, : self._weight_count]
            algorithm.memory = algorithm.memory | {START: start}

    def drop(self) -> None:
        """Drop the joint model, because a round has ended without it."""
        algorithm = self._algorithm
        if is_built_in(algorithm):  # a user's class has no joint model, and may use these names
            algorithm.memory = without(algorithm.memory, START, REMAINDER, LAST_TRACKER)
        self._may_be_shared = False
        self._weights_of_digest = None

    def found(self) -> None:
        """Make the model before this turn the joint one. After whole models, `dpsgd` has not kept
        that model, so the current one stands in for it."""
        self._ensure_start()
        self._weights_of_digest = None

    def take_in(self, mean: JointMean, round: int, *, is_joint: bool) -> None:
        """Complete a round: update the joint model and this peer's model from the members' mean.

        The rounds of `neighbour_copies` end here too, because they need the same arithmetic. Their
        mean is not joint: it differs from peer to peer, and has no remainder.
        """
        remainder = self._algorithm.memory.get(REMAINDER)
        if is_joint:
            self.arithmetic.apply_entry(mean, round)
        else:
            self._algorithm.memory = without(self._algorithm.memory, LAST_TRACKER)
            self.arithmetic.apply_joint(mean, round)
        self._weights_of_digest = None
        self._may_be_shared = is_joint
        self._algorithm.memory = without(self._algorithm.memory, REMAINDER)
        if is_joint and remainder is not None:
            self._algorithm.memory[REMAINDER] = remainder

    @property
    def digest(self) -> str:
        """A checksum of the joint state, or '' if there is no joint model. It does not protect
        against a Byzantine member.
        """
        if not self._may_be_shared or (start := self._algorithm.memory.get(START)) is None:
            return ""
        # The cache is valid while the memory has the same tensor. `take_in` changes that tensor in
        # place, and so clears the cache itself.
        if start is not self._weights_of_digest:
            self._digest = digest_of(self._algorithm.memory)
            self._weights_of_digest = start
        return self._digest

    def give_state(self, digest: str, trailer: bytes = b"") -> memoryview:
        """Return the joint state with this digest, and `trailer`. Raises LearnerError (job)."""
        if not digest or digest != self.digest:
            raise LearnerError("job", "this peer has another joint model by now")
        return joint_state.encode(self._algorithm.memory, trailer)

    def take_state(self, digest: str, data: Buffer) -> None:
        """Change to the joint state with this digest, and drop the remainder. This peer's weights
        stay. `data` is empty if this peer has that state already. Raises LearnerError (layout)."""
        if not len(data) and digest == self.digest:
            self.found()
            self._algorithm.memory = without(self._algorithm.memory, REMAINDER)
            return
        state = joint_state.decode(data, weight_count=self._weight_count, digest=digest)
        self.arithmetic.use_state(state)
        self._may_be_shared = True

    @property
    def start(self) -> Floats:
        """The joint weights, [w]."""
        return self.arithmetic.blocks.array(self._algorithm.memory[START])

    def remainder(self) -> Floats:
        """Return the remainder of this peer's earlier changes, [w], to be updated in place."""
        algorithm = self._algorithm
        if REMAINDER not in algorithm.memory:
            algorithm.memory = algorithm.memory | {REMAINDER: torch.zeros(1, self._weight_count)}
        return self.arithmetic.blocks.array(algorithm.memory[REMAINDER])
