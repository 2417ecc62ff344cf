"""Syncs one view of the model in a sliced exchange (`learner.slices`): a fragment, or all of it.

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
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Generic, TypeVar

import numpy
import torch
from msgspec.structs import replace as replace_fields
from torch import Tensor

from learner.algorithms.joint import JointRound, JointScaffoldRound, joint_round_of
from learner.algorithms.views import ModelView
from learner.exchange.interface import Completed, WeightedMessage
from learner.exchange.level_code import Decoded, Read
from learner.exchange.planned_messages import TRACKER_SHARE
from learner.exchange.sliced import tracker_code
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
from learner.job.streaming import WHOLE, Fragment
from learner.kernels.blocks import ZEROS, Block, Floats
from learner.kernels.loading import kernels
from learner.model.sent_values import BUFFERS
from learner.protocol.channel import Buffer, Received
from learner.protocol.rounds import Mix
from learner.protocol.slices import (
    EncodeSlices,
    EntryLayout,
    ReduceSlice,
)

View = TypeVar("View", bound=ModelView)


@dataclass(frozen=True, slots=True)
class _Sent:
    """This peer's change as the reducers decode it."""

    changes: Decoded
    tracker: Tracker | None


@dataclass(slots=True)
class _Turn:
    """Steps that are in the view's values, and in no entry yet."""

    summary: Summary
    bounds: Floats | None = None  # LOW, HIGH and HELD of each tensor, once they are computed
    sent: _Sent | None = None


