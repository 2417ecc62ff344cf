"""Computes gradients and evaluates models for the built-in trainer.

`Computation` is the interface. `OneModule` implements it for one peer with any torch module, and
`ManyPeers` for many simulated peers in one batched computation. Both compute the same function, and
differ only by rounding. A gradient is a flat vector like a model, with zeros for the buffers.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

import torch
from torch import Tensor, nn

from gossipd.bases.bodies import Body
from gossipd.inputs.site_intercepts import SiteIntercepts
from gossipd.inputs.table_network import Bends, Beside
from gossipd.messages import Message
from learner.data.disk.readers import Inputs
from learner.data.read_ahead import UpcomingBatches
from learner.errors import LearnerError, is_out_of_memory
from learner.model.trained_part import still_layers
from learner.model.vector import Layout
from learner.privacy.randomness import Randomness
from learner.training import per_record
from learner.training.device import RandomStates
from learner.training.evaluation import Evaluation, KeptOutputs, evaluate
from learner.training.objective import Objective
from learner.training.torch_internals import WORDS_OF_STATE, has_hooks, random_state

# The layers that `ManyPeers` supports: they are cheap, and depend only on their weights and input.
# Layers with randomness or statistics (dropout, BatchNorm) need `OneModule`.
# The last three are from gossipd's network for tables. `Bends` expands the input columns into many
# features. `Beside` holds a linear layer, and appends that layer's activations to its input.
# `SiteIntercepts` adds a bias that depends on the site.
PLAIN = (
    nn.Sequential, nn.Linear, nn.Flatten, nn.Identity, nn.ReLU, nn.LeakyReLU, nn.Tanh, nn.Sigmoid,
    nn.GELU, nn.SiLU, nn.ELU, Bends, Beside, SiteIntercepts,
)  # fmt: skip


# The limit for samples × peers in one forward pass of an evaluation: about 100 MB of activations.
EVALUATED_AT_ONCE = 1 << 17
# The limit for the features that `Bends` makes in such a pass, which needs several copies of them.
FEATURES_AT_ONCE = 1 << 22


class Computation(Protocol):
    """Gradients and evaluations of the models of n peers, the rows of x float32 [n, d]."""

    def gradients_and_losses(self, x: Tensor, batches: Sequence[Tensor]) -> tuple[Tensor, Tensor]:
        """Return the gradients, float32 [n, d], and the mean losses, float32 [n], of the models x.

        `batches` has the sample indices of each peer, int64. This may update the buffers in x.
        Raises LearnerError (model) if the model refuses a batch.
        """

    def clipped_sums(
        self, x: Tensor, batches: Sequence[Tensor], clip: float
    ) -> tuple[Tensor, Tensor]:
        """For DP-SGD: clip each record's gradient to the norm `clip`, and sum over each peer's
        batch.

        Returns the sums, float32 [n, d], and the mean losses, float32 [n], which are 0 for an empty
        batch. Does not update buffers.
        """

    def module(self, x: Tensor) -> nn.Module:
        """A module with the first peer's weights."""

    def evaluate(
        self, x: Tensor, inputs: Inputs, labels: Tensor, *, keeps: bool = False
    ) -> list[Evaluation]:
        """Each peer's accuracy and loss on inputs [m, …] with targets [m] or [m, k], m ≥ 1. If
        `keeps` is true, each result also has the predictions."""

    def state(self) -> dict[str, Tensor]:
        """Copies of the state that gradients depend on, besides x and the batches."""

    def restore(self, state: dict[str, Tensor]) -> None:
        """The inverse of `state`."""


