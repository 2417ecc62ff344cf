"""Adds the lookahead of `scaffold` to the weights, before a turn's first optimizer step.

As in Nesterov's method, the lookahead shifts the weights along the outer momentum, which is the
mixed model's last move. It must not move values that the script keeps fixed, such as pruned
weights. Hence the rules:
- a value whose gradient or learning rate is zero gets no lookahead;
- neither does a value that is exactly zero, because it may be pruned;
- an optimizer that is not PyTorch's own may have a mask within its step. So the lookahead is taken
  back from a value that such an optimizer leaves unchanged. In 16 bits, small steps round away, so
  there only a tensor that is unchanged as a whole counts as fixed.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from gossipd.script.model.buckets import Bucket, pieces
from gossipd.script.model.tensors import local_shard

if TYPE_CHECKING:
    from torch import Tensor


def may_mask(optimizer: Any) -> bool:
    """Whether an optimizer may keep a value fixed that has a gradient and a learning rate."""
    return not type(optimizer).__module__.startswith("torch.optim.")


class Lookahead:
    """The lookahead of one bucket, during one step."""

    def __init__(self, bucket: Bucket, weights: Sequence[Tensor | None]) -> None:
        """`weights` are the tensors that `bucket` gathers into one flat tensor, with None for those
        that get no lookahead.
        """
        self._bucket = bucket
        self._weights = weights
        # For each piece of the flat tensor: the weights before the lookahead, and their shift.
        self._undo: list[tuple[Tensor, Tensor]] = []

    def add(self, lookahead: Tensor, gradient: Tensor, *, can_take_back: bool) -> None:
        """Move the weights. The tensors are flat. `can_take_back` keeps a copy of the weights."""
        parts = self._parts()
        flat = self._bucket.gather(parts, self._bucket.dtype)
        columns = zip(pieces(flat), pieces(lookahead), pieces(gradient), strict=True)
        for values, shift, piece_gradient in columns:
            masked = values.sign().mul_(piece_gradient.sign()).abs_().mul_(shift).to(shift.dtype)
            if can_take_back:
                self._undo.append((values.clone(), masked))
            values.add_(masked)
        self._bucket.scatter(flat, parts)

    def take_back(self) -> None:
        """Restore the values that have not changed since `add`."""
        import torch

        parts = self._parts()  # the optimizer may have replaced a weight's `data`
        flat = self._bucket.gather(parts, self._bucket.dtype)
        has_changed = torch.empty_like(flat, dtype=torch.bool)
        columns = list(zip(pieces(flat), pieces(has_changed), self._undo, strict=True))
        for values, changed, (before, shift) in columns:
            torch.ne(values, (before + shift).to(values.dtype), out=changed)
        if flat.element_size() < 4:
            for of_tensor in self._bucket.views(has_changed):
                of_tensor.fill_(of_tensor.any())
        for values, changed, (before, _) in columns:
            torch.where(changed, values, before, out=values)
        self._bucket.scatter(flat, parts)

    def _parts(self) -> list[Tensor | None]:
        """Return this process's shard of each weight, without a copy."""
        return [None if weight is None else local_shard(weight) for weight in self._weights]
