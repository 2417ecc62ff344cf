"""The codec of the copies under a plan: quantized changes of a stripe of the weights.

A copy (`store`) has only the weights, and its places are a `Stripe`. A compressed message is the
stripe's header, followed by `Changes`. Beside the changes of the copy, it has the buffers, the
scalars and the tracker of this round alone (`learner.exchange.planned_messages`).

Rules kept here:
- the first copy is a joint model's reference, such as the initial weights. Its name is the digest;
- a message that no honest peer would send is invalid.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

import msgspec
import numpy
import torch

from learner.aggregation.pieces import Vector
from learner.algorithms.joint import JointScaffoldRound
from learner.algorithms.scaffold_rule import are_possible_scalars
from learner.exchange.codecs import is_finite
from learner.exchange.copies.store import Copy
from learner.exchange.copies.stripes import HEADER, Stripe, StripeCode
from learner.exchange.interface import Arrival
from learner.exchange.joint_model import JointModel
from learner.exchange.level_code import Coded, Decoded, LevelCode, Read
from learner.exchange.planned_messages import TRACKER_SHARE, by_block, finite_floats
from learner.exchange.wire_format import WireFormat
from learner.job.fields import HAS_GRADIENT, LOG_NORM
from learner.job.forms import ChangesOfCopy
from learner.kernels.blocks import Block, Floats
from learner.protocol.channel import Buffer


class Changes(msgspec.Struct, array_like=True, frozen=True):
    """A compressed message as it is sent, in msgpack."""

    exact: bytes  # the buffers and the scalars, float32
    weights: Coded  # the changes of the weights
    tracker: Coded | None  # None if the message has no tracker


@dataclass(frozen=True, slots=True)
class StripeChanges:
    """The decoded changes of a stripe."""

    code: StripeCode
    decoded: Decoded


@dataclass(frozen=True, slots=True)
class Message:
    """A decoded message."""

    weights: StripeChanges | Read  # compressed changes, or a function that reads a block
    exact: Floats  # the buffers and the scalars
    tracker: Decoded | Read | None  # a whole message has a `Read`


class PlannedCodec:
    """Writes and reads the messages of one peer's `dpsgd` or `scaffold`."""

    def __init__(self, joint: JointModel) -> None:
        self._joint = joint
        self._round = joint.arithmetic  # cuts the weights into *blocks*, which are short ranges

    @cached_property
    def _tracker_code(self) -> LevelCode:
        return LevelCode(self._round.blocks)

    @cached_property
    def _wire(self) -> WireFormat:
        """The format of whole messages."""
        algorithm = self._joint.view.algorithm
        return WireFormat("fp32", algorithm.part(1), seed=algorithm.settings.seed)

    # The copies.

    def first_copy(self, name: str) -> Copy[Stripe] | None:
        """See `store.Codec`."""
        if not name or name != self._joint.digest:
            return None
        return self.copy_of(self._round.reference().values, name)

    def copy_of(self, weights: Read, name: str) -> Copy[Stripe]:
        """Make a copy, in which all weights are new."""
        values = numpy.empty(self._round.view.weight_count, numpy.float32)
        self._round.blocks.map(lambda block: numpy.copyto(values[block.part], weights(block)))
        return Copy(torch.from_numpy(values), Stripe(), name)

    def add(self, changes: StripeChanges, copy: Copy[Stripe]) -> bool:
        """See `store.Codec`. `read` has checked the changes already."""
        values = copy.values.numpy()
        code = changes.code
        self._round.blocks.map(lambda block: code.add(changes.decoded, block, values[block.part]))
        copy.places = code.stripe
        return True

    # The messages.

    def encode(
        self, message: Vector, copy: Copy[Stripe], *, round: int, bits: float
    ) -> tuple[bytes, Message]:
        """Encode a round's message as changes of this peer's `copy`, in about `bits` bits a weight.
        Return its bytes, and what `read` would make of them."""
        fields = self._joint.fields
        exact = fields.exact_of(message)
        weight_bits = bits
        coded_tracker = tracker = None
        if isinstance(self._round, JointScaffoldRound):
            weight_bits *= 1 - TRACKER_SHARE
            if fields.exact_field(exact, HAS_GRADIENT):  # the scalar "has a tracker"
                coded_tracker, tracker = self._tracker_code.encode(
                    self._round.tracker(), TRACKER_SHARE * bits
                )
                bits = weight_bits

        weights = fields.weights_in(message)
        values: Floats = copy.values.numpy()

        def change(block: Block) -> Floats:
            return weights(block) - values[block.part]

        # A peer without a tracker has more bits for the weights, but the stripe of its neighbours.
        code = StripeCode(self._round.blocks, Stripe.of_round(round, weight_bits))
        coded, decoded = code.encode(change, bits, weights=weights)
        body = msgspec.msgpack.encode(Changes(exact.tobytes(), coded, coded_tracker))
        return code.stripe.header + body, Message(StripeChanges(code, decoded), exact, tracker)

    def read(self, arrival: Arrival) -> Message | None:
        """Decode a message. Return None if it is invalid."""
        if isinstance(arrival.form, ChangesOfCopy):
            message = self._read_changes(arrival.payload)
        else:
            message = self._read_whole(arrival.payload)
        return message if message and self._has_possible_scalars(message) else None

    def _read_whole(self, payload: Buffer) -> Message | None:
        """Decode an uncompressed message. Return None for a wrong size, NaN or infinity."""
        if len(payload) != self._wire.size_bytes:
            return None
        message = self._wire.messages(payload, 1)[0]
        if not is_finite(message, self._joint.view.algorithm.message_values):
            return None
        fields = self._joint.fields
        exact = fields.exact_of(message)
        if not (fields.has_trackers and fields.exact_field(exact, HAS_GRADIENT)):
            return Message(by_block(message), exact, tracker=None)
        return Message(by_block(message), exact, by_block(message, fields.exact.stop))

    def _read_changes(self, payload: Buffer) -> Message | None:
        """Decode a compressed message. Return None if it is invalid."""
        if (stripe := Stripe.parse(payload)) is None:
            return None
        code = StripeCode(self._round.blocks, stripe)
        span = self._joint.fields.exact
        try:
            body = msgspec.msgpack.decode(memoryview(payload)[HEADER.size :], type=Changes)
            exact = finite_floats(body.exact, span.stop - span.start)
            tracker = None if body.tracker is None else self._tracker_code.decode(body.tracker)
            return Message(StripeChanges(code, code.decode(body.weights)), exact, tracker)
        # Deeply nested msgpack data cause a RecursionError.
        except (ValueError, msgspec.DecodeError, RecursionError):
            return None

    def _has_possible_scalars(self, message: Message) -> bool:
        """Whether an honest peer can have sent `scaffold`'s scalars. For example, the norm of the
        tracker's first block must not be far above the stated norm of the whole tracker."""
        fields = self._joint.fields
        if not fields.has_trackers:
            return True
        has_tracker = fields.exact_field(message.exact, HAS_GRADIENT).item()
        log_norm = fields.exact_field(message.exact, LOG_NORM).item()
        piece_norm = 0.0
        if (tracker := message.tracker) is not None:
            read = tracker.values if isinstance(tracker, Decoded) else tracker
            piece_norm = torch.from_numpy(read(next(iter(self._round.blocks)))).norm().item()
        return are_possible_scalars(has_tracker, log_norm, piece_norm=piece_norm)
