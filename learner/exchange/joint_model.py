"""Averages compressed messages in a group where all peers exchange with each other, and so can keep
one *joint* model. `learner.exchange.planned` calls this module on slow networks, and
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
from collections.abc import Sequence

import numpy
import torch
from torch import Tensor

from learner.aggregation.mean import consensus_distance
from learner.aggregation.pieces import Computed, Vector, pieces
from learner.algorithms.base import Algorithm
from learner.algorithms.joint import START, GroupMean, joint_round_of
from learner.exchange.interface import Completed, Share
from learner.exchange.planned_messages import (
    Mean,
    Message,
    MessageCode,
    weighted_mean,
    weighted_sum,
)
from learner.exchange.sparse_code import Decoded, SparseCode
from learner.model.fragments import take, take_to_cpu
from learner.protocol.channel import Buffer


class JointModel:
    """One member's part in the joint rounds of `dpsgd` or `scaffold`."""

    def __init__(self, algorithm: Algorithm) -> None:
        self.round = joint_round_of(algorithm)  # does the arithmetic; not a round number
        self.code = MessageCode(self.round)  # encodes and decodes messages
        self._algorithm = algorithm
        self._count = self.round.weight_count  # the number of exchanged weights
        # The cached digest, and the joint weights for which it was computed.
        self._digest = ""
        self._digested: Tensor | None = None

    def keep_start(self) -> None:
        """Before a round's steps: if there is no joint model, make this peer's model the joint one.
        The joint weights are the entry START of the algorithm's memory.
        """
        algorithm = self._algorithm
        if START not in algorithm.memory:
            start = take_to_cpu(algorithm.x, algorithm.exchanged_ranges)[:, : self._count]
            algorithm.memory = algorithm.memory | {START: start}

    def drop_start(self) -> None:
        """Drop the joint model, because the model has changed outside the joint rounds."""
        memory = self._algorithm.memory
        self._algorithm.memory = {name: memory[name] for name in memory if name != START}
        self._digested = None

    def take_in(self, mean: GroupMean, round: int) -> None:
        """Complete a round: update the joint model and this peer's model from the group's mean."""
        self.round.apply_joint(mean, round)
        self._digested = None

    @property
    def digest(self) -> str:
        """A checksum of the base, or '' if there is no joint model. It does not protect against a
        Byzantine member.
        """
        if (start := self._algorithm.memory.get(START)) is None:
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

    def encode(self, message: Vector, bits: float, *, is_last: bool = False) -> bytes:
        """Encode the changes of one peer's message, with about `bits` bits for each weight."""
        return self.code.encode(message, self.round.base, bits, is_last=is_last)

    def apply(
        self,
        payloads: Sequence[Buffer],
        weights: Sequence[float],
        *,
        round: int,
        own: int,
        are_changes: bool,
        judged: int | None = None,
    ) -> Completed:
        """Apply the weighted mean of all members' messages.

        Every member passes the `payloads` in the same order. `own` is the index of this peer's
        message. `judged` is the index of the message whose effect will be measured, if any. The
        result's `weights` and `rejected` cover all messages, including this peer's.
        """
        messages = [self.code.read(payload, are_changes=are_changes) for payload in payloads]
        mean = _JointMean(messages, weights, own=own, code=self.code.sparse)
        models = [self._model_of(message) for message in messages if message is not None]
        distance = consensus_distance(models, self._count)
        self.take_in(mean, round)
        if mean.is_last:  # no joint model is needed any more
            self.drop_start()
        share = None
        if judged is not None and (message := messages[judged]) is not None:
            share = Share(self._beside_own_model(message, mean), mean.shares[judged])
        return Completed(distance, mean.shares, mean.rejected, share)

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
    """The `GroupMean` of messages that are all whole, or all changes of one base.

    From `Mean`, it has this peer's message `own`, each message's normalised mixing weight in
    `shares`, and the pairs (share, message) that count in `terms`. A message's `weights` are a
    `Decoded` if they are changes.
    """

    def __init__(
        self,
        messages: Sequence[Message | None],
        weights: Sequence[float],
        *,
        own: int,
        code: SparseCode,
    ) -> None:
        super().__init__(messages, weights, own=own)
        self.is_of_changes = isinstance(self.own.weights, Decoded)
        # Only the run's last changes have *bounds*: each tensor's smallest and largest value.
        self.is_last = self.own.bounds is not None
        self._code = code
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
            joint.clamp_(*(self._code.spread(bound, part) for bound in self._bounds))
        # After the last message, or if this peer's message does not count, the peer takes the joint
        # weights as they are.
        if self.is_last or not self.is_own_counted:
            return joint, torch.zeros_like(own)
        # The unsent part is this peer's true change, own − base, minus its change as it was sent.
        pairs = zip(changes, self.terms, strict=True)
        own_change = next(change for (_, change), (_, term) in pairs if term is self.own)
        return joint, (own - base).sub_(own_change)
