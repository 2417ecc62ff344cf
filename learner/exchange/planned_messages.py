"""Encodes, decodes and averages the messages that neighbours send each other under a plan.

`neighbour_copies` defines the reference of the changes. The algorithm's message, which is also the
whole form, has these float32 values:

    | weights | buffers | scalars | tracker, only with `scaffold` |
              |<----- exact ----->|

With `scaffold`, the scalars end with "has a tracker" (1 or 0) and the tracker's log norm.

Rules kept here:
- buffers, such as BatchNorm statistics, and scalars are sent exactly;
- a message that no honest peer would send is left out of the mean;
- sums have the same bits on every processor.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise

import msgspec
import numpy
import torch
from torch import Tensor

from learner.aggregation.pieces import Vector, shifted
from learner.algorithms.joint import JointRound, JointScaffoldRound
from learner.algorithms.scaffold import are_possible_scalars
from learner.exchange.codecs import is_finite
from learner.exchange.interface import Arrival
from learner.exchange.level_code import Coded, Decoded, LevelCode, Read
from learner.exchange.wire_format import WireFormat
from learner.job.fields import HAS_GRADIENT, LOG_NORM, MEAN_GRADIENT, Field
from learner.job.forms import ChangesOfCopy, MixingRow
from learner.kernels.blocks import ZEROS, Block, Floats
from learner.kernels.loading import kernels
from learner.protocol.channel import Buffer

TRACKER_SHARE = 1 / 3  # the fraction of a message's bits that the tracker gets


class Changes(msgspec.Struct, array_like=True, frozen=True):
    """A compressed message as it is sent, in msgpack."""

    exact: bytes  # the buffers and the scalars, float32
    weights: Coded  # the changes of the weights
    tracker: Coded | None  # None if the message has no tracker


@dataclass(frozen=True, slots=True)
class Message:
    """A decoded message."""

    weights: Decoded | Vector  # compressed changes, or the weights themselves
    exact: Floats  # the buffers and the scalars
    tracker: Decoded | Read | None  # a whole message has a `Read`, a function that returns a block

    @property
    def changes(self) -> Decoded:
        """The weights of a compressed message."""
        assert isinstance(self.weights, Decoded)
        return self.weights

    @property
    def whole(self) -> Vector:
        """The weights of a whole message."""
        assert not isinstance(self.weights, Decoded)
        return self.weights


class MessageCode:
    """Writes and reads the messages of one peer's `dpsgd` or `scaffold`."""

    def __init__(self, round: JointRound) -> None:
        algorithm = round.algorithm
        layout = algorithm.part(1)  # describes the values that a round sends
        weight_count = round.weight_count
        self._levels = LevelCode(round.blocks)  # compresses changes and trackers
        self._round = round  # knows the fields, and cuts the weights into short *blocks*
        self._own: Message | None = None  # this peer's last message, which `read_own` takes
        # Reads whole messages.
        self._wire = WireFormat("fp32", layout, seed=algorithm.settings.seed)
        self._has_trackers = MEAN_GRADIENT in algorithm.settings.message_fields
        # The range of the buffers and scalars. A tracker is as long as the weights.
        self._exact = slice(
            weight_count, layout.values - weight_count if self._has_trackers else layout.values
        )

    def encode(
        self, message: Vector, change: Read, bits: float, *, levels: LevelCode | None = None
    ) -> bytes:
        """Encode a message with this `change` of its weights, in about `bits` bits a weight.
        `levels` is another code for that change, which `read` then needs too."""
        levels = levels or self._levels
        exact = self.exact_of(message)
        coded_tracker = tracker = None
        # HAS_GRADIENT is the scalar "has a tracker".
        if isinstance(self._round, JointScaffoldRound) and self.exact_field(exact, HAS_GRADIENT):
            coded_tracker, tracker = self._levels.encode(
                self._round.tracker(), TRACKER_SHARE * bits
            )
            bits *= 1 - TRACKER_SHARE
        coded, changes = levels.encode(change, bits, weights=self.weights_in(message))
        self._own = Message(changes, exact, tracker)
        return msgspec.msgpack.encode(Changes(exact.tobytes(), coded, coded_tracker))

    def weights_in(self, message: Vector) -> Read:
        """Return a function that reads a block of the weights in a message, without a copy."""
        sizes = (part.stop - part.start for part in self._round.weight_ranges)
        spans = pairwise(accumulate(sizes, initial=0))
        views = self._round.blocks.views(*(message[start:stop][None] for start, stop in spans))
        return lambda block: views[block.index]

    def read_own(self, arrival: Arrival) -> Message | None:
        """Like `read`, for this peer's last message. It reuses what `encode` has computed."""
        own = self._own
        self._own = None
        return own if own and isinstance(arrival.form, ChangesOfCopy) else self.read(arrival)

    def read(self, arrival: Arrival, levels: LevelCode | None = None) -> Message | None:
        """Decode a message. Return None if it is invalid."""
        if isinstance(arrival.form, ChangesOfCopy):
            message = self._read_changes(arrival.payload, levels or self._levels)
        else:
            message = self._read_whole(arrival.payload)
        return message if message and self._has_possible_scalars(message) else None

    def _has_possible_scalars(self, message: Message) -> bool:
        """Whether an honest peer can have sent `scaffold`'s scalars. For example, the norm of the
        tracker's first block must not be far above the stated norm of the whole tracker."""
        if not self._has_trackers:
            return True
        has_tracker = self.exact_field(message.exact, HAS_GRADIENT).item()
        log_norm = self.exact_field(message.exact, LOG_NORM).item()
        piece_norm = 0.0
        if (tracker := message.tracker) is not None:
            read = tracker.values if isinstance(tracker, Decoded) else tracker
            piece_norm = torch.from_numpy(read(next(iter(self._round.blocks)))).norm().item()
        return are_possible_scalars(has_tracker, log_norm, piece_norm=piece_norm)

    def exact_field(self, exact: Floats, field: Field) -> Floats:
        """Return one field of a message's buffers and scalars."""
        return exact[shifted(self._round.spans[field], -self._exact.start)]

    def _read_whole(self, payload: Buffer) -> Message | None:
        """Decode an uncompressed message. Return None for a wrong size, NaN or infinity."""
        if len(payload) != self._wire.size_bytes:
            return None
        message = self._wire.messages(payload, 1)[0]
        if not is_finite(message, self._round.algorithm.message_values):
            return None
        exact = self.exact_of(message)
        if not (self._has_trackers and self.exact_field(exact, HAS_GRADIENT)):
            return Message(message, exact, tracker=None)
        return Message(message, exact, by_block(message, self._exact.stop))

    def _read_changes(self, payload: Buffer, levels: LevelCode) -> Message | None:
        """Decode a compressed message. Return None if it is invalid."""
        try:
            changes = msgspec.msgpack.decode(payload, type=Changes)
            exact = finite_floats(changes.exact, self._exact.stop - self._exact.start)
            tracker = None if changes.tracker is None else self._levels.decode(changes.tracker)
            weights = levels.decode(changes.weights)
        # Deeply nested msgpack data cause a RecursionError.
        except (ValueError, msgspec.DecodeError, RecursionError):
            return None
        return Message(weights, exact, tracker)

    def exact_of(self, message: Vector) -> Floats:
        """Return a message's buffers and scalars."""
        is_empty = self._exact.start == self._exact.stop
        return ZEROS[:0] if is_empty else message[self._exact].numpy().copy()


