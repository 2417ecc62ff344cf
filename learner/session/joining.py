"""Copies models between peers outside a round, so that a new peer can join a run.

Each donor takes a snapshot of its model, and the joining peer starts from their average. A large
model is copied in fragments, which are numbered from 1; fragment 0 means the whole model.
"""

from __future__ import annotations

import logging
import math
from pathlib import Path

import torch
from torch import Tensor

from gossipd.system.scratch import Scratch
from learner.aggregation.mean import finite_rows
from learner.aggregation.rules import average_of
from learner.errors import LearnerError
from learner.exchange.copies.top_k_copies import TopKCopies
from learner.exchange.wire_format import inbox_view, split
from learner.job.settings import Robust
from learner.model import fragments
from learner.model.disk_copy import DiskCopy
from learner.model.passing_copies import empty_row
from learner.protocol import messages
from learner.protocol.channel import Received
from learner.protocol.shared_memory import allocate_to_give
from learner.session.local_model import LocalModel, accuracy_and_loss

logger = logging.getLogger("learner")


class Joining:
    """Answers the daemon's commands Snapshot, at a donor, and Bootstrap, at a joining peer."""

    def __init__(self, model: LocalModel, copies: TopKCopies | None, folder: Path) -> None:
        """`copies` has the public copy, if the job keeps one. `folder` is for the disk copy."""
        self._model = model
        self._copies = copies
        self._folder = folder
        # A model in fragments is fetched while training goes on. So the fragments come from a
        # temporary *disk copy* of the model, and all are of the same round.
        self._copy: DiskCopy | None = None

    def bootstrap(self, command: messages.Bootstrap, payload: Received) -> messages.Bootstrapped:
        """Replace the model, or one fragment, by the average of the donors' in `payload`."""
        model = self._model
        count = len(command.weights)
        ranges = model.ranges(command.fragment)
        values = sum(part.stop - part.start for part in ranges)
        rows = [inbox_view(part, 1, values) for part in split(payload, [4 * values] * count)]
        weighted = zip(_normalised(command.weights), rows, strict=True)
        finite_donors = [(weight, row[0]) for weight, row in weighted if all(finite_rows(row))]
        if not finite_donors:
            raise LearnerError("layout", f"all {count} models hold NaN or infinity")
        if rejected := count - len(finite_donors):
            logger.warning("%d of %d models hold NaN or infinity", rejected, count)
        average = _average(finite_donors, model.job.robust, model.scratch, caught=rejected)
        evaluation = model.replace(average, ranges, is_complete=command.is_last)
        if command.is_last:  # the last fragment, or the whole model
            model.round = command.round
            model.earlier_rounds = command.earlier
        return messages.Bootstrapped(command.round, *accuracy_and_loss(evaluation))

    def snapshot(
        self, command: messages.Snapshot, weights: Tensor | None = None
    ) -> tuple[messages.SnapshotTaken, memoryview]:
        """Return the model, one fragment of it, or with `command.sent` its public copy.

        `weights` has the exchanged parameters as they were before this turn, without buffers. They
        are sent in place of the current ones, whose last steps are not mixed yet.
        """
        model = self._model
        if command.sent:
            if self._copies is None:
                raise LearnerError("job", "neighbours hold no copies in this job")
            round, copy = self._copies.own()
            return messages.SnapshotTaken(round), _bytes(copy)
        if not command.fragment:
            return messages.SnapshotTaken(model.round), self._whole_copy(weights)
        if model.algorithm.fragments.count == 1:  # the whole model without the personal layers
            whole = torch.frombuffer(self._whole_copy(weights), dtype=torch.float32)
            shared = fragments.take(whole[None], model.ranges(1))
            return messages.SnapshotTaken(model.round), _bytes(shared[0])
        # A request for fragment 1 begins a new download. It gets a fresh disk copy, unless another
        # peer is still fetching the old one.
        if self._copy is None or (command.fragment == 1 and not self._copy.is_used):
            self.drop_copy()
            self._copy = DiskCopy(self._folder, model.trainer.x, model.round)
        part = self._copy.take(model.ranges(command.fragment))
        return messages.SnapshotTaken(self._copy.round), _bytes(part)

    def _whole_copy(self, weights: Tensor | None) -> memoryview:
        """Copy the model for the daemon, which keeps these bytes while the model changes."""
        model = self._model
        x = model.trainer.x
        data = allocate_to_give(x.nbytes, model.scratch)
        copy = torch.frombuffer(data, dtype=torch.float32)[None].copy_(x)
        if weights is not None:
            ranges = model.algorithm.exchanged_ranges
            trained = tuple(part for part in ranges if part.start < model.layout.trained)
            fragments.put(copy, trained, weights)
        return data

    def drop_unused_copy(self) -> None:
        """Delete the disk copy unless a peer is still fetching it."""
        if self._copy is not None and not self._copy.is_used:
            self.drop_copy()

    def drop_copy(self) -> None:
        """Delete the disk copy, even if a peer is still fetching it."""
        if self._copy is not None:
            self._copy.close()
        self._copy = None


def _average(
    donors: list[tuple[float, Tensor]], robust: Robust, scratch: Scratch, *, caught: int
) -> Tensor:
    """Average the donors' models, which are given as (weight, model [d]).

    `caught` models were already rejected as not finite, so a robust rule expects that many fewer
    Byzantine donors.
    """
    weights = [weight for weight, _ in donors]
    first, *others = models = [model for _, model in donors]
    are_equal = all(map(first.equal, others))  # if so, avoid the rounding of a mean
    if robust.active:  # also for equal models, because the rule raises if there are too few donors
        average = average_of(torch.stack(models), weights, robust, caught=caught)
        return first if are_equal else average
    if are_equal:
        return first
    total = math.fsum(weights)
    # Add them one by one, because stacking would copy all models.
    average = torch.mul(first, weights[0] / total, out=empty_row(scratch, len(first))[0])
    for weight, model in donors[1:]:
        average.add_(model, alpha=weight / total)
    return average


def _normalised(weights: tuple[float, ...]) -> list[float]:
    total = math.fsum(weights)
    if not weights or not math.isfinite(total) or min(weights) <= 0:
        raise LearnerError("job", f"bootstrap weights must be positive numbers, not {weights}")
    return [weight / total for weight in weights]


def _bytes(vectors: Tensor) -> memoryview:
    """The tensor's own memory, without copying it if it is on the CPU."""
    return vectors.cpu().contiguous().numpy().data.cast("B")
