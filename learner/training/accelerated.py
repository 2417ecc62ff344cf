"""Computes one peer's gradients on a GPU, without a second copy of its weights or gradients.

`OneModule` copies x into a torch module before each step. `Accelerated` saves that memory.

Rules kept here:
- during steps, the module's matrices are views of x, and the backward pass adds to views of the
  flat gradient. So a step needs memory for x, that gradient, and one layer's gradient;
- outside steps, the method `module` gives the module its own weights again, so that no evaluation
  or export can change x;
- in a private job, only known types of layers get views of x. Another layer could write to its
  weights, and so put information about a record into the model without noise (`may_share`).

The CPU keeps using copies, because its results depend on the alignment of memory: with views, a job
would give other bits than before.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

import torch
from torch import Tensor, nn

from learner.training.gradients import OneModule


class Accelerated(OneModule):
    """`OneModule` for a GPU or another accelerator, where memory is scarce."""

    _has_views = False  # whether the module's weights are views of x at the moment

    def gradients_and_losses(self, x: Tensor, batches: Sequence[Tensor]) -> tuple[Tensor, Tensor]:
        """Return the gradient [1, d] and the loss [1] of one batch, at the weights x."""
        (batch,) = batches
        self._prepare(x, may_share=True)
        try:
            with self._random.in_use():
                loss = self._loss(batch)
                gradients = torch.zeros_like(x)
                # The backward pass adds the gradients of matrices directly to the flat gradient.
                for weight, view in self._pairs(gradients, shared=True):
                    weight.grad = view if weight.requires_grad else None
                torch.autograd.backward(loss, inputs=list(self._trained.values()))
            # Copy the other gradients. PyTorch warns if `grad` is read of a tensor that is no leaf.
            for tensor, view in self._pairs(gradients, shared=False):
                if tensor.is_leaf and tensor.grad is not None:
                    view.copy_(tensor.grad)
        finally:
            self._model.zero_grad()
        if self._layout.has_buffers:  # the forward pass may have updated them
            for tensor, view in self._pairs(x, shared=False):
                view.copy_(tensor.detach())
        return gradients, loss.detach()[None]

    def module(self, x: Tensor) -> nn.Module:
        """Return the module with a copy of the weights x."""
        if self._has_views:
            # Give each view memory of its own. `OneModule` then copies x into it.
            for weight, view in self._pairs(x, shared=True):
                weight.data = torch.empty_like(view, device=self._device)
            self._has_views = False
        return super().module(x)

    def _prepare(self, x: Tensor, *, may_share: bool = False) -> None:
        """Load x into the module: as views where `may_share` allows it, and otherwise as copies."""
        if not may_share:
            super()._prepare(x)
            return
        self._has_views = True
        for weight, view in self._pairs(x, shared=True):
            weight.data = view
        for tensor, view in self._pairs(x, shared=False):
            tensor.detach().copy_(view)
        self._train()

    def _pairs(self, vectors: Tensor, *, shared: bool) -> list[tuple[Tensor, Tensor]]:
        """Pair the module's tensors with their parts of `vectors`, [1, d]. `shared` selects either
        the tensors that can be views, or all other tensors.
        """
        pairs = zip(self._layout.tensors(self._model), self._layout.parts(vectors[0]), strict=True)
        return [(tensor, view) for tensor, view in pairs if (tensor in self._shared) == shared]

    @cached_property
    def _shared(self) -> set[Tensor]:
        """The weights that can be views of x. Biases and scales are excluded, because they are
        small and fused kernels need them aligned. Recurrent layers are excluded, because cuDNN
        keeps their weights in a block of its own.
        """
        return {
            weight
            for layer in self._model.modules()
            if not isinstance(layer, nn.RNNBase)
            for weight in layer.parameters(recurse=False)
            if weight.dim() > 1 and weight.dtype == torch.float32 and weight.is_contiguous()
        }
