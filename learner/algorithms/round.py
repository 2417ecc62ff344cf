"""Runs one round of an algorithm, for a peer in the network and for the laboratory.

A round has two calls. `snapshot` takes the local steps and returns the message. `apply` updates the
model with the result of the exchange. With `training.delay`, the first steps of the next round come
between the two, and their change is added to the mixed model.

`Round` uses the methods of `Algorithm`, which users may have overridden and which need whole
tensors. `learner.algorithms.scaffold.ScaffoldRound` works piece by piece instead.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import accumulate, chain
from typing import Protocol, TypeVar, runtime_checkable

from torch import Tensor

from learner.aggregation.pieces import Vector, dense, map_pieces, shifted, write
from learner.algorithms.base import ANY_ROUND, Algorithm, is_built_in
from learner.job.sizes import weighs_records
from learner.model.fragments import Ranges
from learner.training.local_training import RunsAhead

T = TypeVar("T")


@runtime_checkable
class OwnStepsAhead(Protocol):
    """An algorithm that takes the steps of `training.delay` itself, without the job's optimizer."""

    def steps_ahead(self, steps: int) -> None:
        """Take the first `steps` steps of the next round. `mix` has not been called yet."""


class Round:
    """The rounds of an algorithm's n peers. All state is in the algorithm and its trainer. The
    methods raise LearnerError."""

    def __init__(self, algorithm: Algorithm) -> None:
        self.algorithm = algorithm

    def snapshot(self, round: int, *, copy: bool = True, span: int = 1) -> Vector:
        """Take the local steps of a round, and return the messages [n, m]. They are valid until
        `apply`.

        If `copy` is false, the messages may be the models themselves. `span` is the number of
        rounds in the turn, of which `round` is the last; only `ScaffoldRound` needs it.
        """
        if copy or not is_built_in(self.algorithm):  # a user's class may not know `copy`
            return self.algorithm.message(round)
        return self.algorithm.message(round, copy=False)

    def overlap(self) -> None:
        """Let the built-in trainer take the steps of `training.delay`; a script does that by
        itself. Until the next round begins, the trainer keeps their change beside the models."""
        trainer = self.algorithm.trainer
        assert isinstance(trainer, RunsAhead)
        with trainer.ahead() as steps:
            self._take_steps_ahead(steps)

    def apply(self, mixed: Vector) -> None:
        """Update the models from W @ messages."""
        algorithm = self.algorithm
        # Compute a vector's pieces straight into the model, which saves a copy of it.
        if self._writes_over_model and not isinstance(mixed, Tensor):
            mixed = write(mixed, algorithm.x[0])
        algorithm.receive(self._whole(mixed))

    def apply_late(self, share: float | Tensor, sent: Vector, received: Vector) -> None:
        """Apply an exchange with one neighbour that took several rounds (`Algorithm.meet_by`).

        The two peers have swapped the messages `sent` and `received`. `share` is the weight of the
        neighbour's message.
        """
        # Copy the messages, because a user's class may keep them.
        pair = self._whole(sent).clone(), self._whole(received).clone()
        if weighs_records(self.algorithm.settings) or is_built_in(self.algorithm):
            self.algorithm.meet_by(share, *pair)
        else:  # the share is 1/2, and a user's class may have overridden `meet`
            self.algorithm.meet(*pair)

    def savepoint(self, sent: Vector) -> Callable[[], None]:
        """Return a function that undoes `apply` for a single peer. `sent` is the peer's message. If
        that has exactly the model's values, the undo needs no other copy of the model.
        """
        algorithm = self.algorithm
        if not self._writes_over_model:
            return algorithm.savepoint(mixes=True)
        memory = dict(algorithm.memory)

        def undo() -> None:
            algorithm.memory = memory
            algorithm.trainer.put(self._whole(sent))

        return undo

    def _take_steps_ahead(self, steps: int) -> None:
        if isinstance(self.algorithm, OwnStepsAhead):
            self.algorithm.steps_ahead(steps)
        else:
            self.algorithm.trainer.run(steps)

    def _whole(self, messages: Vector) -> Tensor:
        """Return a tensor [n, m], also for one peer's vector."""
        values = dense(messages, self.algorithm.message_values)
        return values if values.dim() == 2 else values[None]

    @property
    def _writes_over_model(self) -> bool:
        """Whether the average can be written directly into the model's memory."""
        algorithm = self.algorithm
        message_is_model = (
            algorithm.only_averages and not algorithm.scalars and algorithm.part(ANY_ROUND).is_whole
        )
        return message_is_model and is_built_in(algorithm) and algorithm.x.device.type == "cpu"


class Model(Protocol):
    """A trainer, or a `ModelView`."""

    @property
    def x(self) -> Tensor: ...

    def put(self, x: Tensor, ranges: Ranges) -> None: ...


@dataclass(frozen=True, slots=True)
class Place:
    """Where a piece of the exchanged values is in a model, and where in a message."""

    in_model: slice
    in_message: slice


def map_places(work: Callable[[Place], T], ranges: Ranges, *, peers: int) -> list[T]:
    """Like `map_pieces`, for ranges of a model. In a message they follow each other."""
    results = []
    start = 0
    for part in ranges:
        results += _map_range(work, part, start, peers)
        start += part.stop - part.start
    return results


def _map_range(work: Callable[[Place], T], part: slice, start: int, peers: int) -> list[T]:
    def work_on(piece: slice) -> T:
        return work(Place(in_model=shifted(piece, part.start), in_message=shifted(piece, start)))

    return map_pieces(work_on, part.stop - part.start, peers=peers)


def edit_pieces(edit: Callable[[Place, Tensor], T], model: Model, ranges: Ranges) -> list[T]:
    """Like `map_places`. `edit` also gets that piece of the models, [n, k] on the CPU, to change in
    place. `model` gets each range when its last piece is done."""

    def edit_range(part: slice, start: int) -> list[T]:
        values = model.x[:, part].cpu()

        def edit_piece(place: Place) -> T:
            return edit(place, values[:, shifted(place.in_model, -part.start)])

        results = _map_range(edit_piece, part, start, len(values))
        model.put(values, (part,))
        return results

    starts = accumulate((part.stop - part.start for part in ranges), initial=0)
    return list(chain.from_iterable(map(edit_range, ranges, starts)))
