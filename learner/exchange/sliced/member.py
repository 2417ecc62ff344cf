"""One member's arithmetic in a sliced exchange (`learner.slices`): its changes, and each entry.

A member sends weights + remainder − reference, compressed (`learner.algorithms.joint`). It chooses
the steps of the quantization for the whole model, and only then cuts the message into slices. So
its work does not grow with the number of members.

Rules kept here:
- the joint state after an entry depends on the results alone, so all members get the same bits;
- after an entry, each member has the joint model itself. A skipped slice stays as it was;
- whatever an entry does not count of this peer's turn goes into its remainder.
"""

from __future__ import annotations

import math
import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import assert_never

import numpy
import torch
from torch import Tensor

from learner.aggregation.pieces import Vector
from learner.algorithms.joint import JointScaffoldRound, digest_of
from learner.errors import LearnerError
from learner.exchange.interface import NO_PAYLOAD, Answer, Completed, WeightedMessage
from learner.exchange.joint_model import JointModel
from learner.exchange.level_code import Decoded, LevelCode, Read
from learner.exchange.planned_messages import TRACKER_SHARE
from learner.exchange.sliced import joint_state, tracker_code
from learner.exchange.sliced.reducer import Reducer, weights_in
from learner.exchange.sliced.slice_code import (
    HELD,
    HIGH,
    LOW,
    Slice,
    SliceMessage,
    Slicing,
    Summary,
    map_messages,
)
from learner.exchange.sliced.tracker_code import Tracker
from learner.exchange.wire_format import split
from learner.job.fields import HAS_GRADIENT, LOG_NORM, Field
from learner.kernels.blocks import ZEROS, Block, Floats
from learner.kernels.loading import kernels
from learner.model.fragments import take_to_cpu
from learner.model.sent_values import BUFFERS
from learner.protocol.channel import Buffer, Received
from learner.protocol.rounds import Mix
from learner.protocol.slices import (
    EncodeSlices,
    EntryLayout,
    FoundHistory,
    GiveJointState,
    JointStateMoved,
    ReduceSlice,
    SliceCommand,
    SliceReduced,
    SlicesEncoded,
    TakeJointState,
)


@dataclass(frozen=True, slots=True)
class _Sent:
    """This peer's change as the reducers decode it."""

    changes: Decoded
    tracker: Tracker | None


@dataclass(slots=True)
class _Turn:
    """Steps that are in this peer's weights, and in no entry yet."""

    message: Vector
    bounds: Floats | None = None  # LOW, HIGH and HELD of each tensor, once they are computed
    sent: _Sent | None = None


