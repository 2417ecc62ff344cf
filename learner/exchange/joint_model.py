"""Averages compressed messages in a group where all peers exchange with each other, and so can keep
one *joint* model. `learner.exchange.peer` calls this module on slow networks, and
`learner.algorithms.joint` has the formulas. A *whole* message is an uncompressed one.

The *base* is the point that all members compute from the joint model. If all have the same base,
which they check by its digest, a message has only compressed *changes* of it. Otherwise all send
their whole messages once, and so get a new joint model. That is the only repair after a join, a
restart, a network split, or a message that has reached only some members.

Rules kept here:
- all members add the same messages in the same order, and so get the same bits;
- a weight that no member has changed stays as it is. A weight that is zero at every member becomes
  exactly zero;
- after the run's last changes, each member has the joint model itself. Each tensor is clamped to
  the smallest and largest value that any member has in it, so the bounds that scripts clamp to
  still hold.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping, Sequence
from functools import cached_property

import numpy
import torch
from torch import Tensor

from learner.aggregation.mean import consensus_distance
from learner.aggregation.pieces import Computed, Vector, pieces
from learner.algorithms.base import Algorithm
from learner.algorithms.joint import START, JointMean, joint_round_of
from learner.algorithms.scaffold import without
from learner.exchange.interface import Arrival, Average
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
            self._algorithm.memory = without(self._algorithm.memory, START)
        self._has_start = False
        self._may_be_shared = False
        self._digested = None

    def take_in(self, mean: JointMean, round: int) -> None:
        """Complete a round: update the joint model and this peer's model from the group's mean."""
        self.round.apply_joint(mean, round)
        self._digested = None
        self._has_start = True
        self._may_be_shared = isinstance(mean, _JointMean)
        if isinstance(mean, _JointMean) and mean.is_last:
            self.drop()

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
        return self.code.encode(message, self.round.base, command.bits, is_last=command.is_last)

    def mean(self, own: Arrival, others: Sequence[Arrival]) -> Average[JointMean]:
        """Describe the weighted mean of all members' messages, in the order of their ids."""
        arrivals = sorted([own, *others], key=lambda arrival: arrival.sender)
        messages = {arrival.sender: self.code.read(arrival) for arrival in arrivals}
        weights = {arrival.sender: arrival.weight for arrival in arrivals}
        mean = _JointMean(messages, weights, me=own.sender, code=self.code)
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
        """Return the sender's model for `influence`: this peer's new model plus (message − mean).
        So changes that this peer has not sent yet do not count against the sender."""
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
        code: MessageCode,
    ) -> None:
        super().__init__(messages, weights, me=me, code=code)
        self.is_of_changes = isinstance(self.own.weights, Decoded)
        # Only the run's last changes have *bounds*: each tensor's smallest and largest value.
        self.is_last = self.own.bounds is not None
        all_bounds = [term.bounds for _, term in self.terms if term.bounds is not None]
        # If all counted messages have bounds, keep for each tensor the smallest minimum and the
        # largest maximum.
        self._bounds = None
        if len(all_bounds) == len(self.terms):
            self._bounds = numpy.min(all_bounds, 0)[0], numpy.max(all_bounds, 0)[1]

    def weights(self, part: slice, base: Tensor, own: Tensor) -> tuple[Tensor, Tensor]:
        """Return the slice `part` of the new joint weights, and what compression has not sent of
        this peer's weights `own`. The caller adds the two to get this peer's new weights.
        """
        if not self.is_of_changes:
            models = [(share, message.weights[part]) for share, message in self.terms]
            return weighted_mean(models), torch.zeros_like(own)

        changes = [(share, message.change(part, base)) for share, message in self.terms]
        joint = weighted_sum(changes).add_(base)
        # A message *marks* the weights that have become zero. Where all members have a zero, make
        # the joint weight exactly zero: the sum may have rounding errors.
        if any(message.has_marks for _, message in self.terms):
            is_nonzero = torch.stack([base + change for _, change in changes]).any(0)
            joint.mul_(is_nonzero)
        if self._bounds is not None:
            joint.clamp_(*(self._code.sparse.spread(bound, part) for bound in self._bounds))
        # After the last message, or if this peer's message does not count, the peer takes the joint
        # weights as they are.
        if self.is_last or not self.is_own_counted:
            return joint, torch.zeros_like(own)
        # The unsent part is this peer's true change, own − base, minus its change as it was sent.
        pairs = zip(changes, self.terms, strict=True)
        own_change = next(change for (_, change), (_, term) in pairs if term is self.own)
        return joint, (own - base).sub_(own_change)
