"""Builds the built-in trainer from a job and a data set.

A real peer calls `one_peer`, and the laboratory calls `many_peers`. This module also computes the
digests and marks that peers compare.
"""

from __future__ import annotations

import dataclasses
import hashlib
import json
import logging
import math
from collections.abc import Callable, Iterable, Sequence

import torch
from torch import Tensor, nn

from gossipd.bases.adapters import ORIGINALS
from gossipd.inputs.limits import beyond_memory
from gossipd.inputs.networks import WEIGHT_BYTES
from gossipd.inputs.site_intercepts import at_site
from gossipd.messages import Message
from gossipd.script.model.frozen import hash_tensor
from gossipd.script.optimization.batch_norm import batch_norms
from learner import seeds
from learner.aggregation.distances import exact_norm
from learner.aggregation.mean import exact_sum
from learner.data import partition
from learner.data.batches import Batches, SecretBatches
from learner.data.dataset import Dataset
from learner.data.poisson import PoissonBatches
from learner.data.read_ahead import UpcomingBatches
from learner.errors import LearnerError
from learner.job import settings
from learner.job.settings import Job
from learner.model import networks as models
from learner.model.trained_part import of_base, still_buffers, still_layers
from learner.model.vector import Layout
from learner.privacy.budget import job_noise_schedule
from learner.privacy.randomness import Randomness, Repeatable
from learner.training.accelerated import Accelerated
from learner.training.device import CPU, choose
from learner.training.gradients import (
    Computation,
    ManyPeers,
    OneModule,
    ValuesOnly,
    flattens_first,
    is_plain,
)
from learner.training.local_training import LocalTraining
from learner.training.objective import Objective
from learner.training.optimizers import Penalty
from learner.training.private_gradients import PrivateGradients, check_layers
from learner.training.trainer import Trainer

logger = logging.getLogger("learner")

ORIGINAL = f"{ORIGINALS}original"  # the weight under an adapter

Admit = Callable[[nn.Module, Layout], None]


def one_peer(
    job: Job,
    dataset: Dataset,
    part: int,
    device: str = "cpu",
    random: Randomness | None = None,
    *,
    admit: Admit | None = None,
) -> Trainer:
    """Build the trainer of one peer, with the job's initial model. `device` is the setting
    `learner.device`. For `random` and `admit`, see `one_peer_on`. Raises LearnerError.
    """
    chosen = choose(device)
    logger.info("computing on %s", chosen)
    samples = partition.take(dataset, job.partition, part, job.seed)
    return one_peer_on(job, samples, part, chosen, random, admit=admit)


def one_peer_on(
    job: Job,
    samples: Dataset,
    part: int,
    device: torch.device = CPU,
    random: Randomness | None = None,
    *,
    admit: Admit | None = None,
) -> Trainer:
    """Build the trainer of one peer that trains on all of `samples`. Raises LearnerError.

    `admit` sees the model before any copy of it is made, and may refuse it.

    A real peer passes `random`, its source of secret random numbers. In a private job, the caller
    must then set the noise. The laboratory passes None: random numbers then follow from the job's
    seed, and the noise is set here.
    """
    model = model_for(job, samples, part)
    try:
        model.to(device)
    except TypeError as error:  # Apple's GPU has no float64
        reason = f"the model cannot be moved to {device}: {error}"
        raise LearnerError("model", Message(reason, 'set learner.device = "cpu"')) from error
    layout = models.layout_of(model, job.model, samples.input_shape)
    if admit is not None:
        admit(model, layout)
    frozen = layout.frozen(model)
    is_live = random is not None
    source = random or Repeatable(seeds.generator(job.seed, part, "noise"))
    count = len(samples.y_train)
    batches = _batches(job, count, part, source, is_live=is_live)
    x = samples.x_train
    batch = min(job.training.batch_size, count)
    if shortage := beyond_memory(4 * batch * math.prod(samples.input_shape)):
        message = Message(
            f"a batch of {batch:,} samples needs {shortage}", "lower training.batch_size"
        )
        raise LearnerError("job", message)
    # Samples that are not one tensor are read from disk, ahead of the steps that need them.
    inputs = x if isinstance(x, Tensor) else UpcomingBatches(x, batches)
    dropout = seeds.generator(job.seed, part, "dropout").get_state()
    computation_class = OneModule if device == CPU else Accelerated
    compute: Computation = computation_class(
        model, layout, inputs, samples.y_train, dropout, Objective.of(job), secret=random
    )
    if job.privacy.active:
        check_layers(model)
        compute = PrivateGradients(compute, layout, source, job, frozen)
    normalizing = batch_norms([model], layout.tensors(model))
    still = {part for layer in still_layers(model) for part in layer.modules()}
    trainer = Trainer(
        layout.flatten(model)[None],
        layout=layout,
        compute=compute,
        batches=[batches],
        samples=[count],
        optimizer=_optimizer(job),
        training=_training(job),
        frozen=frozen,
        penalty=_penalty(job, layout, [samples.y_train], samples.classes, device),
        shares=_multipliers(job, model, layout, device) if job.model.tunes_base else None,
        batch_norms=[layer for layer in normalizing if layer not in still],
    )
    if job.privacy.active and not is_live:
        trainer.use_noise(*_noise(job, [count]))
    return trainer


