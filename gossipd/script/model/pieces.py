"""Finds the values of a script's tensors that lie in a range of the flat vector.

The range may begin and end within a tensor. Such a *cut* tensor is usually contiguous, and its
piece is then a view. A sharded or quantized tensor, or one in another order, has no such view. It
is worked on whole, with a mask. A piece may instead belong to this process's shard alone.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from gossipd.script.model.buckets import COPY_VALUES, Bucket, batches
from gossipd.script.model.tensors import local_shard
from gossipd.script.processes.ranks import sharded_like
from gossipd.script.subclasses import is_wrapper, plain

if TYPE_CHECKING:
    from torch import Tensor

Range = tuple[int, int]  # of the vector: start, and stop, which is excluded


@dataclass(frozen=True, slots=True, eq=False)
class Piece:
    """The values `part` of a flattened tensor, which begin at `offset` in the range."""

    weight: Tensor
    part: slice
    offset: int
    is_own: bool = False  # true if `part` counts within this process's shard of the weight

    @property
    def tensor(self) -> Tensor:
        return local_shard(self.weight) if self.is_own else self.weight

    @property
    def size(self) -> int:
        return int(self.part.stop - self.part.start)

    @property
    def is_cut(self) -> bool:
        return self.size < self.tensor.numel()

    @property
    def needs_mask(self) -> bool:
        return self.is_cut and not self._has_flat_view

    @property
    def _has_flat_view(self) -> bool:
        return not is_wrapper(self.tensor) and self.tensor.is_contiguous()

    @property
    def values(self) -> Tensor:
        """The tensor, or a view of the piece."""
        return self.within(self.tensor.detach()) if self.is_cut else self.tensor

    def overlaps(self, other: Piece) -> bool:
        """Whether two pieces of one weight may have a value in common."""
        if self.is_own != other.is_own:
            return True
        return bool(self.part.start < other.part.stop and other.part.start < self.part.stop)

    def narrowed(self, start: int, stop: int) -> Piece:
        """Return what lies from `start` to `stop` in the flattened tensor. It may be empty."""
        start = max(start, self.part.start)
        stop = max(start, min(stop, self.part.stop))
        return replace(self, part=slice(start, stop), offset=self.offset + start - self.part.start)

    def of_shard(self, first_value: int) -> Piece:
        """Return what lies in this process's shard, which has the values from `first_value` on."""
        held = self.narrowed(first_value, first_value + local_shard(self.weight).numel())
        part = slice(held.part.start - first_value, held.part.stop - first_value)
        return replace(held, part=part, is_own=True)

    def divided(self, max_values: int) -> list[Piece]:
        """Cut a piece on a device into views of at most `max_values`, if it has such views. An
        empty piece gives none."""
        if self.size <= max_values or self.tensor.is_cpu or not self._has_flat_view:
            return [self] if self.size else []
        starts = range(self.part.start, self.part.stop, max_values)
        return [self.narrowed(start, start + max_values) for start in starts]

    def within(self, like: Tensor) -> Tensor:
        """Return the piece of the tensor, or of another one with its shape. If the piece
        `needs_mask`, that is all of it. With the tensor's layout, the result is a view."""
        return like.reshape(-1)[self.part] if self.is_cut and not self.needs_mask else like

    def place_in(self, flat: Tensor) -> Tensor:
        """Return a view of the piece in the range's flat values: shaped, unless it is cut."""
        return self.shaped(flat[self.offset : self.offset + self.size])

    def shaped(self, values: Tensor) -> Tensor:
        """Bring the piece's flat values into the shape of `place_in`."""
        return values if self.is_cut else values.view(self.tensor.shape)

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


def overwrite(changes: Iterable[tuple[Piece, Tensor, Tensor | None]]) -> None:
    """Overwrite each piece within a plain tensor that has the shape of this process's shard. The
    new values are from `Shares.incoming`, and None stands for zeros."""

    def targets_and_values() -> Iterator[tuple[Tensor, Tensor | None]]:
        for piece, local, values in changes:
            target = piece.within(local)
            if piece.needs_mask:
                values = piece.merged(target, target.new_zeros(()) if values is None else values)
            yield target, values

    for targets, parts in batches(targets_and_values(), COPY_VALUES):
        if targets[0].is_cpu and parts[0] is None:  # on the CPU, each batch has one tensor
            targets[0].zero_()
        else:
            bucket = Bucket(targets)
            bucket.scatter(bucket.gather(parts, bucket.dtype), targets)
