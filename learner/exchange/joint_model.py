"""The messages of a group with one joint model, and their mean (`learner.algorithms.joint`).

A message has *changes* of the base if all members have the same one, which they see by its digest.
Otherwise all send their whole messages once, and so get a new joint model. That is the only repair,
after a join, a restart, a split, or a message that has reached only some members.

Rules kept here:
- all members add the same messages in the same order, and so get the same bits;
- a weight that no member has changed stays as it is, and one that is zero at all becomes zero;
- averaged buffers and scalars are exact;
- after the run's *last* changes, each member has the joint model itself, within the smallest and
  largest value that any member has in each tensor. So the bounds hold that scripts clamp to;
- a message that no honest peer sends is left out.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import accumulate

import msgspec
import numpy
import torch
from torch import Tensor

from learner.aggregation.mean import consensus_distance
from learner.aggregation.pieces import Computed, Vector, pieces, shifted
from learner.algorithms.base import Algorithm
from learner.algorithms.joint import START, JointScaffoldRound, joint_round_of
from learner.exchange.codecs import is_finite
from learner.exchange.interface import Completed, Share
from learner.exchange.sparse_code import Coded, Decoded, Floats, Integers, SparseCode
from learner.exchange.wire_format import WireFormat
from learner.job.fields import MEAN_GRADIENT
from learner.model.fragments import take, take_to_cpu
from learner.protocol.channel import Buffer

TRACKER_SHARE = 1 / 3  # of a message's bits


class Changes(msgspec.Struct, array_like=True, frozen=True):
    """A compressed message, in msgpack. `exact` has the averaged buffers and the scalars, float32.
    A weight with a mark has become zero. Only the last changes have `bounds`: each tensor's
    smallest value, and then each one's largest, float32."""

    exact: bytes
    weights: Coded
    tracker: Coded | None
    bounds: bytes


@dataclass(frozen=True, slots=True)
class _Message:
    """A member's message as it was sent. Its `weights` are `Decoded` if they are changes."""

    weights: Vector
    exact: Tensor
    tracker: Vector | None
    bounds: Floats | None = None


