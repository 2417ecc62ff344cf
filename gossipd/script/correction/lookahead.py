"""Adds the lookahead of `scaffold` to the weights, before a turn's first optimizer step.

As in Nesterov's method, the lookahead shifts the weights along the outer momentum, which is a
running average of the mixed model's changes. It must not move values that the script keeps fixed,
such as pruned weights. Hence the rules:
- a value whose gradient is zero gets no lookahead;
- neither does a value that is exactly zero, because it may be pruned. The next rule cannot protect
  it: once it is shifted, weight decay changes it, so it no longer looks fixed;
- the lookahead is taken back from a value that the optimizer then leaves unchanged, for example
  with a learning rate of zero, or with a mask within its step.

Masks are 0 or 1 in a float dtype: on the CPU, comparisons and `where` take several times as long.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gossipd.script.model.buckets import Bucket, pieces
from gossipd.script.model.tensors import local_shard

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True, slots=True)
class _Piece:
    """What is needed to take back the lookahead of one piece.

    - `before`: the weights before the lookahead;
    - `lookahead`: the shift of these weights;
    - `gradient`: the gradient that masks the shift, or None if `lookahead` is masked already.
    """

    before: Tensor
    lookahead: Tensor
    gradient: Tensor | None = None

    def masked(self) -> Tensor:
        """Return the shift, with zeros where the weight or its gradient is zero."""
        if self.gradient is None:
            return self.lookahead
        is_free = self.before.sign().mul_(self.gradient.sign()).abs_()
        return is_free * self.lookahead


@dataclass(frozen=True, slots=True)
class Lasting:
    """Flat tensors that stay valid after the step. With them, `Lookahead.add` need not copy the old
    weights and the masked shift for `take_back`.

    - `weights`: the old weights, in shared memory. The script may have changed its own since;
    - `gradient`: a tensor that will hold the step's uncorrected gradient after the step.
    """

    weights: Tensor
    gradient: Tensor


class Lookahead:
    """The lookahead of one bucket, during one step."""

    def __init__(self, bucket: Bucket, weights: Sequence[Tensor | None]) -> None:
        """`weights` are the tensors that `bucket` gathers into one flat tensor, with None for those
        that get no lookahead.
        """
        self._bucket = bucket
        self._weights = weights
        self._pieces: list[_Piece] = []

    def add(self, lookahead: Tensor, gradient: Tensor, lasting: Lasting | None = None) -> None:
        """Move the weights, and remember what `take_back` needs. The tensors are flat, and
        `lookahead` has to outlast the step.
        """
        parts = self._parts()
        flat = self._bucket.gather(parts, self._bucket.dtype)
        shifts = pieces(lookahead)
        lasting_pieces = []
        if lasting is not None:
            lasting_pieces = list(
                map(_Piece, pieces(lasting.weights), shifts, pieces(lasting.gradient))
            )
        columns = zip(pieces(flat), shifts, pieces(gradient), strict=True)
        for index, (values, shift, piece_gradient) in enumerate(columns):
            masked = _Piece(values, shift, piece_gradient).masked()
            # Copy a piece only if shared memory does not have its current weights.
            if lasting_pieces and _are_equal(values, lasting_pieces[index].before):
                self._pieces.append(lasting_pieces[index])
            else:
                self._pieces.append(_Piece(values.clone(), masked.to(shift.dtype)))
            values.add_(masked)
        self._bucket.scatter(flat, parts)

    def take_back(self) -> None:
        """Restore the values that have not changed since `add`."""
        import torch

        parts = self._parts()  # the optimizer may have replaced a weight's `data`
        flat = self._bucket.gather(parts, self._bucket.dtype)
        for values, piece in zip(pieces(flat), self._pieces, strict=True):
            # Recompute the values that `add` has left. The mask is 1 where the optimizer has
            # changed them since. There `lerp` keeps the value, and elsewhere it takes `before`.
            moved = (piece.before + piece.masked()).to(values.dtype)
            has_changed = moved.sub_(values).sign_().abs_()
            torch.lerp(piece.before, values, has_changed, out=values)  # exact for 0 and 1
        self._bucket.scatter(flat, parts)

    def _parts(self) -> list[Tensor | None]:
        """Return this process's shard of each weight, without a copy."""
        return [None if weight is None else local_shard(weight) for weight in self._weights]


def _are_equal(values: Tensor, others: Tensor) -> bool:
    return values.dtype == others.dtype and not (values - others).abs_().sum()