class SlicedMember:
    """Carries out the commands of `learner.protocol.slices`. Its methods raise LearnerError."""

    def __init__(self, joint: JointModel) -> None:
        self._joint = joint
        self._round = joint.arithmetic
        self._slicing: Slicing | None = None
        self._reducer = Reducer()
        self._reduced: int | None = None  # the slice that this peer has reduced in this exchange
        self._turn: _Turn | None = None
        # While this peer's next change has what it has learnt apart from the others, as during a
        # network split: the bounds of the model that it had then.
        self.bounds_apart: Floats | None = None

    @cached_property
    def _levels(self) -> LevelCode:
        return LevelCode(self._round.blocks)

    @property
    def has_turn(self) -> bool:
        """Whether it has steps that are in no entry yet."""
        return self._turn is not None

    def on_turn(self, message: Vector | None) -> None:
        """Take the algorithm's message after a turn; None if that had no steps, or is undone."""
        self._turn = None if message is None else _Turn(message)

    def moved_to(self, joint: JointModel) -> SlicedMember:
        """Return a member with this one's turn, for the same model in other blocks."""
        member = SlicedMember(joint)
        member.on_turn(None if self._turn is None else self._turn.message)
        member.bounds_apart = self.bounds_apart
        return member

    def forget(self) -> None:
        """Drop all that belongs to a history."""
        self._reducer.forget()
        self.bounds_apart = None

    def shrink(self) -> None:
        """Take less memory until the next slice is reduced (`Reducer.shrink`)."""
        self._reducer.shrink()

    def answer(self, command: SliceCommand, payload: Received) -> Answer:
        """Return the reply to a command, and its payload."""
        began = time.perf_counter()
        joint = self._joint
        match command:
            case FoundHistory():
                self._found(payload)
                return JointStateMoved(joint.digest), NO_PAYLOAD
            case GiveJointState():
                return JointStateMoved(joint.digest), self._give_state(command)
            case TakeJointState():
                self._take_state(command, payload[0] if isinstance(payload, tuple) else payload)
                return JointStateMoved(joint.digest), NO_PAYLOAD
            case EncodeSlices():
                changes = self._encode(command)
                reply = SlicesEncoded(tuple(map(len, changes)), time.perf_counter() - began)
                return reply, memoryview(b"".join(changes))
            case ReduceSlice():
                rejected, unchanged, result = self._reduce(command, payload)
                seconds = time.perf_counter() - began
                return SliceReduced(rejected, seconds, unchanged), memoryview(result)
            case _:
                assert_never(command)

    def check_state(self, command: TakeJointState, payload: Received) -> None:
        """Raise LearnerError if `answer` would refuse this joint state."""
        data = payload[0] if isinstance(payload, tuple) else payload
        if len(data) or command.digest != self._joint.digest:
            joint_state.decode(data, weight_count=self._round.weight_count, digest=command.digest)

    def _found(self, payload: Received) -> None:
        """Begin a history, between a turn and its exchange. With an earlier model in `payload`,
        this peer's first change has all that it has trained since."""
        joint = self._joint
        parts = payload if isinstance(payload, tuple) else (payload,)
        count = self._round.weight_count
        state = joint_state.of_model(parts[0], weight_count=count) if parts else None
        if state is None or (digest := digest_of(state)) == joint.digest:
            joint.found()
            return
        joint.take_state(state, digest=digest)
        # That change is no single turn's, so the momentum must not repeat it.
        self.bounds_apart = self._bounds_of(self._round.own_weights())

    def _give_state(self, command: GiveJointState) -> memoryview:
        if not command.digest or command.digest != self._joint.digest:
            raise LearnerError("job", "this peer has another joint model by now")
        return joint_state.encode(
            self._round.shared,
            weight_count=self._round.weight_count,
            trailer=command.trailer,
            scratch=self._joint.scratch,
        )

    def _take_state(self, command: TakeJointState, data: Buffer) -> None:
        """Change to another history, between a turn and its exchange. `data` is empty if this peer
        has its joint state already."""
        turn = self._turn
        joint = self._joint
        if not len(data) and command.digest == joint.digest:
            joint.found()
            joint.drop_remainder()
        else:
            count = self._round.weight_count
            state = joint_state.decode(data, weight_count=count, digest=command.digest)
            joint.take_state(state, digest=command.digest)
        self._reducer.forget()
        if not command.keeps_turn:
            self.bounds_apart = None
        if turn is not None:
            self._turn = _Turn(turn.message) if command.keeps_turn else None
        if command.keeps_turn or not command.own_share:
            return
        weights = self._round.own_weights()
        start = self._joint.start
        remainder = self._joint.remainder()

        def keep_own_share(block: Block) -> None:
            remainder[block.part] = command.own_share * (weights(block) - start[block.part])

        self._round.blocks.map(keep_own_share)
        self.bounds_apart = self._bounds_of(weights)

    def _encode(self, command: EncodeSlices) -> list[bytes]:
        """Return this peer's change of each slice."""
        turn = self._turn
        assert turn is not None, "only a turn with steps has a change"
        fields = self._joint.fields
        weights = fields.weights_in(turn.message)
        bounds = turn.bounds = self._bounds_of(weights)
        reference = self._round.reference()
        remainder = self._joint.remainder()

        def change(block: Block) -> Floats:
            if bounds[HELD, block.tensor]:
                return ZEROS[: block.size]
            return kernels.change_of(weights(block), remainder[block.part], *reference.terms(block))

        exact = fields.exact_of(turn.message)
        bits = command.bits
        tracker = None
        summary = Summary(is_from_split=self.bounds_apart is not None)
        if isinstance(self._round, JointScaffoldRound):
            has_tracker = fields.exact_field(exact, HAS_GRADIENT).item()
            log_norm = fields.exact_field(exact, LOG_NORM).item()
            summary = Summary(has_tracker, log_norm, is_from_split=summary.is_from_split)
            if has_tracker and not command.is_last:
                tracker = tracker_code.compress(
                    self._round.tracker(),
                    self._round.last_tracker(),
                    TRACKER_SHARE * bits,
                    code=self._levels,
                )
                bits *= 1 - TRACKER_SHARE
        changes = self._levels.quantize(change, bits, weights=weights)
        turn.sent = _Sent(changes, tracker)

        sent_bounds = bounds.copy()
        if (apart := self.bounds_apart) is not None:
            sent_bounds[LOW] = numpy.minimum(bounds[LOW], apart[LOW])
            sent_bounds[HIGH] = numpy.maximum(bounds[HIGH], apart[HIGH])

        def write(slice: Slice) -> bytes:
            return slice.write(
                SliceMessage(
                    slice.cut(changes),
                    None if tracker is None else slice.cut_tracker(tracker),
                    sent_bounds[:, [block.tensor for block in slice.blocks]],
                    exact[slice.buffers],  # the buffers are the first of the exact values
                    summary,
                )
            )

        return map_messages(write, self._slicing_of(command.parts).slices)

    def _reduce(
        self, command: ReduceSlice, payload: Received
    ) -> tuple[tuple[int, ...], tuple[int, ...], bytes]:
        """Return the positions of the invalid changes and of the zero ones, and the result."""
        slice = self._slicing_of(command.parts).slices[command.number]
        changes = split(payload, command.sizes)
        messages = map_messages(Slice.read_change, [slice] * len(changes), changes)
        rejected = tuple(position for position, message in enumerate(messages) if message is None)
        unchanged = tuple(
            position
            for position, message in enumerate(messages)
            if message is not None and not any(message.changes.units)
        )
        weighted = zip(command.weights, messages, strict=True)
        valid = [(weight, message) for weight, message in weighted if message is not None]
        if not valid:
            return rejected, unchanged, b""
        total = sum(weight for weight, _ in valid)
        result = self._reducer.reduce(
            slice,
            [(weight / total, message) for weight, message in valid],
            self._round.reference(),
            bits=command.bits,
            present=total / (total + command.absent_weight),
        )
        self._reduced = command.number
        return rejected, unchanged, slice.write(result)

    def apply(self, command: Mix, layout: EntryLayout, payload: Received) -> Completed:
        """Apply an entry to the joint model, and make that this peer's model."""
        slicing = self._slicing_of(layout.parts)
        sizes = [reducer.size_bytes or 0 for reducer in command.others]
        payloads = split(payload, [*sizes, *layout.judged_sizes])
        results = {}
        rejected = []
        slices = [slicing.slices[number] for number in layout.slices]
        messages = map_messages(Slice.read_result, slices, payloads[: len(sizes)])
        for number, reducer, result in zip(layout.slices, command.others, messages, strict=False):
            if result is None:
                rejected.append(reducer.sender)
            else:
                results[number] = result
        judged = self._model_in(payloads[len(sizes) :], slicing)

        turn = self._turn
        if turn is not None and turn.bounds is None:
            turn.bounds = self._bounds_of(self._joint.fields.weights_in(turn.message))
        # After a restart, an entry may count a change of which this learner knows nothing.
        has_sent = turn is not None and turn.sent is not None
        counted = results.keys() & layout.counted if has_sent else set()
        mean = _EntryMean(self._joint, slicing, results, turn=turn, counted=counted)
        self._joint.take_in(mean, command.round, is_joint=True)

        if self._reduced not in results:
            self._reducer.forget()
        if counted:
            self.bounds_apart = None
        self._reduced = None
        self._turn = None
        return Completed(
            mean.distance,
            rejected=tuple(rejected),
            judged=None if judged is None else WeightedMessage(judged, layout.judged_share),
        )

    def _slicing_of(self, parts: Sequence[int]) -> Slicing:
        if self._slicing is None or self._slicing.parts != parts:
            self._slicing = Slicing(self._round, parts)
        return self._slicing

    def _bounds_of(self, weights: Read) -> Floats:
        """Return LOW, HIGH and HELD of each tensor, [3, tensors]."""
        blocks = self._round.blocks
        start = self._joint.start
        bounds = blocks.map(lambda block: kernels.bounds_of(weights(block), start[block.part]))
        low, _, is_held = blocks.by_tensor(numpy.minimum, bounds).T
        high = blocks.by_tensor(numpy.maximum, bounds)[:, HIGH]
        return numpy.array([low, high, is_held], numpy.float32)

    def _model_in(self, changes: Sequence[Buffer], slicing: Slicing) -> Tensor | None:
        """Return a partner's weights and buffers, from its change of each slice; None if these are
        missing or invalid."""
        if len(changes) != len(slicing.slices):
            return None
        decoded = map_messages(Slice.read_change, slicing.slices, changes)
        messages = [message for message in decoded if message is not None]
        if len(messages) < len(changes):
            return None
        reference = self._round.reference()
        model = numpy.empty(self._round.algorithm.fragments.values, numpy.float32)

        def decode(block: Block) -> None:
            number, own = slicing.place_of(block)
            start = reference.start[block.part]
            model[block.part] = weights_in(messages[number], own, reference.values(block), start)

        self._round.blocks.map(decode)
        for slice, message in zip(slicing.slices, messages, strict=True):
            model[self._round.weight_count + slice.buffers] = message.buffers
        return torch.from_numpy(model)