class OneModule:
    """One peer (n = 1), on any device."""

    def __init__(
        self,
        model: nn.Module,
        layout: Layout,
        x: Tensor | UpcomingBatches,
        y: Tensor,
        random: Tensor,
        objective: Objective = Objective(),  # noqa: B008 (frozen)
        *,
        secret: Randomness | None = None,
    ) -> None:
        """`x`, float32 [m, …], and `y` are the training samples and targets, on the CPU. The
        computation runs on the model's device. `random` is the first state of the CPU's random
        generator.

        `secret` gives each step of a private job a new, secret random state. That is needed because
        a record's dropout mask depends on its position in the batch, and so on the other records.
        The step is private only if the masks are neither known nor repeated.
        """
        self._secret = secret
        self._model = model
        self._layout = layout
        self._inputs = x
        self._targets = y
        self._objective = objective
        self._device = next(model.parameters()).device
        self._random = RandomStates(random, self._device)
        self._trained = {name: p for name, p in model.named_parameters() if p.requires_grad}
        self._still_layers = still_layers(model)  # they must not update their running statistics
        # For DP-SGD: the function that clips each record's gradient, and sums them up.
        self._clip_and_sum = per_record.of_module
        if per_record.is_sequence(model):
            self._clip_and_sum = per_record.of_sequence
        elif any(isinstance(layer, Body) for layer in model.modules()):  # the model has a base
            self._clip_and_sum = per_record.one_by_one

    def gradients_and_losses(self, x: Tensor, batches: Sequence[Tensor]) -> tuple[Tensor, Tensor]:
        (batch,) = batches
        self._prepare(x)
        with self._random.in_use():
            loss = self._loss(batch)
            gradients = torch.autograd.grad(loss, list(self._trained.values()), allow_unused=True)
        by_name = dict(zip(self._trained, gradients, strict=True))
        if self._layout.has_buffers:  # the forward pass may have updated them
            x[0] = self._layout.flatten(self._model)
        return self._flat(by_name)[None], loss.detach()[None]

    def clipped_sums(
        self, x: Tensor, batches: Sequence[Tensor], clip: float
    ) -> tuple[Tensor, Tensor]:
        (batch,) = batches
        if not len(batch):
            return torch.zeros_like(x), torch.zeros(1, device=x.device)
        self._prepare(x, may_share=self._clip_and_sum is per_record.of_sequence)
        samples = self._inputs[batch].to(self._device), self._targets[batch].to(self._device)
        if self._secret is not None:
            self._random.restore({"random": random_state(self._secret.uniform(WORDS_OF_STATE))})
        with self._random.in_use():
            sums, losses = self._clip_and_sum(self._model, self._objective, *samples, clip)
        return self._flat(sums)[None], losses.mean()[None]

    def _prepare(self, x: Tensor, *, may_share: bool = False) -> None:
        """Load the weights x into the module for a step. If `may_share` is true, a subclass may use
        views of x in place of copies.
        """
        self.module(x)
        self._train()

    def _train(self) -> None:
        self._model.train()
        for layer in self._still_layers:
            layer.eval()

    def module(self, x: Tensor) -> nn.Module:
        """The module with the weights x, float32 [1, d]."""
        self._layout.assign(self._model, x[0])
        return self._model

    def evaluate(
        self, x: Tensor, inputs: Inputs, labels: Tensor, *, keeps: bool = False
    ) -> list[Evaluation]:
        return [evaluate(self.module(x), inputs, labels, objective=self._objective, keeps=keeps)]

    def state(self) -> dict[str, Tensor]:
        # `kept` are the module's buffers that are not in x.
        kept = self._layout.kept(self._model)
        return {**self._random.state(), **{f"kept.{k}": v for k, v in kept.items()}}

    def restore(self, state: dict[str, Tensor]) -> None:
        self._random.restore(state)
        kept = {k.removeprefix("kept."): v for k, v in state.items() if k.startswith("kept.")}
        self._layout.put_kept(self._model, kept)

    def _loss(self, batch: Tensor) -> Tensor:
        x = self._inputs[batch].to(self._device)
        y = self._targets[batch].to(self._device)
        try:
            with self._objective.computing(self._device):
                return self._objective.loss(self._model(x), y)
        except (RuntimeError, ValueError) as error:
            if is_out_of_memory(error):
                raise
            raise LearnerError(
                "model", f"the model refused a training batch of {len(batch)} samples: {error}"
            ) from error

    def _flat(self, by_name: Mapping[str, Tensor | None]) -> Tensor:
        """Join the named gradients into one vector [d], with zeros for all other tensors."""
        flat = torch.zeros(self._layout.dimension, device=self._device)
        views = self._layout.parts(flat)
        for view, entry in zip(views, self._layout.entries, strict=True):
            if (gradient := by_name.get(entry.name)) is not None:
                view.copy_(gradient)
        return flat


