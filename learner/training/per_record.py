"""Clips the gradient of each single record to the norm `clip`, and sums the results, for DP-SGD.

The source is Abadi et al., "Deep learning with differential privacy", CCS 2016, Algorithm 1.
`learner.training.gradients` chooses one of four methods:
- `of_module` is the general one: vmap computes each record's gradient from that record alone;
- `of_sequence` is faster. It computes with all records at once, so it is only for layers that treat
  each record by itself (`is_sequence`);
- `one_by_one` is for the networks of other libraries, whose code vmap cannot run;
- `of_linear_layers` is for many simulated peers at once.

Only the forward pass has the job's precision: in bfloat16, rounding the sum would let a record
count for more than `clip`.

A *slope* is the gradient of the loss with respect to a layer's output. In shapes, b counts the
records, i a layer's inputs, and o its outputs.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any

import torch
from torch import Tensor, nn
from torch.func import functional_call, grad_and_value, vmap
from torch.nn import functional

from gossipd.inputs.table_network import Bends, Beside
from learner.errors import LearnerError, is_out_of_memory
from learner.model.vector import Layout
from learner.training.objective import Objective
from learner.training.torch_internals import has_hooks

# The most values of per-record gradients that are in memory at a time: 512 MB.
MAX_VALUES = 1 << 27

# Layers that treat each record by itself. The last two are from gossipd's network for tables.
BY_RECORD = (
    nn.Sequential, nn.Linear, nn.Conv2d, nn.Flatten, nn.Identity, nn.Dropout, nn.MaxPool2d,
    nn.AvgPool2d, nn.AdaptiveAvgPool2d, nn.GroupNorm, nn.LayerNorm, nn.ReLU, nn.LeakyReLU, nn.Tanh,
    nn.Sigmoid, nn.GELU, nn.SiLU, nn.ELU, Bends, Beside,
)  # fmt: skip


def is_sequence(model: nn.Module) -> bool:
    """Whether `of_sequence` can be used. All layers must be in BY_RECORD, and only linear layers
    and plain convolutions may have trained weights.
    """
    layers = list(model.modules())
    return (
        isinstance(model, nn.Sequential)
        # No layer may be used twice, because only one input is noted for each layer.
        and len(layers) == len(list(model.named_modules(remove_duplicate=False)))
        and all(type(layer) in BY_RECORD and not has_hooks(layer) for layer in layers)
        and all(map(_is_supported, _trained_layers(model).values()))
    )


def _trained_layers(model: nn.Module) -> dict[str, nn.Module]:
    """The layers with trained weights of their own, by name."""
    return {
        name: layer
        for name, layer in model.named_modules()
        if any(p.requires_grad for p in layer.parameters(recurse=False))
    }


def _is_supported(layer: nn.Module) -> bool:
    """Whether `_columns` supports this layer, and all its weights are trained."""
    if not all(weight.requires_grad for weight in layer.parameters()):
        return False  # a frozen weight gets no noise, so it must not get a gradient either
    if isinstance(layer, nn.Conv2d):
        is_padding_named = isinstance(layer.padding, str)  # "same" or "valid"
        return layer.groups == 1 and layer.padding_mode == "zeros" and not is_padding_named
    return isinstance(layer, nn.Linear)


def of_sequence(
    model: nn.Module, objective: Objective, x: Tensor, y: Tensor, clip: float
) -> tuple[dict[str, Tensor], Tensor]:
    """As `of_module`, for an `is_sequence` model."""
    # One forward pass notes each trained layer's (input, output) in `seen`. One backward pass then
    # gives the slopes of all records.
    layers = _trained_layers(model)
    seen: dict[str, tuple[Tensor, Tensor]] = {}

    def watch(name: str) -> Callable[[nn.Module, Any, Tensor], Tensor]:
        def hook(layer: nn.Module, inputs: Any, output: Tensor) -> Tensor:
            seen[name] = inputs[0].detach(), output
            return output.clone()  # the next layer may work in place

        return hook

    hooks = [layer.register_forward_hook(watch(name)) for name, layer in layers.items()]
    try:
        with objective.computing(x.device):
            outputs = model(x)
        losses = objective.losses(outputs, y)
    finally:
        for handle in hooks:
            handle.remove()
    slopes = torch.autograd.grad(losses.sum(), [output for _, output in seen.values()])
    parts = {
        name: _columns(layers[name], inputs, slope.float())
        for (name, (inputs, _)), slope in zip(seen.items(), slopes, strict=True)
    }
    # The squared norm of each record's gradient, over all layers. a is a layer's input and z its
    # slope, at each position. With only one position, the gradient itself is not needed.
    squares = torch.zeros(len(x), device=x.device)
    record_gradients = {}
    for name, (a, z) in parts.items():
        if a.shape[-1] == 1:  # ‖z ⊗ a‖ = ‖z‖·‖a‖
            squares += a.square().sum((1, 2)) * z.square().sum((1, 2))
        else:
            record_gradients[name] = torch.bmm(z, a.transpose(1, 2))
            squares += record_gradients[name].square().sum((1, 2))
        if layers[name].bias is not None:  # its gradient is the slope, summed over the positions
            squares += z.sum(2).square().sum(1)
    factors = _clip_factors(squares, clip)
    sums = {}
    for name, (a, z) in parts.items():
        weight = layers[name].weight
        bias = layers[name].bias
        assert isinstance(weight, Tensor)
        if name in record_gradients:
            total = torch.tensordot(factors, record_gradients[name], dims=1)
        else:
            total = (z[..., 0] * factors[:, None]).T @ a[..., 0]
        sums[f"{name}.weight"] = total.view_as(weight)
        if bias is not None:
            sums[f"{name}.bias"] = factors @ z.sum(2)
    return sums, losses.detach()


def _columns(layer: nn.Module, inputs: Tensor, slope: Tensor) -> tuple[Tensor, Tensor]:
    """Return a layer's inputs a, float32 [b, i, l], and its slope z, [b, o, l], with one column for
    each of the l positions, such as pixels, at which the layer applies its weight.

    A record's gradient of the weight, [o, i], is then Σ_l z ⊗ a.
    """
    inputs = inputs.float()
    if isinstance(layer, nn.Conv2d):
        assert not isinstance(layer.padding, str)
        a = functional.unfold(
            inputs, layer.kernel_size, layer.dilation, layer.padding, layer.stride
        )
        return a, slope.flatten(2)
    if inputs.dim() == 2:
        return inputs[..., None], slope[..., None]
    return inputs.flatten(1, -2).transpose(1, 2), slope.flatten(1, -2).transpose(1, 2)


def of_module(
    model: nn.Module, objective: Objective, x: Tensor, y: Tensor, clip: float
) -> tuple[dict[str, Tensor], Tensor]:
    """Return the sum of the clipped gradients for each trained parameter, by name, and the losses
    of the b records, float32 [b]. Raises LearnerError (model) if the model cannot compute with
    single records.
    """
    trained = {name: p.detach() for name, p in model.named_parameters() if p.requires_grad}

    def loss(weights: dict[str, Tensor], record: Tensor, target: Tensor) -> Tensor:
        with objective.computing(x.device):
            outputs = functional_call(model, weights, (record[None],))
        return objective.losses(outputs, target[None])[0]

    # With "different", each record gets its own dropout mask.
    per_record = vmap(grad_and_value(loss), in_dims=(None, 0, 0), randomness="different")
    portion = max(1, MAX_VALUES // sum(weight.numel() for weight in trained.values()))
    sums = {name: torch.zeros_like(weight) for name, weight in trained.items()}
    losses = []
    for records, targets in zip(torch.split(x, portion), torch.split(y, portion), strict=True):
        try:
            gradients, portion_losses = per_record(trained, records, targets)
        except RuntimeError as error:
            if is_out_of_memory(error):
                raise
            raise LearnerError(
                "model", "the model cannot compute the gradient of a single record, which private"
                f" training needs: {error}",
            ) from error  # fmt: skip
        losses.append(portion_losses)
        parts = [gradients[name] for name in trained]
        squares = functools.reduce(torch.add, [g.flatten(1).square().sum(1) for g in parts])
        factors = _clip_factors(squares, clip)
        for total, part in zip(sums.values(), parts, strict=True):
            total += torch.tensordot(factors, part, dims=1)
    return sums, torch.cat(losses)


def one_by_one(
    model: nn.Module, objective: Objective, x: Tensor, y: Tensor, clip: float
) -> tuple[dict[str, Tensor], Tensor]:
    """As `of_module`, with a pass for each record. Each pass gets its own copy of the buffers, so
    that no layer can carry one record's statistics over to the next."""
    trained = {name: p for name, p in model.named_parameters() if p.requires_grad}
    sums = {name: torch.zeros_like(weight) for name, weight in trained.items()}
    losses = []
    for record, target in zip(x, y, strict=True):
        buffers = {name: buffer.clone() for name, buffer in model.named_buffers()}
        with objective.computing(x.device):
            outputs = functional_call(model, buffers, (record[None],))
        loss = objective.losses(outputs, target[None])[0]
        parts = torch.autograd.grad(loss, [*trained.values()], materialize_grads=True)
        factor = _clip_factors(torch.stack([part.square().sum() for part in parts]).sum(), clip)
        for total, part in zip(sums.values(), parts, strict=True):
            total.addcmul_(part, factor)
        losses.append(loss.detach())
    return sums, torch.stack(losses)


