"""Tells a script's own writes to a fragment in flight from its optimizers' steps.

Theory of operation. Each value in flight has a *shadow*. The value is subtracted from it before an
optimizer's step, and added again afterwards. So a step leaves the shadow equal to the value, and
the two differ by exactly what the script has written between the steps. Only values are compared,
so it does not matter how it writes: in place, through `.data`, or by assigning another tensor.
Weights that it swaps out and back are not written.

Rules kept here:
- a step costs two passes over the fragment, and no wait for a device;
- all that happens within `optimizer.step`, also in its hooks, is a part of the step;
- without an optimizer of torch, every change is a write.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.optimizers import Optimizers, weights_in
from gossipd.script.hooks.step_hooks import hook_steps, listen_to_steps
from gossipd.script.model.pieces import Piece
from gossipd.script.model.tensors import Tensors, local_shard
from gossipd.script.subclasses import plain

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(slots=True)
class _Followed:
    """This process's values of one piece."""

    piece: Piece
    current: Callable[[], Tensor]  # finds the tensor that the model has in the piece's place
    shadow: Tensor
    # What is changing the values, which the shadow then lacks; None while the script has them.
    writer: object = None

    def refreshed(self) -> Piece:
        """Return the piece of the tensor that the model has now."""
        if (weight := self.current()) is not self.piece.weight:
            self.piece = replace(self.piece, weight=weight)
        return self.piece


class ScriptWrites:
    """The writes of one script."""

    def __init__(self, tensors: Tensors, optimizers: Optimizers | None) -> None:
        self._tensors = tensors
        self._optimizers = optimizers
        self._followed: list[_Followed] = []

    def follow(self, pieces: Sequence[Piece]) -> None:
        """Count the writes to these pieces from now on. Without any, a step costs nothing."""
        import torch

        self._followed = []  # frees the last shadows first
        if pieces:
            listen_to_steps(self)
        with torch.inference_mode(False):  # later steps change the shadows
            self._followed = [
                _Followed(piece, self._tensors.finder_of(piece.weight), _values_of(piece).clone())
                for piece in pieces
            ]

    def forget(self) -> None:
        """Drop the writes so far, because gossipd has replaced the weights."""
        self.follow([followed.refreshed() for followed in self._followed])

    def take(self) -> list[tuple[Piece, Tensor]]:
        """Stop following. Return each piece with the sum of the writes to its values."""
        self._hand_to(self, self._followed)
        writes = [(followed.piece, followed.shadow.neg_()) for followed in self._followed]
        self._followed = []
        return writes

    @contextmanager
    def ignoring(self) -> Iterator[None]:
        """Count nothing that this block changes."""
        self._hand_to(self, self._followed)
        try:
            yield
        finally:
            self._take_back(self)

    def before_step(self, optimizer: Any) -> None:
        """Another thread may train another model, and so calls this at any moment."""
        if not self._followed:
            return
        trained = weights_in([optimizer])
        stepped = [each for each in self._followed if id(each.piece.weight) in trained]
        if stepped:
            hook_steps(optimizer, None, self._after_step)
            self._hand_to(optimizer, stepped)

    def after_wrappers(self) -> None:
        """Call this when the wrappers around a step, which may run no hooks, have ended too."""
        self._take_back(self._optimizers)

    def _after_step(self, optimizer: Any, *_: Any) -> None:
        if self._optimizers is None or not self._optimizers.is_in_step:
            self._take_back(optimizer)
            return
        for followed in self._followed:
            if followed.writer is optimizer:
                followed.writer = self._optimizers

    def _hand_to(self, writer: object, candidates: Sequence[_Followed]) -> None:
        handed = [followed for followed in candidates if followed.writer is None]
        self._add_values(handed, sign=-1)
        for followed in handed:
            followed.writer = writer

    def _take_back(self, writer: object) -> None:
        taken = [each for each in self._followed if each.writer is writer and writer is not None]
        self._add_values(taken, sign=1)
        for followed in taken:
            followed.writer = None

    def _add_values(self, followed: Sequence[_Followed], *, sign: int) -> None:
        import torch

        if not followed:
            return
        values = [_values_of(each.refreshed()) for each in followed]
        for each, own in zip(followed, values, strict=True):
            if each.shadow.shape != own.shape:  # the tensor has another memory format now
                each.shadow = torch.full_like(own, torch.nan)
            each.shadow = each.shadow.to(own)
        torch._foreach_add_([each.shadow for each in followed], values, alpha=sign)


def _values_of(piece: Piece) -> Tensor:
    return plain(local_shard(piece.values))
