"""Turns the sums of a script's gradients into the mean gradient that the learner gets."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from gossipd.script.model.buckets import MAX_VALUES, Bucket, batches
from gossipd.script.model.pieces import Piece
from gossipd.script.model.shares import Shares
from gossipd.script.model.tensors import local_shard
from gossipd.script.processes.ranks import Ranks

if TYPE_CHECKING:
    from torch import Tensor


class Sum(NamedTuple):
    """The sum of a piece's gradients in so many steps."""

    piece: Piece
    total: Tensor
    steps: int


class Mean(NamedTuple):
    """Where a sum's mean belongs, and the number of its steps."""

    place: Tensor
    steps: int


def outgoing_sums(
    sums: Sequence[Sum], out: Tensor | None, ranks: Ranks, shares: Shares
) -> Iterator[tuple[Tensor, Mean]]:
    """Yield this process's share of the sums over all processes, which all call this. It may
    overwrite the sums. Each `total` is this process's whole shard."""
    for piece, total, steps in _of_all_processes(sums, ranks):
        if (pair := shares.outgoing(piece, total, out)) is not None:
            values, place = pair
            yield values, Mean(place, steps)


def write_means(pairs: Iterable[tuple[Tensor, Mean]]) -> None:
    """Divide the sums of `outgoing_sums`, which are on the CPU by now."""
    import torch

    for total, mean in pairs:
        torch.div(total, max(1, mean.steps), out=mean.place)


def _of_all_processes(sums: Sequence[Sum], ranks: Ranks) -> Iterator[Sum]:
    """Each `total` of the result has the shape of `Piece.read`."""
    import torch

    replicated = []
    for piece, total, steps in sums:
        # FSDP2 has already averaged a DTensor's gradients, so its shards are at most gathered.
        if hasattr(piece.tensor, "to_local"):
            sharded = torch.zeros_like(piece.tensor.detach(), dtype=torch.float32)
            local_shard(sharded).copy_(total)
            yield Sum(piece, piece.read(ranks.whole(sharded)), steps)
        elif piece.is_own or ranks.count == 1:
            yield Sum(piece, piece.read(total), steps)
        else:
            replicated.append((piece.read(total), (piece, steps)))
    # Each process has the whole of every other weight. Add up their sums.
    for totals, pairs in batches(replicated, max_on_host=MAX_VALUES):
        bucket = Bucket(totals)
        flat = bucket.gather(totals, torch.float32)
        # Add up the numbers of steps too. The mean is then right if all processes step a weight, as
        # with DDP, and if only one does, as with ZeRO.
        all_steps = torch.tensor([steps for _, steps in pairs], device="cpu")
        ranks.add_up(flat)
        ranks.add_up(all_steps)
        yield from map(Sum, (piece for piece, _ in pairs), bucket.views(flat), all_steps.tolist())