class JointModel:
    """One member's part in the joint rounds of `dpsgd` or `scaffold`."""

    def __init__(self, algorithm: Algorithm) -> None:
        self.round = joint_round_of(algorithm)
        self._algorithm = algorithm
        part = algorithm.part(1)
        count = self.round.weight_count
        self._wire = WireFormat("fp32", part, seed=algorithm.settings.seed)
        self._weights = slice(0, count)
        self._has_trackers = MEAN_GRADIENT in algorithm.settings.message_fields
        self._exact = slice(count, part.values - count if self._has_trackers else part.values)
        self._code = SparseCode(_tensor_sizes(algorithm))
        self._digest: tuple[Tensor | None, str] = None, ""  # with the `start` that it is of

    def keep_start(self) -> None:
        """Before a round's steps: take the model for the joint one, if there is none."""
        algorithm = self._algorithm
        if START not in algorithm.memory:
            start = take_to_cpu(algorithm.x, algorithm.exchanged_ranges)[:, self._weights]
            algorithm.memory = algorithm.memory | {START: start}

    def drop_start(self) -> None:
        """The model has changed in another way, so there is no joint one."""
        memory = self._algorithm.memory
        self._algorithm.memory = {name: memory[name] for name in memory if name != START}
        self._digest = None, ""

    @property
    def digest(self) -> str:
        """The name of the base; '' without one. It is no protection against a malicious member."""
        if (start := self._algorithm.memory.get(START)) is None:
            return ""
        if start is not self._digest[0]:
            checksum = 0
            for part in pieces(0, self._weights.stop):
                checksum = zlib.crc32(self.round.base(part).numpy().data, checksum)
            self._digest = start, f"{checksum:08x}"
        return self._digest[1]

    @torch.inference_mode()
    def encode(self, message: Vector, bits: float, *, is_last: bool = False) -> bytes:
        """Encode the changes of one peer's message, with about so many bits a weight in all."""

        def new_zeros(part: slice, change: Floats) -> Integers:
            places = numpy.flatnonzero(message[part].numpy() == 0)
            changed: Integers = places[change[places] != 0]
            return changed

        exact = self._exact_of(message)
        tracker = None
        if isinstance(self.round, JointScaffoldRound) and exact[-2] and not is_last:
            tracker = self._code.encode(Computed(self.round.tracker), TRACKER_SHARE * bits)
            bits *= 1 - TRACKER_SHARE
        change = Computed(lambda part: message[part] - self.round.base(part))
        weights = self._code.encode(change, bits, new_zeros)
        bounds = self._code.bounds(message).tobytes() if is_last else b""
        return msgspec.msgpack.encode(Changes(exact.numpy().tobytes(), weights, tracker, bounds))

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
        """Take in the mean of all members' messages, which each gives in the same order. `own` and
        `judged` are indices. The result's `weights` and `rejected` are of all these messages."""
        read = self._read_changes if are_changes else self._read_whole
        messages = [read(payload) for payload in payloads]
        own_message = messages[own]
        assert own_message is not None, "the trainer has checked its model"
        rejected = tuple(index for index, message in enumerate(messages) if message is None)
        weights = [0.0 if index in rejected else weight for index, weight in enumerate(weights)]
        if not any(weights):
            weights[own] = 1.0
        total = math.fsum(weights)
        shares = tuple(weight / total for weight in weights)
        pairs = zip(shares, messages, strict=True)
        terms = [(share, message) for share, message in pairs if share and message is not None]
        mean = _Mean(terms, own_message, self._code)

        models = [self._model_of(message) for message in messages if message is not None]
        distance = consensus_distance(models, self._weights.stop)
        self.round.apply_joint(mean, round)
        self._digest = None, ""
        if own_message.bounds is not None:
            self.drop_start()
        share = None
        if judged is not None and (message := messages[judged]) is not None:
            share = Share(self._beside_own_model(message, mean), shares[judged])
        return Completed(distance, shares, rejected, share)

    def _read_whole(self, payload: Buffer) -> _Message | None:
        if len(payload) != self._wire.size_bytes:
            return None
        message = self._wire.messages(payload, 1)[0]
        if not is_finite(message, self._algorithm.message_values):
            return None
        exact = self._exact_of(message)
        has_tracker = self._has_trackers and exact[-2]
        return _Message(message, exact, self._tracker_of(message) if has_tracker else None)

    def _read_changes(self, payload: Buffer) -> _Message | None:
        code = self._code
        try:
            changes = msgspec.msgpack.decode(payload, type=Changes)
            exact = _floats(changes.exact, self._exact.stop - self._exact.start)
            bounds = None
            if changes.bounds:
                bounds = _floats(changes.bounds, len(changes.weights.units) // 2).reshape(2, -1)
            tracker = None if changes.tracker is None else code.decode(changes.tracker)
            return _Message(code.decode(changes.weights), torch.from_numpy(exact), tracker, bounds)
        except (ValueError, msgspec.DecodeError):
            return None

    def _exact_of(self, message: Vector) -> Tensor:
        is_empty = self._exact.start == self._exact.stop
        return torch.empty(0) if is_empty else message[self._exact].clone()

    def _tracker_of(self, message: Vector) -> Vector:
        return Computed(lambda part: message[shifted(part, self._exact.stop)])

    def _model_of(self, message: _Message) -> Vector:
        if isinstance(message.weights, Decoded):
            return Computed(lambda part: self.round.base(part) + message.weights[part])
        return message.weights

    def _beside_own_model(self, message: _Message, mean: _Mean) -> Vector:
        """Return a model that is as far from this peer's new one as the message from the mean. So
        what this peer has not sent yet is not held against the sender."""
        if not mean.is_of_changes:
            return message.weights
        algorithm = self._algorithm
        model = take(algorithm.x.cpu(), algorithm.exchanged_ranges)[0]
        for part in pieces(0, self._weights.stop):
            changes = ((share, term.weights[part]) for share, term in mean.terms)
            model[part] += message.weights[part] - _weighted_sum(changes)
        model[self._weights.stop :] = message.exact[: algorithm.fragments.exact]
        return model


class _Mean:
    """The `GroupMean` of messages, each with its share."""

    def __init__(
        self, terms: Sequence[tuple[float, _Message]], own: _Message, code: SparseCode
    ) -> None:
        self.terms = terms
        self.is_of_changes = isinstance(own.weights, Decoded)
        self.exact = _weighted_sum((share, message.exact) for share, message in terms)
        self._trackers = [
            (share, term.tracker) for share, term in terms if term.tracker is not None
        ]
        self.gradient_count = len(self._trackers)
        self.has_own_tracker = own.tracker is not None
        self._own = own
        self._code = code
        all_bounds = [term.bounds for _, term in terms if term.bounds is not None]
        self._bounds = None
        if len(all_bounds) == len(terms):
            self._bounds = numpy.min(all_bounds, 0)[0], numpy.max(all_bounds, 0)[1]
        # A peer that does not count has taken no steps, and follows the others.
        self._keeps_unsent = own.bounds is None and any(term is own for _, term in terms)

    def weights(self, part: slice, base: Tensor, own: Tensor) -> tuple[Tensor, Tensor]:
        if not self.is_of_changes:
            models = [(share, message.weights[part]) for share, message in self.terms]
            first = models[0][1]
            joint = _weighted_sum((share, model - first) for share, model in models).add_(first)
            return joint, torch.zeros_like(own)

        changes = [(share, _change(message, part, base)) for share, message in self.terms]
        joint = _weighted_sum(changes).add_(base)
        if any(_has_marks(message) for _, message in self.terms):  # the sum may have rounded
            is_nonzero = torch.stack([base + change for _, change in changes]).any(0)
            joint.mul_(is_nonzero)
        if self._bounds is not None:
            joint.clamp_(*(self._code.spread(bound, part) for bound in self._bounds))
        if not self._keeps_unsent:
            return joint, torch.zeros_like(own)
        pairs = zip(changes, self.terms, strict=True)
        own_change = next(change for (_, change), (_, term) in pairs if term is self._own)
        return joint, (own - base).sub_(own_change)

    def tracker(self, part: slice) -> Tensor:
        return _weighted_sum((share, tracker[part]) for share, tracker in self._trackers)

    def own_tracker(self, part: slice) -> Tensor:
        assert self._own.tracker is not None
        return self._own.tracker[part]


def _has_marks(message: _Message) -> bool:
    return isinstance(message.weights, Decoded) and message.weights.has_marks


def _change(message: _Message, part: slice, base: Tensor) -> Tensor:
    assert isinstance(message.weights, Decoded)
    change = message.weights[part]
    return (
        torch.where(message.weights.marks(part), -base, change) if _has_marks(message) else change
    )


def _weighted_sum(terms: Iterable[tuple[float, Tensor]]) -> Tensor:
    """Multiply and add in two operations: only some processors would fuse them."""
    (first_share, first), *others = terms
    total = first * first_share
    for share, values in others:
        total.add_(values * share)
    return total


def _floats(data: bytes, count: int) -> Floats:
    """Raises ValueError unless these are `count` finite numbers."""
    values = numpy.frombuffer(data, dtype="<f4").copy()
    if len(values) != count or not numpy.isfinite(values).all():
        raise ValueError("not the finite numbers of this model")
    return values


def _tensor_sizes(algorithm: Algorithm) -> list[int]:
    """List the sizes of the parameters that are exchanged."""
    layout = algorithm.trainer.layout
    sizes = [entry.values for entry in layout.entries[: layout.parameters] if entry.values]
    return [
        size
        for size, end in zip(sizes, accumulate(sizes), strict=True)
        if any(part.start < end <= part.stop for part in algorithm.exchanged_ranges)
    ]
