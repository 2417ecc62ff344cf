"""Averages compressed messages in a group where all peers exchange with each other, and so can keep
one *joint* model. `learner.exchange.peer` calls this module on slow networks, and
`learner.algorithms.joint` has the formulas. A *whole* message is an uncompressed one.

The *base* is the point that all members compute from the joint model. If all have the same base,
which they check by its digest, a message has only compressed *changes* of it. Otherwise all send
their whole messages once, and so get a new joint model. That is the only repair after a join, a
restart, a network split, or a message that has reached only some members.

Rules kept here:
- all members add the same messages in the same order, and so get the same bits;
- after an exchange, each member has the joint model itself;
- a weight that no member has ever changed stays as it is, and so does a tensor that none has
  changed in this turn. A weight that is zero at every member becomes exactly zero;
- each tensor is clamped to the smallest and largest value that any member has in it, so the bounds
  that scripts clamp to still hold;
- a whole message has the script's weights as they are. So it drops the remainder.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping, Sequence
from functools import cached_property, partial

import numpy
import torch
from torch import Tensor

from learner.aggregation.mean import consensus_distance
from learner.aggregation.pieces import Computed, Vector, pieces
from learner.algorithms.base import Algorithm
from learner.algorithms.joint import START, JointMean, joint_round_of
from learner.algorithms.scaffold import without
from learner.exchange.interface import Arrival, Average
from learner.exchange.mixing import Difference
from learner.exchange.planned_messages import (
    Mean,
    Message,
    MessageCode,
    weighted_mean,
    weighted_sum,
)
from learner.exchange.sparse_code import Decoded
from learner.job.forms import ChangesOfJoint
from learner.model.fragments import take, take_to_cpu
from learner.protocol.rounds import Encode

# The name of the remainder in the algorithm's memory, float32 [1, w].
REMAINDER = "remainder"
LOW, HIGH, HELD = range(3)  # the rows of `Message.bounds`


class JointModel:
    """One member's part in the joint rounds of `dpsgd` or `scaffold`."""

    def __init__(self, algorithm: Algorithm) -> None:
        self.round = joint_round_of(algorithm)  # does the arithmetic; not a round number
        self._algorithm = algorithm
        self._count = self.round.weight_count  # the number of exchanged weights
        # The cached digest, and the joint weights for which it was computed.
        self._digest = ""
        self._digested: Tensor | None = None
        self._has_start = False  # whether this object has put START into the algorithm's memory
        self.on_model_replaced()

    @cached_property
    def code(self) -> MessageCode:
        """Encodes and decodes the messages."""
        return MessageCode(self.round)

    def on_model_replaced(self) -> None:
        """A new model, like the initial one, may be the same at all members."""
        self._is_model_new = True
        self._may_be_shared = False  # their digests show whether the members have a joint model

    def before_steps(self, *, is_planned: bool) -> None:
        """Offer a new model as the joint one, unless a checkpoint has brought a joint model."""
        algorithm = self._algorithm
        if is_planned and self._is_model_new:
            self._has_start = True
            self._may_be_shared = True
            if START not in algorithm.memory:
                start = take_to_cpu(algorithm.x, algorithm.exchanged_ranges)[:, : self._count]
                algorithm.memory = algorithm.memory | {START: start}
        self._is_model_new = False

    def drop(self) -> None:
        """Drop the joint model, because the model has changed outside the joint rounds."""
        if self._has_start:
            self._algorithm.memory = without(self._algorithm.memory, START, REMAINDER)
        self._has_start = False
        self._may_be_shared = False
        self._digested = None

    def take_in(self, mean: JointMean, round: int) -> None:
        """Complete a round: update the joint model and this peer's model from the group's mean."""
        self.round.apply_joint(mean, round)
        self._digested = None
        self._has_start = True
        self._may_be_shared = isinstance(mean, _JointMean)
        self._algorithm.memory = without(self._algorithm.memory, REMAINDER)
        if isinstance(mean, _JointMean) and mean.is_of_changes:
            self._algorithm.memory[REMAINDER] = mean.remainder[None]

    @property
    def digest(self) -> str:
        """A checksum of the base, or '' if there is no joint model. It does not protect against a
        Byzantine member.
        """
        if not self._may_be_shared or (start := self._algorithm.memory.get(START)) is None:
            return ""
        # The cache is valid while the memory has the same tensor. `take_in` changes that tensor in
        # place, and so clears the cache itself.
        if start is not self._digested:
            checksum = 0
            for part in pieces(0, self._count):
                checksum = zlib.crc32(self.round.base(part).numpy().data, checksum)
            self._digest = f"{checksum:08x}"
            self._digested = start
        return self._digest

    def encode(self, message: Vector, command: Encode) -> bytes | None:
        """Encode a message's changes. Return None unless the command names this joint model."""
        if command.form != ChangesOfJoint(self.digest):
            return None
        sparse = self.code.sparse
        is_held = ~sparse.bounds(Difference(message, self.start, ())).any(0)
        bounds = numpy.vstack([sparse.bounds(message), is_held], dtype=numpy.float32)
        remainder = self.remainder()

        def change(part: slice) -> Tensor:
            wanted = _with_remainder(message[part], remainder[part]).sub_(self.round.base(part))
            return wanted.mul_(sparse.spread(1 - bounds[HELD], part)) if is_held.any() else wanted

        return self.code.encode(
            message,
            Computed(change),
            command.bits,
            bounds=bounds.tobytes(),
            is_last=command.is_last,
        )

    @property
    def start(self) -> Tensor:
        """The joint weights, float32 [w]."""
        return self._algorithm.memory[START][0]

    def remainder(self) -> Tensor:
        """Return what compression has left out of this peer's earlier messages, float32 [w]."""
        memory = self._algorithm.memory
        return memory[REMAINDER][0] if REMAINDER in memory else torch.zeros(self._count)

    def mean(self, own: Arrival, others: Sequence[Arrival]) -> Average[JointMean]:
        """Describe the weighted mean of all members' messages, in the order of their ids."""
        arrivals = sorted([own, *others], key=lambda arrival: arrival.sender)
        messages = {arrival.sender: self.code.read(arrival) for arrival in arrivals}
        weights = {arrival.sender: arrival.weight for arrival in arrivals}
        mean = _JointMean(messages, weights, me=own.sender, joint=self)
        models = [self._model_of(message) for message in mean.valid.values()]
        return Average(
            mean,
            mean.shares_of_others,
            mean.rejected,
            consensus_distance(models, self._count),
            lambda sender: self._beside_own_model(mean.valid[sender], mean),
        )

    def _model_of(self, message: Message) -> Vector:
        """Return the sender's weights as the message shows them: the base plus the changes, or the
        whole weights.
        """
        if isinstance(message.weights, Decoded):
            return Computed(lambda part: self.round.base(part) + message.weights[part])
        return message.weights

    def _beside_own_model(self, message: Message, mean: _JointMean) -> Vector:
        """The sender's model for `influence`: this peer's new model plus (message − mean)."""
        if not mean.is_of_changes:
            return message.weights
        algorithm = self._algorithm
        model = take(algorithm.x.cpu(), algorithm.exchanged_ranges)[0]
        for part in pieces(0, self._count):
            changes = ((share, term.weights[part]) for share, term in mean.terms)
            model[part] += message.weights[part] - weighted_sum(changes)
        # The buffers, such as BatchNorm statistics, follow the weights. They are the sender's own.
        model[self._count :] = message.exact[: algorithm.fragments.exact]
        return model