def model_for(job: Job, data: Dataset, part: int = 0) -> nn.Module:
    """The job's initial model for these data. Raises LearnerError."""
    shape = data.input_shape
    columns = job.data.columns
    model = models.build(
        job.model, shape, data.classes, job.seed, part, columns=columns, bases_dir=data.bases_dir
    )
    return at_site(model, data.site)


def many_peers(
    job: Job,
    dataset: Dataset,
    parts: Sequence[Tensor],
    *,
    singly: bool = False,
    device: torch.device = CPU,
) -> list[Trainer]:
    """Build the trainers of the laboratory's peers. `parts` has each peer's sample indices, int64.

    If the model allows it, one trainer computes all peers at once. Otherwise, or if `singly` is
    true, each peer gets its own trainer. Raises LearnerError.
    """
    if job.model.name == "values" and not singly:
        return [_values(job, len(parts))]
    model = model_for(job, dataset)
    weights = sum(weight.numel() for weight in model.parameters())
    if shortage := beyond_memory(len(parts) * weights * WEIGHT_BYTES):
        raise LearnerError(
            "job",
            Message(
                f"{len(parts):,} peers with {weights:,} weights each need {shortage}",
                "lower partition.parts, or take a smaller model",
            ),
        )
    # One batched computation needs layers without randomness or statistics, and the same number of
    # steps at all peers. With privacy, each linear layer must also get one vector for each sample.
    can_stack = is_plain(model) and not job.training.local_epochs
    if job.privacy.active:
        can_stack = can_stack and flattens_first(model, dataset.input_shape)
    x = dataset.x_train
    if singly or not can_stack or len(parts) == 1 or not isinstance(x, Tensor):
        return [
            one_peer_on(job, dataset.only(part), peer, device) for peer, part in enumerate(parts)
        ]
    layout = models.layout_of(model, job.model, dataset.input_shape)
    initial = layout.flatten(model.to(device)).repeat(len(parts), 1)
    source = Repeatable(seeds.generator(job.seed, seeds.SHARED, "noise"))
    batches = [_batches(job, part, peer, source) for peer, part in enumerate(parts)]
    compute: Computation = ManyPeers(model, layout, x, dataset.y_train, Objective.of(job))
    if job.privacy.active:
        compute = PrivateGradients(compute, layout, source, job)
        compute.use_noise(_noise(job, [len(part) for part in parts]), initial)
    return [
        Trainer(
            initial,
            layout=layout,
            compute=compute,
            batches=batches,
            samples=[len(part) for part in parts],
            optimizer=_optimizer(job),
            training=_training(job),
            penalty=_penalty(
                job, layout, (dataset.y_train[part] for part in parts), dataset.classes, device
            ),
        )
    ]


def _values(job: Job, count: int) -> Trainer:
    """Build a trainer for the model `values`: plain numbers that are only averaged."""
    modules = [models.values(part, **job.model.options) for part in range(count)]
    layout = Layout.of(modules[0], job.model.buffers)
    return Trainer(
        torch.stack([layout.flatten(model) for model in modules]),
        layout=layout,
        compute=ValuesOnly(modules[0], layout),
        batches=[],
        samples=[1] * count,
        optimizer=job.optimizer,
        training=job.training,
    )


def compatibility_digest(layout: Layout, dataset: Dataset, x: Tensor) -> str:
    """Compute the digest that peers of all releases compare before they mix. It covers the layout,
    the class names, and either the base or the frozen weights of the model x, float32 [d].
    """
    body = dataset.base.digest if dataset.base else frozen_mark(layout, x)
    # Earlier releases may take other layers for the head. If the head is personal, they then send
    # other layers, so the digests must differ.
    head = "another head" if layout.has_other_head else ""
    compared = [item for item in (dataset.class_names, body, head) if item]
    if not compared:
        return layout.digest
    words = json.dumps([layout.digest, *compared]).encode()
    return hashlib.sha256(words).hexdigest()[:16]