class Sync(Generic[View]):
    """After `on_turn`, `encode` makes the changes, a reducer calls `reduce`, and `apply` takes in
    the entry. The methods raise LearnerError."""

    def __init__(self, view: View, fragment: Fragment) -> None:
        self.view = view
        self.round = joint_round_of(view)
        self.reducer = Reducer()
        # While this peer's next change has what it has learnt apart from the others, as during a
        # network split: the bounds of the model that it had then.
        self.bounds_apart: Floats | None = None
        self._fragment = fragment
        self._slicing: Slicing | None = None
        self._reduced: int | None = None  # the slice that this peer has reduced in this exchange
        self._turn: _Turn | None = None

    @property
    def summary(self) -> Summary | None:
        """That of the steps that are in no entry yet; None without such steps."""
        return None if self._turn is None else self._turn.summary

    def on_turn(self, summary: Summary | None) -> None:
        """Note that the view has a turn's steps; with None, that it has none."""
        self._turn = None if summary is None else _Turn(summary)

    def forget(self) -> None:
        """Drop all that belongs to a history."""
        self.reducer.forget()
        self.bounds_apart = None

    def keep_own_share(self, share: float) -> None:
        """Let the next change have a share of the way from the joint weights to this peer's."""
        weights = self.round.own_weights()
        start = self.round.reference().start
        remainder = self.round.remainder()

        def keep(block: Block) -> None:
            remainder[block.part] = share * (weights(block) - start[block.part])

        self.round.blocks.map(keep)
        self.mark_apart()

    def mark_apart(self) -> None:
        """Note that the next change is no single turn's, so that no momentum repeats it."""
        self.bounds_apart = self._bounds_of(self.round.own_weights())

    def encode(self, command: EncodeSlices) -> list[bytes]:
        """Return this peer's change of each slice."""
        slicing = self._slicing_of(command.parts)
        turn = self._turn
        assert turn is not None, "only a turn with steps has a change"
        weights = self.round.own_weights()
        bounds = turn.bounds = self._bounds_of(weights)
        reference = self.round.reference()
        remainder = self.round.remainder()

        def change(block: Block) -> Floats:
            if bounds[HELD, block.tensor]:
                return ZEROS[: block.size]
            return kernels.change_of(weights(block), remainder[block.part], *reference.terms(block))

        bits = command.bits
        tracker = None
        summary = replace_fields(turn.summary, is_from_split=self.bounds_apart is not None)
        if summary.has_tracker and not command.is_last:
            assert isinstance(self.round, JointScaffoldRound)
            tracker = tracker_code.compress(
                self.round.tracker(),
                self.round.last_tracker(),
                TRACKER_SHARE * bits,
                code=slicing.code,
            )
            bits *= 1 - TRACKER_SHARE
        changes = slicing.code.quantize(change, bits, weights=weights)
        turn.sent = _Sent(changes, tracker)

        sent_bounds = bounds.copy()
        if (apart := self.bounds_apart) is not None:
            sent_bounds[LOW] = numpy.minimum(bounds[LOW], apart[LOW])
            sent_bounds[HIGH] = numpy.maximum(bounds[HIGH], apart[HIGH])

        buffers = self.view.read_buffers()[0].numpy()

        def write(slice: Slice) -> bytes:
            return slice.write(
                SliceMessage(
                    slice.cut(changes),
                    None if tracker is None else slice.cut_tracker(tracker),
                    sent_bounds[:, [block.tensor for block in slice.blocks]],
                    buffers[slice.buffers],
                    summary,
                )
            )

        return map_messages(write, slicing.slices)

    def reduce(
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
        result = self.reducer.reduce(
            slice,
            [(weight / total, message) for weight, message in valid],
            self.round.reference(),
            bits=command.bits,
            present=total / (total + command.absent_weight),
        )
        self._reduced = command.number
        if self._fragment != WHOLE:  # the other fragments come first
            self.reducer.shrink()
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
            turn.bounds = self._bounds_of(self.round.own_weights())
        # After a restart, an entry may count a change of which this learner knows nothing.
        has_sent = turn is not None and turn.sent is not None
        counted = results.keys() & layout.counted if has_sent else set()
        mean = _EntryMean(self.round, slicing, results, turn=turn, counted=counted)
        self.view.own = replace(self.view.own, agreed_damping=torch.tensor([[command.damping]]))
        is_incomplete = self.round.apply_entry(mean, command.round)

        if self._reduced not in results:
            self.reducer.forget()
        if counted:
            self.bounds_apart = None
        self._reduced = None
        self._turn = None
        return Completed(
            mean.distance,
            rejected=tuple(rejected),
            judged=None if judged is None else WeightedMessage(judged, layout.judged_share),
            is_incomplete=is_incomplete,
        )

    def _slicing_of(self, parts: Sequence[int]) -> Slicing:
        """A fragment's parts are sorted, so that a slice has few long blocks. Otherwise the work
        and the headers for each block would grow with the number of fragments."""
        if self._fragment != WHOLE:
            parts = tuple(sorted(parts))
            if parts != self.round.parts:
                self.round = joint_round_of(self.view, parts)
                self.reducer.forget()  # its remainders are of other blocks
        if self._slicing is None or self._slicing.parts != parts:
            self._slicing = Slicing(self.round, parts)
        return self._slicing

    def _bounds_of(self, weights: Read) -> Floats:
        """Return LOW, HIGH and HELD of each tensor, [3, tensors]."""
        blocks = self.round.blocks
        start = self.round.reference().start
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
        reference = self.round.reference()
        model = numpy.empty(self.view.weight_count + self.view.buffer_count, numpy.float32)

        def decode(block: Block) -> None:
            number, own = slicing.place_of(block)
            start = reference.start[block.part]
            model[block.part] = weights_in(messages[number], own, reference.values(block), start)

        self.round.blocks.map(decode)
        for slice, message in zip(slicing.slices, messages, strict=True):
            model[self.view.weight_count + slice.buffers] = message.buffers
        return torch.from_numpy(model)


class _EntryMean:
    """The `JointMean` of an entry's valid `results`, by slice."""

    def __init__(
        self,
        round: JointRound,
        slicing: Slicing,
        results: Mapping[int, SliceMessage],
        *,
        turn: _Turn | None,
        counted: Collection[int],
    ) -> None:
        self._view = round.view
        self._reference = round.reference()
        self._last_tracker = round.last_tracker()
        self._remainder = round.remainder()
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
        buffers = self._view.read_buffers()  # those of a skipped slice stay this peer's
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