class _JointMean(Mean):
    """The `JointMean` of messages that are all whole, or all changes of one base.

    From `Mean`, it has this peer's message `own`, each message's normalised mixing weight in
    `shares`, and the pairs (share, message) that count in `terms`. A message's `weights` are a
    `Decoded` if they are changes.
    """

    def __init__(
        self,
        messages: Mapping[str, Message | None],
        weights: Mapping[str, float],
        *,
        me: str,
        joint: JointModel,
    ) -> None:
        super().__init__(messages, weights, me=me, code=joint.code)
        self.is_of_changes = isinstance(self.own.weights, Decoded)
        self._joint = joint
        if self.is_of_changes:
            self.remainder = joint.remainder()
            # [terms, 3, tensors]
            self._bounds = numpy.array([message.bounds for _, message in self.terms])

    def weights(self, part: slice, own: Tensor) -> tuple[Tensor, Tensor]:
        """See `GroupMean`. This also updates that piece of the remainder."""
        if not self.is_of_changes:
            joint = weighted_mean([(share, message.weights[part]) for share, message in self.terms])
            return joint, joint

        spread = partial(self._code.sparse.spread, part=part)
        base = self._joint.round.base(part)
        start = self._joint.start[part]
        changes = []
        for (share, message), held in zip(self.terms, self._bounds[:, HELD], strict=True):
            change = message.change(part, base)
            if message is self.own:
                unsent = _with_remainder(own[0], self.remainder[part]).sub_(base).sub_(change)
                self.remainder[part] = unsent.mul_(spread(1 - held)) if held.any() else unsent
            if held.any():  # the script has not followed the lookahead there
                change = torch.where(spread(held) > 0, start - base, change)
            changes.append((share, change))
        joint = weighted_sum(changes).add_(base)

        # The sum has errors of compression and of rounding. Restore what holds at all members.
        if any(message.has_marks for _, message in self.terms):
            joint.mul_(torch.stack([base + change for _, change in changes]).any(0))
        if (held_by_all := self._bounds[:, HELD].min(0)).any():
            joint = torch.where(spread(held_by_all) > 0, start, joint)
        joint.clamp_(spread(self._bounds[:, LOW].min(0)), spread(self._bounds[:, HIGH].max(0)))
        return joint, joint


def _with_remainder(weights: Tensor, remainder: Tensor) -> Tensor:
    """Add the remainder, except to zeros, which the script may have pruned."""
    return torch.addcmul(weights, remainder, weights.sign().abs_())