def of_linear_layers(
    loss: Tensor,
    layers: Mapping[str, tuple[Tensor, Tensor]],
    clip: float,
    layout: Layout,
    sums: Tensor,
) -> None:
    """Write the sums for n stacked models into `sums`, float32 [n, d].

    `layers` has each linear layer's input a [n, b, i] and its output [n, b, o]. `loss` is the sum
    over all records. A record's gradient of the weight is slope ⊗ a, so its norm is ‖slope‖·‖a‖,
    and no gradient of a single record is made (Goodfellow, "Efficient per-example gradient
    computations", 2015).
    """
    slopes = torch.autograd.grad(loss, [output for _, output in layers.values()])
    parts = layout.stacked(sums)
    # The squared norm of each record's gradient, [n, b]. A bias is like a weight for an input that
    # is always 1, so it adds 1 to ‖a‖².
    squares = torch.zeros(sums.shape[0], slopes[0].shape[1], device=sums.device)
    for (name, (a, _)), slope in zip(layers.items(), slopes, strict=True):
        has_bias = f"{name}.bias" in parts
        squares += slope.float().square().sum(-1) * (a.detach().float().square().sum(-1) + has_bias)
    factors = _clip_factors(squares, clip)[..., None]
    for (name, (a, _)), slope in zip(layers.items(), slopes, strict=True):
        clipped = slope.float() * factors
        parts[f"{name}.weight"].copy_(torch.bmm(clipped.transpose(1, 2), a.detach().float()))
        if f"{name}.bias" in parts:
            parts[f"{name}.bias"].copy_(clipped.sum(1))


def _clip_factors(squares: Tensor, clip: float) -> Tensor:
    """Return the factors that clip gradients with these squared norms."""
    return (clip / squares.sqrt().clamp(min=1e-12)).clamp(max=1.0)
