"""Compressed gossip for slow networks in which each peer averages only with its neighbours.

`learner.exchange.planned` calls this module when the peers do not all exchange with each other, and
so cannot keep one *joint model*. The *base* of a joint model is the weights from which changes are
measured. A *whole* message is an uncompressed one.

Theory of operation. A peer and all its neighbours keep a *copy* of that peer's weights. The peer's
message either has compressed changes of the copy, or is whole and replaces the copy. Each peer then
adds to its model the mean of all copies, minus its own copy (CHOCO-SGD, Koloskova et al., 2019). So
what compression has left out is sent later, and the mean of all models is preserved. The rest of
the round is as in `learner.algorithms.joint`, with the mean of the copies in place of the joint
model.

Rules kept here:
- a copy's *name* is a checksum of the messages that have made it. A peer sends changes only if all
  its partners have reported the same name for its copy, and otherwise its whole message;
- the base of a joint model, such as the initial weights, can stand for any copy whose name is the
  base's digest;
- only the copies of the last round's senders are kept. Any other copy has missed a message.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from learner.aggregation.mean import consensus_distance
from learner.aggregation.pieces import Computed, Vector, pieces
from learner.exchange.interface import Completed, Share
from learner.exchange.joint_model import JointModel
from learner.exchange.planned_messages import Mean, Message, weighted_mean
from learner.protocol.channel import Buffer
from learner.protocol.rounds import OWN_COPY


@dataclass(frozen=True, slots=True)
class Sent:
    """One peer's message in a round."""

    sender: str
    payload: Buffer  # compressed changes, or the whole message
    base: str  # the name of the copy to which the changes refer; '' for a whole message
    weight: float  # its weight in the average


@dataclass(frozen=True, slots=True)
class _Copy:
    weights: Tensor  # float32 [k]
    name: str


class NeighbourCopies:
    """One peer's copies. In its methods, `joint_base` is the digest of the joint model's base, or
    '' if there is no such model."""

    def __init__(self, joint: JointModel) -> None:
        self._joint = joint  # runs the rest of a round, also without a joint model
        self._code = joint.code
        self._count = joint.round.weight_count  # k, the number of exchanged weights
        self._copies: dict[str, _Copy] = {}  # by sender; this peer is OWN_COPY

    @property
    def names(self) -> dict[str, str]:
        """The name of each sender's copy. This peer is OWN_COPY."""
        return {sender: copy.name for sender, copy in self._copies.items()}

    def clear(self) -> None:
        """Free the copies."""
        self._copies = {}

    def encode(self, message: Vector, bits: float, *, base: str, joint_base: str) -> bytes | None:
        """Encode a message as changes of this peer's copy, with about `bits` bits for each weight.
        Return None if this peer has no copy with the name `base`.
        """
        copy = self._find(OWN_COPY, base, joint_base)
        if copy is None:
            return None
        self._copies[OWN_COPY] = copy
        return self._code.encode(message, copy.weights.__getitem__, bits, is_last=False)

    @torch.inference_mode()
    def apply(
        self, sent: Sequence[Sent], *, round: int, joint_base: str, judged: int | None = None
    ) -> Completed:
        """Update the copies and the model from a round's messages, of which the first is this
        peer's.

        `judged` is the index of the message whose effect will be measured, if any. Changes of a
        copy that this peer does not have get no weight.
        """
        # 1. Decode each message, and apply it to its sender's copy. The three lists have one entry
        # for each message, with None or 0 where that has failed.
        messages: list[Message | None] = []
        mixing_weights: list[float] = []
        copied_models: list[Tensor | None] = []
        new_copies = {}
        for arrival in sent:
            message = self._code.read(arrival.payload, are_changes=bool(arrival.base))
            copy = None if message is None else self._updated(arrival, message, joint_base)
            messages.append(message)
            mixing_weights.append(0.0 if copy is None else arrival.weight)
            copied_models.append(None if copy is None else copy.weights)
            if copy is not None:
                new_copies[arrival.sender] = copy
        self._copies = new_copies

        # 2. Update this peer's model from the mean of the copies.
        mean = _MeanOfCopies(messages, mixing_weights, copied_models)
        distance = consensus_distance([copy.weights for copy in new_copies.values()], self._count)
        self._joint.take_in(mean, round)
        # 3. Return the judged sender's model, which is its copy followed by its buffers, with its
        # mixing weight (`learner.exchange.influence`).
        share = None
        if judged is not None and (model := copied_models[judged]) is not None:
            message = messages[judged]
            assert message is not None
            buffers = message.exact[: self._joint.round.algorithm.fragments.exact]
            share = Share(torch.cat([model, buffers]), mean.shares[judged])
        return Completed(distance, mean.shares, mean.rejected, share)

    def _find(self, sender: str, name: str, joint_base: str) -> _Copy | None:
        """Return the sender's copy if it has this name, or a new copy of the joint base, or
        None.
        """
        copy = self._copies.get(sender)
        if copy is not None and copy.name == name:
            return copy
        if name and name == joint_base:
            return _Copy(self._to_tensor(Computed(self._joint.round.base)), name)
        return None

    def _updated(self, sent: Sent, message: Message, joint_base: str) -> _Copy | None:
        """Apply a message to its sender's copy, perhaps in place, and return the new copy. Return
        None if the changes refer to a copy that this peer does not have.
        """
        # The new name is a checksum of the old name and this message. So two peers have the same
        # name only if they have applied the same messages.
        name = f"{zlib.crc32(sent.payload, zlib.crc32(sent.base.encode())):08x}"
        if not sent.base:
            self._copies.pop(sent.sender, None)  # to free its memory first
            return _Copy(self._to_tensor(message.weights), name)
        if (copy := self._find(sent.sender, sent.base, joint_base)) is None:
            return None
        for part in pieces(0, self._count):
            copy.weights[part] += message.change(part, copy.weights[part])
        return _Copy(copy.weights, name)

    @torch.inference_mode()
    def _to_tensor(self, vector: Vector) -> Tensor:
        """Copy the first k values of a lazy vector, its weights, into a new tensor."""
        weights = torch.empty(self._count)
        for part in pieces(0, self._count):
            weights[part] = vector[part]
        return weights


class _MeanOfCopies(Mean):
    """The `GroupMean` of a peer and its neighbours. `models` has the copy of each message's sender,
    this peer's first."""

    is_of_changes = True

    def __init__(
        self,
        messages: Sequence[Message | None],
        weights: Sequence[float],
        models: Sequence[Tensor | None],
    ) -> None:
        super().__init__(messages, weights, own=0)
        self._models = [
            (share, model)
            for share, model in zip(self.shares, models, strict=True)
            if share and model is not None
        ]

    def weights(self, part: slice, base: Tensor, own: Tensor) -> tuple[Tensor, Tensor]:
        """Return the slice `part` of the mean of the copies, and what compression has not sent of
        this peer's weights `own`: their difference from this peer's copy.
        """
        models = [(share, model[part]) for share, model in self._models]
        unsent = own - models[0][1] if self.is_own_counted else torch.zeros_like(own)
        return weighted_mean(models), unsent
