"""Moves the fragments of a streamed model between a script and its segments.

After each leg, one fragment leaves. Its result comes some steps later, and overwrites it. The
segment `model` always has the joint model, and the script's own weights differ from it.

Rules kept here:
- a weight that the script has set to zero while its fragment was in flight stays zero;
- a tensor that it has edited in flight keeps its values (`gossipd.script.model.flight_edits`);
- a buffer keeps what it has gathered in flight, as after any overlap;
- a leg works only on its fragment. So streaming costs a script no more than one exchange a turn;
- each weight comes down from a device once. In a script of one process, the next steps do not
  wait for it.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from gossipd.script.model.buckets import COPY_VALUES, Bucket, Downloads, batches, norms
from gossipd.script.model.flight_edits import Sample, edited_tensors, take_samples
from gossipd.script.model.pieces import Piece, Range, pieces_in
from gossipd.script.model.script_writes import ScriptWrites
from gossipd.script.model.shares import Shares
from gossipd.script.model.tensors import Ranges, Tensors, dimension, local_shard
from gossipd.script.processes.ranks import Ranks
from gossipd.script.subclasses import plain
from gossipd.script.transport.connection import Attachment
from gossipd.script.transport.requests import Leg
from gossipd.script.transport.segments import BYTES_PER_VALUE, FragmentAreas

if TYPE_CHECKING:
    from torch import Tensor


class Fragments:
    """The fragments of one attachment. All processes call these methods."""

    def __init__(
        self, tensors: Tensors, attachment: Attachment, ranks: Ranks, writes: ScriptWrites
    ) -> None:
        self._writes = writes
        self._tensors = tensors
        self._ranks = ranks
        self._trained = dimension(tensors.parameters)
        self._first_segments = attachment.segments  # the first process moves the buffers alone
        self.segments = attachment.common_segments or attachment.segments
        """None in a process that has no share of a fragment."""
        self.shares = Shares(ranks, is_memory_common=attachment.common_segments is not None)
        self.areas = None
        if self.segments is not None and self.segments.fragment is not None:
            self.areas = FragmentAreas.of(self.segments.fragment, trained=self._trained)
        self.has_moved = False
        """Whether any fragment has differed from the joint model when it left."""
        self._in_flight: Leg | None = None
        # For each piece in flight: where it was zero when it left; None for nowhere.
        self._sent_zeros: list[Tensor | None] = []
        self._sent_samples: list[Sample] = []

    def weights_beginning_in(self, part: Range) -> list[Tensor]:
        """Return the parameters whose first value is in a range."""
        pieces = pieces_in(self._tensors.current_parameters(), part)
        return [piece.weight for piece in pieces if not piece.part.start]

    def write(self, leg: Leg, downloads: Downloads, *, ends: bool, buffers: bool) -> None:
        """Write a leg's fragment, or leave that to the `downloads`. A script that `ends` also
        writes all of its weights, and with `buffers` these too."""
        sent = None if self._first_segments is None else self._first_segments.sent
        if ends:
            self._tensors.write(sent, buffers=buffers)
        elif leg.buffers[0] < leg.buffers[1]:
            self._tensors.write(sent, buffers=True, ranges=[leg.buffers])
        pieces = self._pieces(leg.weights)
        area = None if self.areas is None else self.areas.values
        downloads.start(self._outgoing(pieces, area), self._write_values)
        self._in_flight = leg
        self._sent_samples = self._samples(pieces, leg.weights)
        self._writes.on_sent(leg.weights, self._numbers_in(leg.weights))
        self._sent_zeros = [None] * len(pieces)
        for bucket, _, numbers, zeros in _zeros_in(pieces):
            for number, mask in zip(numbers, bucket.views(zeros), strict=True):
                self._sent_zeros[number] = mask

    def load(self, changed: Ranges, *, keeps_edits: bool) -> list[Range]:
        """Overwrite these ranges by the joint model's, and return those that have weights. A script
        that has missed entries gets several fragments at once."""
        segments = self._first_segments
        model = None if segments is None else segments.model
        leg = self._in_flight
        self._in_flight = None
        weights = []
        for start, stop in changed:
            if start < self._trained:
                weights.append((start, min(stop, self._trained)))
                is_result = leg is not None and leg.weights == weights[-1]
                self._load_weights(weights[-1], is_result=is_result, keeps_edits=keeps_edits)
            if stop <= max(start, self._trained):
                continue
            buffers = max(start, self._trained), stop
            if leg is not None and leg.buffers == buffers:
                sent = None if segments is None else segments.sent
                self._tensors.add(model, sent, buffers=True, ranges=[buffers])
            else:
                self._tensors.replace(model, buffers=True, ranges=[buffers])
        self._sent_zeros = []
        self.shares.wait_for_all()
        return weights

    def distance(self, part: Range) -> float:
        """Compute how far some weights are from the joint model."""
        pairs = self._outgoing(self._pieces(part), self._joint_from(part))
        return self.shares.norm(self._tensors.distance_of(pairs))

    def seem_finite(self, leg: Leg) -> bool:
        """Whether this process's share of a fragment has a finite norm."""
        tensors = [piece.values for piece in self._pieces(leg.weights)]
        if leg.buffers[0] < leg.buffers[1]:
            tensors += [buffer for buffer, _ in self._tensors.parts(None, True, [leg.buffers])]
        shards = [local_shard(tensor) for tensor in tensors if tensor.is_floating_point()]
        return math.isfinite(sum(norms(shards, 2)))

    def _pieces(self, part: Range) -> list[Piece]:
        return self.shares.pieces(self._tensors.current_parameters(), part)

    def _joint_from(self, part: Range) -> memoryview | None:
        return None if self.segments is None else self.segments.model[BYTES_PER_VALUE * part[0] :]

    def _outgoing(
        self, pieces: list[Piece], memory: memoryview | None
    ) -> Iterator[tuple[Tensor, Tensor]]:
        """Yield this process's share of each piece, with its place in `memory`, which begins with
        the range."""
        import torch

        flat = None if memory is None else torch.frombuffer(memory, dtype=torch.float32)
        for piece in pieces:
            values = piece.read(self._ranks.whole(piece.tensor))
            if (pair := self.shares.outgoing(piece, values, flat)) is not None:
                yield pair

    def _samples(self, pieces: list[Piece], part: Range) -> list[Sample]:
        weights = self._tensors.current_parameters()
        numbers = {id(weight): number for number, weight in enumerate(weights)}
        return take_samples(
            (numbers[id(piece.weight)], values, joint)
            for piece in pieces
            for values, joint in self._outgoing([piece], self._joint_from(part))
        )

    def _edited(self, pieces: list[Piece], part: Range) -> set[int]:
        """Return the ids of the weights that the script has edited in flight."""
        weights = self._tensors.current_parameters()
        numbers = edited_tensors(self._sent_samples, self._samples(pieces, part), self._ranks)
        numbers = numbers.union(*self._ranks.collected(self._writes.edited(self._numbers_in(part))))
        return {id(weights[number]) for number in numbers}

    def _numbers_in(self, part: Range) -> set[int]:
        """Return the numbers of the weights that have values in a range, in any process."""
        weights = self._tensors.current_parameters()
        ids = {id(piece.weight) for piece in pieces_in(weights, part)}
        return {number for number, weight in enumerate(weights) if id(weight) in ids}

    def _write_values(self, pairs: Iterable[tuple[Tensor, Tensor]]) -> None:
        self.has_moved |= self._tensors.write_all(pairs, is_loaded=True)

    def _load_weights(self, part: Range, *, is_result: bool, keeps_edits: bool) -> None:
        import torch

        pieces = self._pieces(part)
        pruned = []
        if is_result and len(pieces) == len(self._sent_zeros):
            for bucket, shards, numbers, zeros in _zeros_in(pieces):
                sent_zeros = [self._sent_zeros[number] for number in numbers]
                pruned.append((bucket, shards, zeros > bucket.gather(sent_zeros, torch.bool)))

        edited = self._edited(pieces, part) if is_result and keeps_edits else set()

        def results() -> Iterator[tuple[Tensor, Tensor]]:
            source = self._joint_from(part)
            for piece, values in self.shares.incoming(pieces, source, torch.float32):
                local = local_shard(piece.values)
                if id(piece.weight) not in edited:
                    yield local, piece.merged(local, values).float()

        self._tensors.load_shards(results())
        for bucket, shards, is_pruned in pruned:
            bucket.scatter(bucket.gather(shards, bucket.dtype).masked_fill_(is_pruned, 0.0), shards)


def _zeros_in(pieces: list[Piece]) -> Iterator[tuple[Bucket, list[Tensor], list[int], Tensor]]:
    """Yield batches of this process's pieces: their bucket, values and numbers, and the flat mask
    of their zeros. On the CPU, a piece without a zero is left out, which is quicker. On a device,
    finding that out would wait for all steps."""
    numbered = ((local_shard(piece.values), number) for number, piece in enumerate(pieces))
    for shards, numbers in batches(numbered, COPY_VALUES):
        if shards[0].is_cpu and plain(shards[0]).count_nonzero() == shards[0].numel():
            continue
        bucket = Bucket(shards)
        yield bucket, shards, numbers, bucket.gather(shards, bucket.dtype) == 0