class _EntryMean:
    """The `JointMean` of an entry's valid `results`, by slice."""

    def __init__(
        self,
        joint: JointModel,
        slicing: Slicing,
        results: Mapping[int, SliceMessage],
        *,
        turn: _Turn | None,
        counted: Collection[int],
    ) -> None:
        self._round = joint.arithmetic
        self._reference = joint.arithmetic.reference()
        self._last_tracker = joint.arithmetic.last_tracker()
        self._remainder = joint.remainder()
        self._slicing = slicing
        self._results = results
        self._turn = turn
        self._counted = counted
        summaries = [result.summary for result in results.values()]
        self.is_new_model = any(summary.is_from_split for summary in summaries)
        self.tracker_count = max((summary.trackers for summary in summaries), default=0)

    @property
    def distance(self) -> float | None:
        """The consensus distance of the contributors' models; None for a single one."""
        spread = self._mean_of("spread")
        mean_square = self._mean_of("mean_square")
        return math.sqrt(spread / mean_square) if spread and mean_square else None

    def _mean_of(self, name: str) -> float:
        """Return the mean of a field of the summaries, over the parts that have a result."""
        numbers = [number for number in self._slicing.parts if number in self._results]
        values = [getattr(self._results[number].summary, name) for number in numbers]
        return math.fsum(values) / max(1, len(values))

    def exact(self, field: Field) -> Tensor:
        if field != BUFFERS:
            name = {HAS_GRADIENT: "has_tracker", LOG_NORM: "log_norm"}[field]
            return torch.tensor([[self._mean_of(name)]])
        algorithm = self._round.algorithm
        ranges = algorithm.exchanged_ranges[len(self._round.weight_ranges) :]
        buffers = take_to_cpu(algorithm.x, ranges)  # those of a skipped slice stay this peer's
        for number, result in self._results.items():
            buffers[0, self._slicing.slices[number].buffers] = torch.from_numpy(result.buffers)
        return buffers

    def tracker(self, block: Block) -> Floats:
        number, own = self._slicing.place_of(block)
        result = self._results.get(number)
        if result is None or result.tracker is None:
            return ZEROS[: block.size]
        return result.tracker.values(own, self._last_tracker(block))

    def own_tracker(self, block: Block) -> tuple[Floats, float] | None:
        number, _ = self._slicing.place_of(block)
        if number not in self._counted:
            return None
        assert self._turn is not None
        assert self._turn.sent is not None
        tracker = self._turn.sent.tracker
        if tracker is None:
            return None
        share = self._results[number].summary.has_tracker
        return tracker.values(block, self._last_tracker(block)), share

    def mix(self, block: Block, own: Floats) -> Floats:
        """Overwrite a block of this peer's weights `own` with the next joint ones."""
        number, own_block = self._slicing.place_of(block)
        result = self._results.get(number)
        start = self._reference.start[block.part]
        if result is None or result.bounds[HELD, own_block.index]:
            self._keep_remainder(block, own, start, is_counted=number in self._counted)
            own[:] = start
            return own
        reference = self._reference.values(block)
        self._keep_remainder(block, own, reference, is_counted=number in self._counted)
        own.fill(0)
        result.changes.add_to(own, own_block, 1.0, reference)
        low, high, _ = result.bounds[:, own_block.index].tolist()
        kernels.add_within(own, reference, low, high)
        return own

    def _keep_remainder(
        self, block: Block, weights: Floats, reference: Floats, *, is_counted: bool
    ) -> None:
        """Update a block: remainder += weights − reference − the change that was counted."""
        turn = self._turn
        if turn is None:
            return
        assert turn.bounds is not None
        remainder = self._remainder[block.part]
        if turn.bounds[HELD, block.tensor]:
            remainder.fill(0)
            return
        kernels.keep_change(weights, remainder, reference)
        if is_counted:
            assert turn.sent is not None
            turn.sent.changes.add_to(remainder, block, -1.0, reference)