def describe(layout: Layout, dataset: Dataset, x: Tensor) -> str:
    """Describe a model for the owner: '6 tensors, 9,098 values, classes cat, dog'."""
    mark = frozen_mark(layout, x)
    names = ", ".join(dataset.class_names)
    texts = [layout.text, f"frozen weights {mark}" if mark else "", names and f"classes {names}"]
    return ", ".join(text for text in texts if text)[:120]


def frozen_mark(layout: Layout, x: Tensor) -> str:
    """Return one short mark of all frozen weights, which ignores rounding errors. Return '' if
    the vector has no weights that `model.trained` freezes.

    This mark is weak: fine-tuning hardly changes it. It is kept for peers of earlier releases.
    Newer peers also compare `frozen_marks`, which has one for each tensor.
    """
    if not layout.fixed:
        return ""
    fixed = x[layout.trained - layout.fixed : layout.trained].cpu()
    norm = exact_norm(fixed)
    # The difference between the sums at even and at odd indices tells equal norms apart.
    balance = (exact_sum(fixed[::2]) - exact_sum(fixed[1::2])) / (norm or 1.0)
    return f"{norm:.3g}/{balance:.1f}"


def frozen_marks(job: Job, trainer: LocalTraining) -> tuple[str, ...]:
    """Return a mark for each weight that `model.trained` freezes (`gossipd.script.model.frozen`).

    A base needs no marks, because the job has its digest.
    """
    if not job.model.freezes:
        return ()
    module = trainer.module()
    sent = set(trainer.layout.names)
    tensors: dict[str, Tensor] = {n: w for n, w in module.named_parameters() if not w.requires_grad}
    if not job.model.freezes_as_released:
        # Unlike earlier releases, also mark the frozen layers' buffers that are not sent. Skip
        # those outside the state_dict: the model's code computes them, with rounding errors.
        still = (still_buffers(module) & module.state_dict().keys()) - sent
        buffers = module.named_buffers()
        tensors |= {n: buffer for n, buffer in buffers if n in still and buffer.is_floating_point()}
    return tuple(
        hash_tensor(name.replace(ORIGINAL, "weight"), tensor) for name, tensor in tensors.items()
    )


def _multipliers(job: Job, model: nn.Module, layout: Layout, device: torch.device) -> Tensor:
    """Return a factor of the learning rate for each trained value: 1 for the head, and
    `optimizer.base_share` or its default for the base.
    """
    base_multiplier = job.optimizer.base_share or settings.BASE_SHARES[job.model.trained]
    if job.algorithm.name == "gtadam" and base_multiplier != 1:
        reason = "gtadam moves the base as fast as the head"
        raise LearnerError(
            "job", Message(reason, "take dpsgd, or a low lr and optimizer.base_share = 1")
        )
    lr_multipliers = torch.ones(layout.dimension, device=device)
    names = of_base(model)
    for entry, view in zip(layout.entries, layout.parts(lr_multipliers), strict=True):
        if entry.name in names:
            view.fill_(base_multiplier)
    return lr_multipliers[: layout.trained]


def _noise(job: Job, counts: Sequence[int]) -> list[float]:
    """Return the noise multiplier for each simulated peer, from its number of records in `counts`.
    Raises LearnerError (job).
    """
    noise_by_count = {count: job_noise_schedule(job, count).noise for count in set(counts)}
    return [noise_by_count[count] for count in counts]


def _optimizer(job: Job) -> settings.Optimizer:
    """A private job does not clip its gradients a second time, because their norm is mostly the
    norm of the noise.
    """
    if not job.privacy.active:
        return job.optimizer
    return dataclasses.replace(job.optimizer, clip_norm=0.0)


def _training(job: Job) -> settings.Training:
    """A private job ignores `passes`, because its noise is chosen for a fixed number of steps and a
    fixed batch size.
    """
    return dataclasses.replace(job.training, passes=0) if job.privacy.active else job.training


def _penalty(
    job: Job, layout: Layout, targets: Iterable[Tensor], outputs: int, device: torch.device = CPU
) -> Penalty | None:
    return Penalty(job, layout, list(targets), outputs, device) if job.optimizer.penalty else None


def _batches(
    job: Job, samples: int | Tensor, part: int, random: Randomness, *, is_live: bool = False
) -> Batches | PoissonBatches:
    """`samples` is the peer's number of samples, or their indices."""
    training = job.training
    if job.privacy.active:
        return PoissonBatches(samples, training.batch_size, random.uniform, has_secrets=is_live)
    # Batches from the job's seed would repeat an update when a round is trained again. Two masked
    # sums with different members could then reveal that update.
    if job.privacy.secure_aggregation and is_live:
        return SecretBatches(samples, training.batch_size, random.uniform)
    generator = seeds.generator(job.seed, part, "batches")
    return Batches(samples, training.batch_size, generator, shuffle=training.shuffle)