class Mean:
    """The weighted mean of the buffers, scalars and trackers in a round's messages. Subclasses add
    the mean of the model's weights, and are then a `JointMean`, which the algorithm applies.

    `shares` has the normalised mixing weight of each message, `terms` the pairs (share, message)
    that count, and `rejected` the senders of invalid messages.
    """

    def __init__(
        self,
        messages: Mapping[str, Message | None],
        weights: Mapping[str, float],
        *,
        me: str,
        code: MessageCode,
    ) -> None:
        """`messages` and their mixing `weights` are by sender. An invalid message is None."""
        self._code = code
        self.valid = {sender: message for sender, message in messages.items() if message}
        self.own = self.valid[me]  # it is valid, because the trainer has checked its model
        self.rejected = tuple(sender for sender in messages if sender not in self.valid)
        # Invalid messages get no weight. If no weight remains, this peer keeps its own message.
        row = MixingRow(
            weights[me], {sender: weights[sender] for sender in weights if sender != me}
        )
        row = row.mean_of(self.valid, with_own=True)
        self.shares_of_others = row.weights
        self.shares = {me: row.own_weight, **row.weights}
        self.terms = [
            (self.shares[sender], message)
            for sender, message in self.valid.items()
            if self.shares[sender]
        ]
        # A peer whose own message does not count has no new steps, and follows the others.
        self.is_own_counted = row.own_weight > 0
        self._exact = weighted_sum(
            ((share, message.exact) for share, message in self.terms), len(self.own.exact)
        )
        self._trackers = [
            (share, message.tracker) for share, message in self.terms if message.tracker is not None
        ]
        self.tracker_count = len(self._trackers)

    def exact(self, field: Field) -> Tensor:
        """Return the mean of the buffers or of a scalar, float32 [1, k]."""
        return torch.from_numpy(self._code.exact_field(self._exact, field))[None]

    def tracker(self, block: Block) -> Floats:
        """Return a block of the mean tracker. A message without a tracker adds nothing."""
        return _sum_of_trackers(self._trackers, block)

    def own_tracker(self, block: Block) -> tuple[Floats, float] | None:
        """See `JointMean`."""
        if self.own.tracker is None:
            return None
        share = self._code.exact_field(self._exact, HAS_GRADIENT).item()
        return _sum_of_trackers([(1.0, self.own.tracker)], block), share


def _sum_of_trackers(trackers: Iterable[tuple[float, Decoded | Read]], block: Block) -> Floats:
    total = numpy.zeros(block.size, numpy.float32)
    for share, tracker in trackers:
        if isinstance(tracker, Decoded):
            tracker.add_to(total, block, share)
        else:
            kernels.add_scaled(total, tracker(block), share)
    return total


def by_block(vector: Vector, start: int = 0) -> Read:
    """Return a function that reads a block of a vector, counting from the index `start`."""
    return lambda block: vector[shifted(block.part, start)].numpy()


def weighted_sum(terms: Iterable[tuple[float, Floats]], size: int) -> Floats:
    """Sum share · values over the terms, in their order."""
    total = numpy.zeros(size, numpy.float32)
    for share, values in terms:
        kernels.add_scaled(total, values, share)
    return total


def weighted_mean(terms: Sequence[tuple[float, Floats]]) -> Floats:
    """Return the weighted mean, for shares that sum to 1. Where all terms are equal, the result is
    exactly their value.
    """
    (_, first), *others = terms
    return first + weighted_sum(((share, values - first) for share, values in others), len(first))


def finite_floats(data: bytes, count: int) -> Floats:
    """Parse exactly `count` finite float32 numbers. Raises ValueError."""
    values = numpy.frombuffer(data, dtype="<f4").copy()
    if len(values) != count or not numpy.isfinite(values).all():
        raise ValueError("not the finite numbers of this model")
    return values
