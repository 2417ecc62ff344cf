"""Averages the members' changes of one slice, and compresses that mean.

What this second compression leaves out is added to the next mean (DoubleSqueeze, Tang et al.,
2019). The tracker needs that too: where its mean is rounded to zero, the owners' corrections no
longer add up to zero, and that weight stops learning.

Rules kept here:
- a weight that is zero at every sender becomes exactly zero;
- a tensor that no sender has changed in this turn stays as it is;
- each tensor is clamped to the smallest and largest value that any sender has in it, so the bounds
  that scripts clamp to still hold.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import cast

import numpy

from learner.algorithms.joint import Reference
from learner.exchange.level_code import Decoded
from learner.exchange.planned_messages import TRACKER_SHARE, weighted_sum
from learner.exchange.sliced.slice_code import HELD, HIGH, Slice, SliceMessage, Summary
from learner.exchange.sliced.tracker_code import MAX_FACTOR, Tracker
from learner.kernels.blocks import ZEROS, Block, Floats, Halves
from learner.kernels.loading import kernels
from learner.kernels.threads import in_threads

SAMPLE_VALUES = 1 << 14  # the weights of a slice on which the consensus distance is measured

Terms = Sequence[tuple[float, SliceMessage]]  # each change with its share; these add up to 1
Remainders = Mapping[int, Floats | Halves]  # by the index of their block in the model


class Reducer:
    """Keeps the remainders of the blocks that this peer reduces."""

    def __init__(self) -> None:
        self._of_changes: Remainders = {}
        self._of_trackers: Remainders = {}

    def forget(self) -> None:
        """Drop the remainders, because the last result was not applied."""
        self._of_changes = {}
        self._of_trackers = {}

    def shrink(self) -> None:
        """Round the remainders to bfloat16, which halves their memory until the next `reduce`.

        That loses at most 1/256 of what the compression has left out.
        """
        self._of_changes = _as_halves(self._of_changes)
        self._of_trackers = _as_halves(self._of_trackers)

    def reduce(
        self, slice: Slice, terms: Terms, reference: Reference, *, bits: float, present: float
    ) -> SliceMessage:
        """Return the result. `present` is the senders' part of all members' weight."""
        all_bounds = numpy.array([message.bounds for _, message in terms])
        bounds = all_bounds.min(0)
        bounds[HIGH] = all_bounds[:, HIGH].max(0)
        tracker = self._mean_tracker(slice, terms, TRACKER_SHARE * bits)
        if tracker is not None:
            bits *= 1 - TRACKER_SHARE
        scaled = [(present * share, message) for share, message in terms]
        changes = self._mean_change(slice, scaled, reference, bounds, bits)
        buffers = [(share, message.buffers) for share, message in terms]
        return SliceMessage(
            changes,
            tracker,
            bounds,
            weighted_sum(buffers, len(slice.buffers)),
            _summary(slice, terms, reference),
        )

    def _mean_change(
        self, slice: Slice, terms: Terms, reference: Reference, bounds: Floats, bits: float
    ) -> Decoded:
        self._of_changes = kept = _kept(self._of_changes, slice)
        wanted = list(kept.values())
        with_zeros: dict[int, Floats] = {}  # the next weights of the blocks in which some are zero

        def add_mean(own: Block) -> None:
            if bounds[HELD, own.index]:
                wanted[own.index].fill(0)
                return
            block = slice.blocks[own.index]
            base = reference.values(block)
            weights = _mean_of_block(terms, own, base, reference.start[block.part])
            low, high, _ = bounds[:, own.index].tolist()
            kernels.add_within(weights, base, low, high)
            kernels.keep_change(weights, wanted[own.index], base)
            if not weights.all():
                with_zeros[own.index] = weights

        def keep_rest(own: Block) -> None:
            has_zeroed = changes.has_zeroed(own)
            base = reference.values(slice.blocks[own.index]) if has_zeroed else ZEROS
            changes.add_to(wanted[own.index], own, -1.0, base)

        slice.own_blocks.map(add_mean, vectors=len(terms))
        changes = slice.code.quantize(
            lambda own: wanted[own.index],
            bits,
            weights=lambda own: with_zeros.get(own.index, wanted[own.index]),
        )
        slice.own_blocks.map(keep_rest)
        return changes

    def _mean_tracker(self, slice: Slice, terms: Terms, bits: float) -> Tracker | None:
        """A sender without a tracker adds nothing. Return None if there is none."""
        trackers = [(share, message.tracker) for share, message in terms if message.tracker]
        if not trackers:
            self._of_trackers = {}
            return None
        self._of_trackers = kept = _kept(self._of_trackers, slice)
        wanted = list(kept.values())

        def add_mean(own: Block) -> None:
            for share, tracker in trackers:
                tracker.rest.add_to(wanted[own.index], own, share)

        slice.own_blocks.map(add_mean, vectors=len(trackers))
        mean = slice.code.quantize(lambda own: wanted[own.index], bits)
        slice.own_blocks.map(lambda own: mean.add_to(wanted[own.index], own, -1.0))
        factors = weighted_sum(
            ((share, tracker.factors) for share, tracker in trackers), len(slice.blocks)
        )
        return Tracker(factors.clip(-MAX_FACTOR, MAX_FACTOR), mean)


def _kept(remainders: Remainders, slice: Slice) -> dict[int, Floats]:
    """Return the remainders of a slice's blocks, in their order. Those of new blocks are zero."""

    def of_block(own: Block) -> tuple[int, Floats]:
        index = slice.blocks[own.index].index
        if (values := remainders.get(index)) is None:
            return index, numpy.zeros(own.size, numpy.float32)
        if values.dtype == numpy.float32:
            return index, cast("Floats", values)
        return index, kernels.widen(cast("Halves", values))

    return dict(slice.own_blocks.map(of_block))


