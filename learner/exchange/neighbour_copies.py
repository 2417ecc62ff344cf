"""Compressed gossip for peers that mix only with their neighbours, and so keep no joint model.

Theory of operation. A peer and all its neighbours keep a copy of that peer's weights. The peer's
message either has compressed changes of the copy, or is whole and replaces the copy. Each peer then
adds to its model the mean of all copies, minus its own copy (CHOCO-SGD, Koloskova et al., 2019). So
what compression has left out is sent later, and the mean of all models is preserved. The rest of
the round is as in `joint_model`, with the mean of the copies in place of the joint model.

Rules kept here:
- a copy's *name* is a checksum of the messages that have made it. A peer sends changes only if all
  its partners have reported the same name for its copy, and otherwise its whole message;
- a name may also be the digest of a joint model's reference, such as the initial weights. The copy
  then begins as that reference, and no whole message is needed;
- only the copies of the last round's senders are kept. Any other copy has missed a message.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy
import torch
from torch import Tensor

from learner.aggregation.mean import consensus_distance
from learner.aggregation.pieces import Vector
from learner.algorithms.joint import JointMean
from learner.exchange.interface import Arrival, Average
from learner.exchange.joint_model import JointModel
from learner.exchange.level_code import Read
from learner.exchange.planned_messages import Mean, Message, MessageCode, by_block, weighted_mean
from learner.job.forms import ChangesOfCopy, Form
from learner.kernels.blocks import Block, Floats
from learner.protocol.rounds import Encode


@dataclass(frozen=True, slots=True)
class _Copy:
    weights: Floats  # [k]
    name: str


class NeighbourCopies:
    """One peer's copies, including that of its own weights."""

    def __init__(self, joint: JointModel) -> None:
        # Its `code` encodes and decodes messages. Its `arithmetic` cuts the weights into *blocks*,
        # which are short ranges. Both work without a joint model.
        self._joint = joint
        self._count = joint.arithmetic.weight_count  # k, the number of exchanged weights
        self._copies: dict[str, _Copy] = {}  # by sender

    @property
    def names(self) -> dict[str, str]:
        return {sender: copy.name for sender, copy in self._copies.items()}

    def clear(self) -> None:
        self._copies = {}

    def encode(self, message: Vector, command: Encode) -> bytes | None:
        """Encode a message's changes. Return None unless the command names this peer's copy."""
        if (copy := self._find(command.sender, _copy_name_in(command.form))) is None:
            return None
        self._copies[command.sender] = copy
        weights = self._joint.code.weights_in(message)

        def change(block: Block) -> Floats:
            return weights(block) - copy.weights[block.part]

        return self._joint.code.encode(message, change, command.bits)

    def mean(self, own: Arrival, others: Sequence[Arrival]) -> Average[JointMean]:
        """Update the copies from a round's messages, and describe their weighted mean. Changes of a
        copy that this peer does not have get no weight."""
        messages = {}
        weights = {}
        copies = {}
        for arrival in (own, *others):
            read = self._joint.code.read_own if arrival is own else self._joint.code.read
            message = messages[arrival.sender] = read(arrival)
            copy = None if message is None else self._updated_copy(arrival, message)
            weights[arrival.sender] = 0.0 if copy is None else arrival.weight
            if copy is not None:
                copies[arrival.sender] = copy
        self._copies = copies
        mean = _MeanOfCopies(messages, weights, copies, me=own.sender, code=self._joint.code)

        def model_of(sender: str) -> Tensor | None:
            """Return a sender's copy, followed by its buffers, such as BatchNorm statistics."""
            buffers = mean.valid[sender].exact[: self._joint.arithmetic.algorithm.fragments.exact]
            if sender not in copies:
                return None
            return torch.from_numpy(numpy.concatenate([copies[sender].weights, buffers]))

        models = [torch.from_numpy(copy.weights) for copy in copies.values()]
        distance = consensus_distance(models, self._count)
        return Average(mean, mean.shares_of_others, mean.rejected, distance, model_of)

    def _find(self, sender: str, name: str) -> _Copy | None:
        """Return the sender's copy if it has this name, or a new copy of the joint model's
        reference, or None.
        """
        copy = self._copies.get(sender)
        if copy is not None and copy.name == name:
            return copy
        if name and name == self._joint.digest:
            return _Copy(self._copy_of(self._joint.arithmetic.reference().values), name)
        return None

    def _updated_copy(self, arrival: Arrival, message: Message) -> _Copy | None:
        """Apply a message to its sender's copy, perhaps in place, and return the new copy. Return
        None if the changes refer to a copy that this peer does not have.
        """
        old_name = _copy_name_in(arrival.form)
        name = f"{zlib.crc32(arrival.payload, zlib.crc32(old_name.encode())):08x}"
        if not old_name:  # a whole message
            self._copies.pop(arrival.sender, None)  # to free its memory first
            return _Copy(self._copy_of(by_block(message.whole)), name)
        if (copy := self._find(arrival.sender, old_name)) is None:
            return None

        def add_changes(block: Block) -> None:
            weights = copy.weights[block.part]
            weights += message.changes.values(block, weights)

        self._joint.arithmetic.blocks.map(add_changes)
        return _Copy(copy.weights, name)

    def _copy_of(self, read: Read) -> Floats:
        weights = numpy.empty(self._count, numpy.float32)
        self._joint.arithmetic.blocks.map(
            lambda block: numpy.copyto(weights[block.part], read(block))
        )
        return weights


def _copy_name_in(form: Form) -> str:
    """Name the copy that a message changes; '' for a whole message."""
    return form.name if isinstance(form, ChangesOfCopy) else ""


class _MeanOfCopies(Mean):
    """The weighted mean of a peer's and its neighbours' copies. This peer's copy is the first."""

    is_new_model = False  # so `scaffold` keeps its momentum

    def __init__(
        self,
        messages: Mapping[str, Message | None],
        weights: Mapping[str, float],
        copies: Mapping[str, _Copy],
        *,
        me: str,
        code: MessageCode,
    ) -> None:
        super().__init__(messages, weights, me=me, code=code)
        self._models = [
            (self.shares[sender], copy.weights)
            for sender, copy in copies.items()
            if self.shares[sender]
        ]

    def mix(self, block: Block, own: Floats) -> Floats:
        """Return a block of the mean. Overwrite this peer's weights `own` with the mean plus what
        is not sent yet, or with the mean alone if its message has no mixing weight."""
        models = [(share, model[block.part]) for share, model in self._models]
        mean = weighted_mean(models)
        own[:] = mean + (own - models[0][1]) if self.is_own_counted else mean
        return mean
