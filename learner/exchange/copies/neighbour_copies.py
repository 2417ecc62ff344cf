"""A peer's rounds under a plan, if it mixes only with its neighbours and so has no joint model.

The copies (`store`) have the weights, and their codec is `planned_codec`. The rest of the round is
as with a joint model, and this peer's mixed model takes that model's place.

Rules kept here:
- with few bits, a message changes only a stripe of the copy (`stripes`). Two neighbours mix only
  the weights that both have just sent;
- a copy's name is a checksum of the messages that have made it. A peer sends changes only if all
  its partners have reported the same name for its copy, and otherwise its whole message;
- only the copies of the last round's senders are kept. Any other copy has missed a message;
- an invalid message is left out of the mean.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Mapping, Sequence

import numpy
import torch
from torch import Tensor

from learner.aggregation.mean import consensus_distance
from learner.aggregation.pieces import Vector
from learner.algorithms.joint import JointMean
from learner.exchange.copies.planned_codec import Message, PlannedCodec, StripeChanges
from learner.exchange.copies.store import Copy, Store
from learner.exchange.copies.stripes import Stripe
from learner.exchange.interface import Arrival, Average
from learner.exchange.joint_model import JointModel
from learner.exchange.level_code import Decoded, Read
from learner.exchange.planned_messages import MessageFields, weighted_sum
from learner.job.fields import HAS_GRADIENT, Field
from learner.job.forms import ChangesOfCopy, MixingRow
from learner.kernels.blocks import Block, Floats
from learner.kernels.loading import kernels
from learner.protocol.rounds import Encode


class NeighbourCopies:
    """One peer's messages, and its copies of the exchanged weights."""

    def __init__(self, joint: JointModel) -> None:
        self._joint = joint
        self._codec = PlannedCodec(joint)
        self._store = Store(self._codec)
        self._sent: Message | None = None  # this peer's changes, so that `mean` need not read them

    @property
    def names(self) -> dict[str, str]:
        return {sender: copy.name for sender, copy in self._store.copies.items()}

    def clear(self) -> None:
        self._store.keep(())
        self._sent = None

    def encode(self, message: Vector, command: Encode) -> bytes | None:
        """Encode a message's changes. Return None unless the command names this peer's copy."""
        self._sent = None
        if not isinstance(command.form, ChangesOfCopy):
            return None
        if (copy := self._store.find(command.sender, command.form.name)) is None:
            return None
        data, self._sent = self._codec.encode(message, copy, round=command.round, bits=command.bits)
        return data

    def mean(self, own: Arrival, others: Sequence[Arrival]) -> Average[JointMean]:
        """Update the copies from a round's messages, and describe their weighted mean. Changes of a
        copy that this peer does not have get no weight."""
        messages = {}
        copies = {}
        for arrival in (own, *others):
            message = self._sent if arrival is own and self._sent else self._codec.read(arrival)
            if message is None:
                continue
            messages[arrival.sender] = message
            if (copy := self._take(arrival, message)) is not None:
                copies[arrival.sender] = copy
        self._sent = None
        self._store.keep(copies)

        # If no weight remains, this peer keeps its own message.
        row = MixingRow(own.weight, {other.sender: other.weight for other in others})
        row = row.mean_of(copies, with_own=True)
        mean = _MeanOfCopies(row, messages, copies, me=own.sender, fields=self._joint.fields)
        rejected = tuple(other.sender for other in others if other.sender not in messages)
        view = self._joint.view

        def model_of(sender: str) -> Tensor | None:
            """Return a sender's copy, followed by its buffers, such as BatchNorm statistics."""
            if sender not in copies:
                return None
            buffers = messages[sender].exact[: view.buffer_count]
            return torch.cat([copies[sender].values, torch.from_numpy(buffers)])

        models = [copy.values for copy in copies.values()]
        distance = consensus_distance(models, view.weight_count)
        return Average(mean, row.weights, rejected, distance, model_of)

    def _take(self, arrival: Arrival, message: Message) -> Copy[Stripe] | None:
        """Update the sender's copy, and return it; None if this peer lacks the one that changes."""
        sender = arrival.sender
        old_name = arrival.form.name if isinstance(arrival.form, ChangesOfCopy) else ""
        name = f"{zlib.crc32(arrival.payload, zlib.crc32(old_name.encode())):08x}"
        if isinstance(message.weights, StripeChanges):
            return self._store.add(sender, [message.weights], [old_name, name])
        self._store.copies.pop(sender, None)  # to free its memory first
        copy = self._store.copies[sender] = self._codec.copy_of(message.weights, name)
        return copy


class _MeanOfCopies:
    """The `JointMean` of a round's messages, with their senders' copies as the weights."""

    is_new_model = False  # so `scaffold` keeps its momentum

    def __init__(
        self,
        row: MixingRow,
        messages: Mapping[str, Message],
        copies: Mapping[str, Copy[Stripe]],
        *,
        me: str,
        fields: MessageFields,
    ) -> None:
        """`row` sums to 1. Each sender with a weight has a message and a copy, and so has `me`."""
        self._fields = fields
        self._own = messages[me]
        self._own_copy = copies[me]
        # A peer whose own message does not count has no new steps, and follows the others.
        self._is_own_counted = row.own_weight > 0
        self._others = [(share, copies[sender]) for sender, share in row.weights.items() if share]
        shares = {me: row.own_weight, **row.weights}
        terms = [(share, messages[sender]) for sender, share in shares.items() if share]
        self._exact = weighted_sum(
            ((share, message.exact) for share, message in terms), len(self._own.exact)
        )
        self._trackers = [
            (share, message.tracker) for share, message in terms if message.tracker is not None
        ]
        self.tracker_count = len(self._trackers)

    def exact(self, field: Field) -> Tensor:
        return torch.from_numpy(self._fields.exact_field(self._exact, field))[None]

    def tracker(self, block: Block) -> Floats:
        """A message without a tracker adds nothing."""
        return _sum_of_trackers(self._trackers, block)

    def own_tracker(self, block: Block) -> tuple[Floats, float] | None:
        if self._own.tracker is None:
            return None
        share = self._fields.exact_field(self._exact, HAS_GRADIENT).item()
        return _sum_of_trackers([(1.0, self._own.tracker)], block), share

    def mix(self, block: Block, own: Floats) -> Floats:
        """Move a block of this peer's weights `own` towards its neighbours, and return it. If its
        message has no mixing weight, it takes the mean of their copies."""
        if not self._is_own_counted:
            own[:] = _weighted_mean([(share, _in(block, copy)) for share, copy in self._others])
            return own
        own_copy = _in(block, self._own_copy)
        for share, copy in self._others:
            if stripe := copy.places.shared_with(self._own_copy.places):
                positions = stripe.within(block)
                difference = _in(block, copy)[positions] - own_copy[positions]
                own[positions] += numpy.float32(share) * difference
        return own


def _in(block: Block, copy: Copy[Stripe]) -> Floats:
    return copy.values.numpy()[block.part]


def _sum_of_trackers(trackers: Iterable[tuple[float, Decoded | Read]], block: Block) -> Floats:
    total = numpy.zeros(block.size, numpy.float32)
    for share, tracker in trackers:
        if isinstance(tracker, Decoded):
            tracker.add_to(total, block, share)
        else:
            kernels.add_scaled(total, tracker(block), share)
    return total


def _weighted_mean(terms: Sequence[tuple[float, Floats]]) -> Floats:
    """Return the weighted mean, for shares that sum to 1. Where all terms are equal, the result is
    exactly their value.
    """
    (_, first), *others = terms
    return first + weighted_sum(((share, values - first) for share, values in others), len(first))