def _as_halves(remainders: Remainders) -> Remainders:
    def of_block(values: Floats | Halves) -> Halves:
        if values.dtype == numpy.uint16:
            return cast("Halves", values)
        halves = numpy.empty(len(values), numpy.uint16)
        kernels.store(cast("Floats", values), halves)
        return halves

    return dict(zip(remainders, in_threads(of_block, list(remainders.values())), strict=True))


def _mean_of_block(terms: Terms, own: Block, reference: Floats, start: Floats) -> Floats:
    """Return the mean change. It is minus the reference where all senders' weights are zero."""
    mean = numpy.zeros(own.size, numpy.float32)
    for share, message in terms:
        # A held tensor has no sent changes. It equals the joint weights `start`, which differ from
        # the reference by `scaffold`'s lookahead.
        if message.bounds[HELD, own.index]:
            kernels.add_scaled(mean, start - reference, share)
        else:
            message.changes.add_to(mean, own, share, reference)
    if any(message.changes.has_zeroed(own) for _, message in terms):
        is_zero = numpy.ones(own.size, bool)
        for _, message in terms:
            is_zero &= weights_in(message, own, reference, start) == 0
        numpy.copyto(mean, -reference, where=is_zero)
    return mean


def weights_in(message: SliceMessage, own: Block, reference: Floats, start: Floats) -> Floats:
    """Return a block of the sender's weights, as far as its change shows them."""
    if message.bounds[HELD, own.index]:
        return start
    return reference + message.changes.values(own, reference)


def _summary(slice: Slice, terms: Terms, reference: Reference) -> Summary:
    sample = []
    for own in slice.own_blocks.sample(16, SAMPLE_VALUES // 16):
        block = slice.blocks[own.index]
        block = replace(block, part=numpy.s_[block.part.start : block.part.start + own.size])
        base = reference.values(block)
        start = reference.start[block.part]
        sample.append([weights_in(message, own, base, start) for _, message in terms])
    models = numpy.concatenate(sample, axis=1, dtype=numpy.float64)
    summaries = [(share, message.summary) for share, message in terms]
    return Summary(
        has_tracker=min(1.0, sum(share * summary.has_tracker for share, summary in summaries)),
        log_norm=sum(share * summary.log_norm for share, summary in summaries),
        trackers=sum(message.tracker is not None for _, message in terms),
        is_from_split=any(summary.is_from_split for _, summary in summaries),
        spread=float(models.var(0).mean()),
        mean_square=float(numpy.square(models.mean(0)).mean()),
    )
