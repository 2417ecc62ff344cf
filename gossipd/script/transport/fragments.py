"""Moves the fragments of a streamed model between a script and its segments.

After each leg, one fragment leaves. Its result comes some steps later, and overwrites it. The
segment `model` always has the joint model, and the script's own weights differ from it.

Rules kept here:
- a weight that the script has set to zero while its fragment was in flight stays zero;
- a buffer keeps what it has gathered in flight, as after any overlap;
- a leg works only on its fragment. So streaming costs a script no more than one exchange a turn.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from gossipd.script.model.buckets import norms
from gossipd.script.model.pieces import Piece, Range, own_values, pieces_in
from gossipd.script.model.tensors import Ranges, Tensors, dimension, distance, local_shard
from gossipd.script.processes.ranks import Ranks
from gossipd.script.subclasses import assign, plain
from gossipd.script.transport.requests import Leg
from gossipd.script.transport.segments import BYTES_PER_VALUE, FragmentAreas, Segments

if TYPE_CHECKING:
    from collections.abc import Iterator

    from torch import Tensor


class Fragments:
    """The fragments of one attachment. All processes call these methods, and only the first has
    the `segments`."""

    def __init__(self, tensors: Tensors, segments: Segments | None, ranks: Ranks) -> None:
        self._tensors = tensors
        self._segments = segments
        self._ranks = ranks
        self._trained = dimension(tensors.parameters)
        self.areas = None
        if segments is not None and segments.fragment is not None:
            self.areas = FragmentAreas.of(segments.fragment, trained=self._trained)
        self._in_flight: Leg | None = None
        # For each piece in flight: where it was zero when it left; None for nowhere.
        self._sent_zeros: list[Tensor | None] = []

    def pieces(self, part: Range) -> list[Piece]:
        """Return the parameters' pieces in a range."""
        return pieces_in(self._tensors.current_parameters(), part)

    def write(self, leg: Leg, *, ends: bool, buffers: bool) -> bool:
        """Write a leg's fragment, and return whether it differs from the joint model. A script that
        `ends` also writes all of its weights, and with `buffers` these too."""
        segments = self._segments
        sent = None if segments is None else segments.sent
        pieces = self.pieces(leg.weights)
        places = self._on_host(pieces, None if self.areas is None else self.areas.values)
        has_moved = self._tensors.write_all(places, is_loaded=True)
        if ends:
            self._tensors.write(sent, buffers=buffers)
        elif leg.buffers[0] < leg.buffers[1]:
            self._tensors.write(sent, buffers=True, ranges=[leg.buffers])
        self._in_flight = leg
        self._sent_zeros = [_zeros_in(piece) for piece in pieces]
        return has_moved

    def load(self, changed: Ranges) -> list[Range]:
        """Overwrite these ranges by the joint model's, and return those that have weights. A script
        that has missed entries gets several fragments at once."""
        segments = self._segments
        model = None if segments is None else segments.model
        leg = self._in_flight
        self._in_flight = None
        weights = []
        for start, stop in changed:
            if start < self._trained:
                weights.append((start, min(stop, self._trained)))
                is_result = leg is not None and leg.weights == weights[-1]
                self._load_weights(weights[-1], self._sent_zeros if is_result else None)
            if stop <= max(start, self._trained):
                continue
            buffers = max(start, self._trained), stop
            if leg is not None and leg.buffers == buffers:
                sent = None if segments is None else segments.sent
                self._tensors.add(model, sent, buffers=True, ranges=[buffers])
            else:
                self._tensors.replace(model, buffers=True, ranges=[buffers])
        self._sent_zeros = []
        return weights

    def distance(self, part: Range) -> float:
        """Compute how far some weights are from the joint model; 0 in all but the first process."""
        pairs = self._on_host(self.pieces(part), self._joint_from(part))
        return math.hypot(*(distance(values, place) for values, place in pairs))

    def seem_finite(self, leg: Leg) -> bool:
        """Whether this process's share of a fragment has a finite norm."""
        tensors = [piece.values for piece in self.pieces(leg.weights)]
        if leg.buffers[0] < leg.buffers[1]:
            tensors += [buffer for buffer, _ in self._tensors.parts(None, True, [leg.buffers])]
        shards = [local_shard(tensor) for tensor in tensors if tensor.is_floating_point()]
        return math.isfinite(sum(norms(shards, 2)))

    def _joint_from(self, part: Range) -> memoryview | None:
        segments = self._segments
        return None if segments is None else segments.model[BYTES_PER_VALUE * part[0] :]

    def _on_host(
        self, pieces: list[Piece], memory: memoryview | None
    ) -> Iterator[tuple[Tensor, Tensor]]:
        """Yield each piece on the CPU, with its place in `memory`, which begins with the range."""
        import torch

        flat = None if memory is None else torch.frombuffer(memory, dtype=torch.float32)
        return self._tensors.on_host(
            (
                piece.read(self._ranks.whole(piece.tensor)),
                None if flat is None else piece.place_in(flat),
            )
            for piece in pieces
        )

    def _load_weights(self, part: Range, sent_zeros: list[Tensor | None] | None) -> None:
        import torch

        pieces = self.pieces(part)
        pruned = []
        for piece, were_zero in zip(pieces, sent_zeros or (), strict=False):
            if (are_zero := _zeros_in(piece)) is not None:
                pruned.append((piece, are_zero if were_zero is None else are_zero > were_zero))

        def results() -> Iterator[tuple[Tensor, Tensor]]:
            source = self._joint_from(part)
            for piece, values in own_values(pieces, source, torch.float32, self._ranks):
                local = local_shard(piece.values)
                yield local, piece.merged(local, values).float()

        self._tensors.load_shards(results())
        for piece, is_pruned in pruned:
            local = local_shard(piece.values)
            assign(local, plain(local).masked_fill(is_pruned.to(local.device), 0.0))


def _zeros_in(piece: Piece) -> Tensor | None:
    """Return the mask of a piece's zeros. On the CPU, it is quicker to find out that there is none.
    On a device, that would wait for all steps."""
    values = plain(local_shard(piece.values))
    if values.is_cpu and values.count_nonzero() == values.numel():
        return None
    return values == 0