class ManyPeers:
    """n peers with an `is_plain` model, on the model's device."""

    def __init__(
        self,
        model: nn.Module,
        layout: Layout,
        x: Tensor,
        y: Tensor,
        objective: Objective = Objective(),  # noqa: B008 (frozen)
    ) -> None:
        """All peers' samples x float32 [m, …] with targets y; batches are indices into these."""
        self._model = model
        self._layout = layout
        self._inputs = x
        self._targets = y
        self._objective = objective
        self._device = next(model.parameters()).device

    def gradients_and_losses(self, x: Tensor, batches: Sequence[Tensor]) -> tuple[Tensor, Tensor]:
        inputs, targets, sample_weights = self._samples(batches)
        weights = x.detach().requires_grad_()
        with self._objective.computing(self._device):
            outputs = self._outputs(weights, inputs)
        losses = self._objective.batch_losses(outputs, targets, sample_weights)
        # Each loss depends only on its own row, so the sum's gradient has each peer's gradient.
        (gradients,) = torch.autograd.grad(losses.sum(), weights)
        return gradients, losses.detach()

    def clipped_sums(
        self, x: Tensor, batches: Sequence[Tensor], clip: float
    ) -> tuple[Tensor, Tensor]:
        """See `Computation`. This requires that the model flattens each sample first."""
        inputs, targets, sample_weights = self._samples(batches)
        layers: dict[str, tuple[Tensor, Tensor]] = {}
        with torch.enable_grad():
            with self._objective.computing(self._device):
                outputs = self._outputs(x, inputs, layers)
            record_losses = self._objective.losses(outputs.flatten(0, 1), targets.flatten(0, 1))
        record_losses = record_losses.view_as(sample_weights)
        sums = torch.empty_like(x)  # all of it is written: plain models have no buffers
        # Sum the losses of the real samples, without the padding.
        per_record.of_linear_layers(
            (record_losses * (sample_weights > 0)).sum(), layers, clip, self._layout, sums
        )
        return sums, (record_losses.detach() * sample_weights).sum(1)

    def _samples(self, batches: Sequence[Tensor]) -> tuple[Tensor, ...]:
        """Return the padded inputs [n, b, …], their targets, and each sample's weight in the loss
        (see `padded`), on the device.
        """
        chosen, sample_weights = padded(batches)
        return tuple(
            tensor.to(self._device)
            for tensor in (self._inputs[chosen], self._targets[chosen], sample_weights)
        )

    def _outputs(
        self,
        weights: Tensor,
        inputs: Tensor,
        layers: dict[str, tuple[Tensor, Tensor]] | None = None,
    ) -> Tensor:
        """Run the n models `weights` on their inputs [n, b, …], and return float32 [n, b, k]. If
        `layers` is given, store each linear layer's input and output in it.
        """
        views = self._layout.stacked(weights)  # by name: each tensor of all n models, [n, …]
        beside = None  # a `Beside` whose linear layer comes next in the loop
        # The model's `forward` has the weights of only one peer. So walk through its layers, and
        # compute each for all n peers. Keep duplicates: a layer without weights may occur twice.
        for name, layer in self._model.named_modules(remove_duplicate=False):
            if isinstance(layer, Beside):
                beside = layer
            elif isinstance(layer, nn.Linear):
                # [n, samples, in] @ [n, in, out] gives [n, samples, out].
                matrix = views[f"{name}.weight"].transpose(1, 2)
                bias = views.get(f"{name}.bias")
                flat = inputs.flatten(1, -2)  # Linear works on the last of any dimensions
                flat = (
                    torch.bmm(flat, matrix)
                    if bias is None
                    else torch.baddbmm(bias[:, None], flat, matrix)
                )
                outputs = flat.view(*inputs.shape[:-1], -1)
                # For DP-SGD, `weights` is not tracked by autograd. The loss is differentiated with
                # respect to each linear layer's outputs instead.
                if layers is not None:
                    layers[name] = inputs, outputs.requires_grad_()
                inputs = outputs if beside is None else beside.joined(inputs, outputs)
                beside = None
            elif isinstance(layer, SiteIntercepts):
                inputs = inputs + layer.chosen(views[f"{name}.intercepts"])[:, None]
            elif isinstance(layer, nn.Flatten):
                inputs = inputs.flatten(2)  # keep the dimensions of the peers and the samples
            elif not isinstance(layer, nn.Sequential):
                inputs = layer(inputs)
        return inputs

    def module(self, x: Tensor) -> nn.Module:
        self._layout.assign(self._model, x[0])
        return self._model

    def evaluate(
        self, x: Tensor, inputs: Inputs, labels: Tensor, *, keeps: bool = False
    ) -> list[Evaluation]:
        evaluations: list[Evaluation] = []
        # Inputs that are no tensor are read from the disk, and too large for many peers at once.
        if not isinstance(inputs, Tensor):
            return [
                evaluate(
                    self.module(row[None]), inputs, labels, objective=self._objective, keeps=keeps
                )
                for row in x
            ]
        # To limit the memory, evaluate a few models at a time, and if needed a portion of the
        # samples at a time.
        for models in torch.split(x.to(self._device), max(1, EVALUATED_AT_ONCE // len(labels))):
            with torch.no_grad(), self._objective.computing(self._device):
                portions = torch.split(inputs, self._samples_at_once(len(models)) or len(inputs))
                moved = (portion.to(self._device) for portion in portions)
                portion_outputs = [
                    self._outputs(models, portion.expand(len(models), *portion.shape))
                    for portion in moved
                ]
            outputs = torch.cat(portion_outputs, 1).cpu()
            losses = self._objective.losses(outputs, labels.expand(len(models), *labels.shape))
            # None for a task without an accuracy, such as regression.
            is_correct = self._objective.task.correct(outputs, labels)
            correct_counts = (
                [None] * len(models) if is_correct is None else is_correct.sum(1).tolist()
            )
            mean_losses = losses.double().mean(1).tolist()
            for correct_count, loss, peer_outputs in zip(
                correct_counts, mean_losses, outputs, strict=True
            ):
                predictions = None
                if keeps:
                    kept = KeptOutputs(labels)
                    kept.add(peer_outputs)
                    predictions = kept.predictions()
                accuracy = None if correct_count is None else correct_count / len(labels)
                evaluations.append(Evaluation(accuracy, loss, len(labels), predictions=predictions))
        return evaluations

    def _samples_at_once(self, peers: int) -> int:
        """Return how many samples `peers` peers may evaluate at a time; 0 means all samples."""
        first = next(self._model.children(), None)
        if not isinstance(first, Bends):
            return 0
        return max(1, FEATURES_AT_ONCE // (peers * first.features))

    def state(self) -> dict[str, Tensor]:
        return {}

    def restore(self, state: dict[str, Tensor]) -> None:
        pass


class ValuesOnly:
    """A stub for the model `values`: numbers that the algorithm `consensus` only averages."""

    def __init__(self, model: nn.Module, layout: Layout) -> None:
        self._model = model
        self._layout = layout

    def gradients_and_losses(self, x: Tensor, batches: Sequence[Tensor]) -> tuple[Tensor, Tensor]:
        raise LearnerError("job", Message("values have no gradient", "take algorithm consensus"))

    def clipped_sums(
        self, x: Tensor, batches: Sequence[Tensor], clip: float
    ) -> tuple[Tensor, Tensor]:
        return self.gradients_and_losses(x, batches)

    def module(self, x: Tensor) -> nn.Module:
        self._layout.assign(self._model, x[0])
        return self._model

    def evaluate(
        self, x: Tensor, inputs: Inputs, labels: Tensor, *, keeps: bool = False
    ) -> list[Evaluation]:
        return []

    def state(self) -> dict[str, Tensor]:
        return {}

    def restore(self, state: dict[str, Tensor]) -> None:
        pass


def is_plain(model: nn.Module) -> bool:
    """Whether a model is a sequence of plain layers with trainable, unshared float32 weights."""
    layers = list(model.modules())
    parameters = list(model.named_parameters(remove_duplicate=False))
    return (
        isinstance(model, nn.Sequential)
        and all(type(layer) in PLAIN for layer in layers)
        and all(
            (layer.start_dim, layer.end_dim) == (1, -1)
            for layer in layers
            if isinstance(layer, nn.Flatten)
        )
        and all(p.requires_grad and p.dtype == torch.float32 for _, p in parameters)
        and len({id(p) for _, p in parameters}) == len(parameters)
        and not any(map(has_hooks, layers))
    )


def flattens_first(model: nn.Module, input_shape: tuple[int, ...]) -> bool:
    """Whether the linear layers of a plain model get one vector for each sample."""
    return len(input_shape) == 1 or isinstance(next(model.children(), None), nn.Flatten)


def padded(batches: Sequence[Tensor]) -> tuple[Tensor, Tensor]:
    """Pad n batches to the same length b. Return the indices, int64 [n, b], and each sample's
    weight in the loss, float32 [n, b]: 1 / the batch's length, or 0 for padding."""
    lengths = torch.tensor([batch.shape[0] for batch in batches])[:, None]
    chosen = torch.nn.utils.rnn.pad_sequence(list(batches), batch_first=True)
    return chosen, (torch.arange(chosen.shape[1]) < lengths) / lengths.clamp(min=1)
