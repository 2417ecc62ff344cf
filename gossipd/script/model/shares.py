"""Divides the copying of a range of the vector among a script's processes.

If all processes have mapped the segments, the memory is *common*, and each moves only its share:
- of a tensor that FSDP2 has sharded by rows, its own rows, without any collective operation;
- of any other tensor, an equal part. The devices then exchange the parts that they have loaded.
Otherwise the first process moves all values, and the others pass None for the memory.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from gossipd.script.model.buckets import COPY_VALUES, batches
from gossipd.script.model.pieces import Piece, Range, pieces_in
from gossipd.script.model.tensors import is_distributed, local_shard
from gossipd.script.model.transfers import host_memory, upload
from gossipd.script.processes.ranks import Ranks, sharded_like

if TYPE_CHECKING:
    import torch
    from torch import Tensor


class Shares:
    """All processes call these methods."""

    def __init__(self, ranks: Ranks, *, is_memory_common: bool = False) -> None:
        self._ranks = ranks
        self._is_memory_common = is_memory_common

    def pieces(self, weights: Sequence[Tensor], part: Range) -> list[Piece]:
        """Return this process's pieces of a range. Those without `is_own` are equal in all."""
        pieces = []
        for piece in pieces_in(weights, part):
            first_value = self._first_own_value(piece.weight)
            own = piece if first_value is None else piece.of_shard(first_value)
            pieces += own.divided(COPY_VALUES)
        return pieces

    def outgoing(
        self, piece: Piece, values: Tensor, flat: Tensor | None
    ) -> tuple[Tensor, Tensor] | None:
        """Return which of a piece's `values` this process moves, and their place in the range's
        `flat` values; None if it moves none. `values` is from `Piece.read`."""
        if flat is None:
            return None
        place = piece.place_in(flat)
        if piece.is_own or not self._is_memory_common:
            return values, place
        own = slice(*self._equal_part(piece.size))
        return values.reshape(-1)[own], place.view(-1)[own]

    def incoming(
        self, pieces: Sequence[Piece], source: memoryview | None, dtype: Any
    ) -> Iterator[tuple[Piece, Tensor]]:
        """Yield each piece with what this process holds of its values in `source`, which begins
        with the range. They may be a view of `source`, or on the piece's device."""
        import torch

        flat = None if source is None else torch.frombuffer(source, dtype=dtype)
        collective = []
        for piece in pieces:
            if is_distributed(piece.tensor, self._ranks) and not piece.is_own:
                collective.append((piece.values, piece))
            else:
                assert flat is not None
                yield piece, piece.padded(piece.place_in(flat))
        for targets, batch in batches(collective, COPY_VALUES, max_on_host=COPY_VALUES):
            assembled = self._assembled(batch, flat, dtype, targets[0].device)
            places = assembled.split_with_sizes([piece.size for piece in batch])
            for piece, place in zip(batch, places, strict=True):
                whole = piece.padded(piece.shaped(place))
                yield piece, local_shard(sharded_like(piece.tensor, whole))

    def norm(self, own_norm: float) -> float:
        """Return the Euclidean norm of all shares, from that of this process's."""
        return math.hypot(*self._ranks.collected(own_norm))

    def wait_for_all(self) -> None:
        """Return when all processes are done with the memory, so that the learner may have it."""
        if self._is_memory_common:
            self._ranks.collected(None)

    def _assembled(
        self, pieces: Sequence[Piece], flat: Tensor | None, dtype: Any, device: torch.device
    ) -> Tensor:
        """Bring the concatenated values of some pieces to the device of each process."""
        import torch

        size = sum(piece.size for piece in pieces)
        if flat is None:
            whole = torch.empty(size, dtype=dtype, device=device)
            self._ranks.broadcast(whole)
            return whole
        start, stop = self._equal_part(size) if self._is_memory_common else (0, size)
        host = host_memory(stop - start, dtype, device)
        for own in pieces_in([piece.place_in(flat) for piece in pieces], (start, stop)):
            own.place_in(host).copy_(own.values)
        uploaded = upload(host, device)
        if self._is_memory_common:
            return self._ranks.concatenated(uploaded)[:size]
        self._ranks.broadcast(uploaded)
        return uploaded

    def _equal_part(self, size: int) -> Range:
        """All parts have the same length, so the last ones may reach beyond `size`."""
        length = math.ceil(size / self._ranks.count)
        return self._ranks.number * length, (self._ranks.number + 1) * length

    def _first_own_value(self, weight: Any) -> int | None:
        """Return where this process's shard begins in the flattened weight. None means that it is
        not a shard of adjacent values which no other process has, or that the memory is not common.
        """
        if not self._is_memory_common or not hasattr(weight, "to_local"):
            return None
        from torch.distributed.tensor import Shard

        mesh = weight.device_mesh
        placement = weight.placements[0]
        is_by_rows = type(placement) is Shard and placement.dim == 0
        if not is_by_rows or tuple(mesh.shape) != (self._ranks.count,):
            return None
        rows_in_shard = math.ceil(weight.shape[0] / self._ranks.count)
        return int(mesh.get_local_rank() * rows_in_shard * math.prod(weight.shape[1:]))
