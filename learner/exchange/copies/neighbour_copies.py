"""Compressed gossip for peers that mix only with their neighbours, and so keep no joint model.

Theory of operation. A peer and all its neighbours keep a copy of that peer's weights. The peer's
message either has compressed changes of the copy, or is whole and replaces the copy. For each
neighbour, a peer then adds to its model a share of that neighbour's copy minus its own copy
(CHOCO-SGD, Koloskova et al., 2019). So what compression has left out is sent later, and the mean of
all models is preserved. The rest of the round is as in `joint_model`, with this peer's mixed model
in place of the joint model.

Rules kept here:
- with few bits, a message changes only a stripe of the copy (`stripes`);
- two neighbours mix only the weights that both have just sent. An older difference of the copies
  has moved the models already. To add it in each round would drive them past each other;
- a copy's *name* is a checksum of the messages that have made it. A peer sends changes only if all
  its partners have reported the same name for its copy, and otherwise its whole message;
- a name may also be the digest of a joint model's reference, such as the initial weights. The copy
  then begins as that reference, and no whole message is needed;
- only the copies of the last round's senders are kept. Any other copy has missed a message.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy
import torch
from torch import Tensor

from learner.aggregation.mean import consensus_distance
from learner.aggregation.pieces import Vector
from learner.algorithms.joint import JointMean, JointScaffoldRound
from learner.exchange.copies.stripes import HEADER, Stripe, StripeCode
from learner.exchange.interface import Arrival, Average
from learner.exchange.level_code import Read
from learner.exchange.planned_messages import (
    TRACKER_SHARE,
    Mean,
    Message,
    MessageCode,
    by_block,
    weighted_mean,
)
from learner.exchange.sliced.joint_model import JointModel
from learner.job.forms import ChangesOfCopy, Form
from learner.kernels.blocks import Block, Floats
from learner.protocol.rounds import Encode


@dataclass(frozen=True, slots=True)
class _Copy:
    weights: Floats  # [k]
    name: str
    renewed: Stripe = Stripe()  # noqa: RUF009 (frozen); the weights of its last message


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

        arithmetic = self._joint.arithmetic
        tracker_share = TRACKER_SHARE if isinstance(arithmetic, JointScaffoldRound) else 0.0
        stripe = Stripe.of_round(command.round, command.bits * (1 - tracker_share))
        levels = StripeCode(arithmetic.blocks, stripe)
        return stripe.header + self._joint.code.encode(message, change, command.bits, levels=levels)

    def mean(self, own: Arrival, others: Sequence[Arrival]) -> Average[JointMean]:
        """Update the copies from a round's messages, and describe their weighted mean. Changes of a
        copy that this peer does not have get no weight."""
        messages = {}
        weights = {}
        copies = {}
        for arrival in (own, *others):
            if isinstance(arrival.form, ChangesOfCopy):
                message, copy = self._take_changes(arrival, is_own=arrival is own)
            else:
                message, copy = self._take_whole(arrival)
            messages[arrival.sender] = message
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

    def _take_whole(self, arrival: Arrival) -> tuple[Message | None, _Copy | None]:
        """Decode a whole message, and make it its sender's copy. Both are None if it is invalid."""
        if (message := self._joint.code.read(arrival)) is None:
            return None, None
        self._copies.pop(arrival.sender, None)  # to free its memory first
        return message, _Copy(self._copy_of(by_block(message.whole)), _name_after(arrival))

    def _take_changes(
        self, arrival: Arrival, *, is_own: bool
    ) -> tuple[Message | None, _Copy | None]:
        """Decode a compressed message, and apply it to its sender's copy, in place. Both are None
        if it is invalid. The copy is None if this peer does not have it."""
        if (stripe := Stripe.parse(arrival.payload)) is None:
            return None, None
        blocks = self._joint.arithmetic.blocks
        levels = StripeCode(blocks, stripe)
        body = replace(arrival, payload=memoryview(arrival.payload)[HEADER.size :])
        code = self._joint.code
        message = code.read_own(body) if is_own else code.read(body, levels)
        copy = self._find(arrival.sender, _copy_name_in(arrival.form))
        if message is None or copy is None:
            return message, None
        blocks.map(lambda block: levels.add(message.changes, block, copy.weights[block.part]))
        return message, _Copy(copy.weights, _name_after(arrival), stripe)

    def _copy_of(self, read: Read) -> Floats:
        weights = numpy.empty(self._count, numpy.float32)
        self._joint.arithmetic.blocks.map(
            lambda block: numpy.copyto(weights[block.part], read(block))
        )
        return weights


def _copy_name_in(form: Form) -> str:
    """Name the copy that a message changes; '' for a whole message."""
    return form.name if isinstance(form, ChangesOfCopy) else ""


def _name_after(arrival: Arrival) -> str:
    """Name the copy that a message makes."""
    old_name = _copy_name_in(arrival.form)
    return f"{zlib.crc32(arrival.payload, zlib.crc32(old_name.encode())):08x}"


class _MeanOfCopies(Mean):
    """The weighted mean of a peer's and its neighbours' copies."""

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
        self._own_copy = copies[me]
        self._others = [
            (self.shares[sender], copy)
            for sender, copy in copies.items()
            if sender != me and self.shares[sender]
        ]

    def mix(self, block: Block, own: Floats) -> Floats:
        """Move a block of this peer's weights `own` towards its neighbours, and return it. If its
        message has no mixing weight, it takes the mean of their copies."""
        if not self.is_own_counted:
            own[:] = weighted_mean(
                [(share, copy.weights[block.part]) for share, copy in self._others]
            )
            return own
        own_copy = self._own_copy.weights[block.part]
        for share, copy in self._others:
            if stripe := copy.renewed.shared_with(self._own_copy.renewed):
                positions = stripe.within(block)
                difference = copy.weights[block.part][positions] - own_copy[positions]
                own[positions] += numpy.float32(share) * difference
        return own
