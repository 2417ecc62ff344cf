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

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from gossipd.script.model.buckets import COPY_VALUES, PIECE_VALUES, Bucket, batches, pieces
from gossipd.script.model.pieces import Piece
from gossipd.script.model.tensors import local_shard

if TYPE_CHECKING:
    from torch import Tensor


class Lookaheads:
    """The lookaheads that wait for their weights' first gradients."""

    def __init__(self) -> None:
        # By the id of a weight: its pieces, each with the values from `Shares.incoming`.
        self._due: dict[int, list[tuple[Piece, Tensor]]] = {}
        self._added: list[_Shift] = []  # in the running step, if they may have to be taken back

    def put(self, piece: Piece, values: Tensor) -> None:
        self._due.setdefault(id(piece.weight), []).append((piece, values))

    def drop(self, piece: Piece) -> None:
        """Drop each lookahead that has a value of this piece."""
        others = [
            (due, values)
            for due, values in self._due.pop(id(piece.weight), ())
            if not due.overlaps(piece)
        ]
        if others:
            self._due[id(piece.weight)] = others

    def drop_weight(self, weight: Tensor) -> None:
        self._due.pop(id(weight), None)

    def clear(self) -> None:
        self._due.clear()

    def add(self, optimizer: Any, gradients: Mapping[int, Tensor]) -> None:
        """Move the weights that have a lookahead and a gradient. `gradients` has this process's
        shards, by the ids of their weights."""
        if not self._due:
            return
        for group in optimizer.param_groups:
            due = [
                (local_shard(piece.values), (piece, values))
                for weight in group["params"]
                if id(weight) in gradients
                for piece, values in self._due.pop(id(weight), ())
            ]
            for targets, batch in batches(due, COPY_VALUES, max_on_host=PIECE_VALUES):
                self._add_batch(Bucket(targets), batch, optimizer, group, gradients)

    def take_back(self) -> None:
        """After the step: restore each value that the optimizer has left unchanged."""
        while self._added:
            self._added.pop().take_back()

    def _add_batch(
        self,
        bucket: Bucket,
        batch: Sequence[tuple[Piece, Tensor]],
        optimizer: Any,
        group: Mapping[str, Any],
        gradients: Mapping[int, Tensor],
    ) -> None:
        import torch

        parts = [piece.within(gradients[id(piece.weight)]) for piece, _ in batch]
        gradient = bucket.gather(parts, parts[0].dtype)
        # The rate and GradScaler's flag may be on the device, where reading them would wait.
        rate = group.get("lr")
        if isinstance(rate, torch.Tensor):
            gradient = gradient.masked_fill(rate.to(gradient.device, non_blocking=True) == 0, 0.0)
        elif rate == 0:
            return
        if (found_inf := getattr(optimizer, "found_inf", None)) is not None:
            gradient = gradient.masked_fill(found_inf.to(gradient.device) > 0, 0.0)
        lookahead = bucket.gather([values for _, values in batch], torch.bfloat16)
        shift = _Shift(bucket, [piece for piece, _ in batch])
        shift.add(lookahead, gradient, can_take_back=_may_mask(optimizer))
        if _may_mask(optimizer):
            self._added.append(shift)


def _may_mask(optimizer: Any) -> bool:
    """Whether an optimizer may keep a value fixed that has a gradient and a learning rate."""
    return not type(optimizer).__module__.startswith("torch.optim.")


class _Shift:
    """The lookahead of one bucket, during one step."""

    def __init__(self, bucket: Bucket, moved: Sequence[Piece]) -> None:
        self._bucket = bucket
        self._moved = moved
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

    def _parts(self) -> list[Tensor]:
        """Return this process's values of each piece, without a copy."""
        return [local_shard(piece.values) for piece in self._moved]
