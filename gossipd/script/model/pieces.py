"""Finds the values of a script's tensors that lie in a range of the flat vector.

The range may begin and end within a tensor. Such a *cut* tensor is usually contiguous, and its
piece is then a view. A sharded or quantized tensor, or one in another order, has no such view. It
is worked on whole, with a mask.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from gossipd.script.model.tensors import local_shard, own_shards
from gossipd.script.processes.ranks import Ranks, sharded_like
from gossipd.script.subclasses import assign, is_wrapper, plain

if TYPE_CHECKING:
    from torch import Tensor

Range = tuple[int, int]  # of the vector: start, and stop, which is excluded


@dataclass(frozen=True, slots=True, eq=False)
class Piece:
    """The values `part` of a flattened tensor, which begin at `offset` in the range."""

    tensor: Tensor
    part: slice
    offset: int

    @property
    def size(self) -> int:
        return int(self.part.stop - self.part.start)

    @property
    def is_cut(self) -> bool:
        return self.size < self.tensor.numel()

    @property
    def needs_mask(self) -> bool:
        return self.is_cut and (is_wrapper(self.tensor) or not self.tensor.is_contiguous())

    @property
    def values(self) -> Tensor:
        """The tensor, or a view of the piece."""
        return self.within(self.tensor.detach()) if self.is_cut else self.tensor

    def within(self, like: Tensor) -> Tensor:
        """Return the piece of the tensor, or of another one with its layout. If the piece
        `needs_mask`, that is all of it."""
        return like.view(-1)[self.part] if self.is_cut and not self.needs_mask else like

    def place_in(self, flat: Tensor) -> Tensor:
        """Return a view of the piece in the range's flat values: shaped, unless it is cut."""
        place = flat[self.offset : self.offset + self.size]
        return place if self.is_cut else place.view(self.tensor.shape)

    def read(self, whole: Tensor) -> Tensor:
        """Return the piece of the gathered tensor, in the shape of `place_in`."""
        return whole.reshape(-1)[self.part] if self.is_cut else whole

    def padded(self, place: Tensor) -> Tensor:
        """Bring the result of `place_in` into the shape of `values`."""
        if not self.needs_mask:
            return place
        whole = place.new_zeros(self.tensor.shape)
        whole.view(-1)[self.part] = place
        return whole

    def merged(self, local: Tensor, values: Tensor) -> Tensor:
        """Return this process's new `values` of the piece, with those of `local` outside of it."""
        import torch

        if not self.needs_mask:
            return values
        mask = self.padded(torch.ones(self.size, dtype=torch.bool, device=local.device))
        mask = local_shard(sharded_like(self.tensor, mask)).to(local.device)
        return torch.where(mask, values.to(local.device), plain(local))

    def put(self, local: Tensor, values: Tensor | None) -> None:
        """Overwrite the piece in `local`, which has the layout of this process's shard of the
        tensor. `values` is from `own_values`; None stands for zeros."""
        target = self.within(local)
        if values is None:
            values = target.new_zeros(())
        assign(target, self.merged(target, values))


def pieces_in(tensors: Sequence[Tensor], part: Range) -> list[Piece]:
    """`tensors` are those of the vector, from its start."""
    first, end = part
    pieces = []
    start = 0
    for tensor in tensors:
        stop = start + tensor.numel()
        if max(first, start) < min(end, stop):
            own = slice(max(first, start) - start, min(end, stop) - start)
            pieces.append(Piece(tensor, own, offset=max(first, start) - first))
        start = stop
    return pieces


def own_values(
    pieces: Sequence[Piece], source: memoryview | None, dtype: Any, ranks: Ranks
) -> Iterator[tuple[Piece, Tensor]]:
    """Yield each piece with this process's share of its values in `source`, which begins with the
    range. All processes call this, and only the first has the `source`."""
    import torch

    flat = None if source is None else torch.frombuffer(source, dtype=dtype)
    targets = [piece.values for piece in pieces]
    by_target = dict(zip(map(id, targets), pieces, strict=True))
    places = (None if flat is None else piece.padded(piece.place_in(flat)) for piece in pieces)
    for target, values in own_shards(zip(targets, places, strict=True), ranks, dtype):
        yield by_target[id(target)], values
