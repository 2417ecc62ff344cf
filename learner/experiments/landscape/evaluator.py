"""The evaluator for built-in jobs, and the interface that it shares with the one for scripts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol, TypeVar

import torch
from torch import Tensor, nn

from learner import seeds
from learner.data import dataset as data
from learner.data.disk.readers import select
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.settings import Job
from learner.lab.run import peer_samples
from learner.model import networks
from learner.model.vector import Layout
from learner.training.assembly import model_for
from learner.training.evaluation import Evaluation
from learner.training.gradients import ManyPeers, OneModule, is_plain
from learner.training.objective import Objective

HELD_OUT = "held-out"
SAMPLES = 500  # the default limit of the samples on which a loss is computed
AT_ONCE = 64  # the most vectors that callers evaluate at a time

Samples = tuple[Tensor, Tensor]  # (inputs, targets)
SamplesT = TypeVar("SamplesT")


class ModelLosses(Protocol[SamplesT]):
    """What a landscape needs of an evaluator. Each one has its own type of samples, SamplesT."""

    job: Job
    layout: Layout

    def samples(self, on: str = HELD_OUT, limit: int = SAMPLES) -> SamplesT:
        """Select at most `limit` samples. `on` is "held-out", or "peer:K" for the training samples
        of peer K, from 0. Raises LearnerError.
        """

    def describe(self, samples: SamplesT) -> str:
        """Describe the samples for the user, as in '500 samples'."""

    def evaluate(self, vectors: Tensor, samples: SamplesT) -> list[Evaluation]:
        """Return each vector's accuracy and loss; vectors float32 [k, d]."""


def peer_in(on: str, peers: int) -> int:
    """Return the number in `peer:3`. Raises LearnerError (job) unless there is such a peer."""
    word, _, number = on.partition(":")
    if word != "peer" or not number.isdecimal() or int(number) >= peers:
        known = f"{HELD_OUT}, peer:0 to peer:{peers - 1}"
        raise LearnerError("job", f"{on!r} names no samples; known: {known}")
    return int(number)


class Evaluator:
    """Implements `ModelLosses`, and also gives the gradients that the measures need."""

    def __init__(
        self,
        job: Job,
        data_dir: str = "",
        *,
        source: str = "",
        own: OwnTable | None = None,
        run: Path | None = None,
        bases_dir: str = "",
    ) -> None:
        """Load the job's data and build its network. Raises LearnerError if either is unusable.

        The keywords are for a real peer. `source` replaces the job's data source, and `own` has the
        owner's settings for reading it. `run` is the folder of the run whose held-out records are
        used, and `bases_dir` the folder of bases.
        """
        self.job = job
        self.dataset = data.load_job(job, source, data_dir, own, run, bases_dir=bases_dir)
        if not len(self.dataset.y_test):
            raise LearnerError("job", "this job has no data, so its models have no loss")
        self.parts = peer_samples(job, self.dataset)  # the indices of each peer's training samples
        self.objective = Objective.of(job)
        shape = self.dataset.input_shape
        self.model: nn.Module = model_for(job, self.dataset)
        self.layout = networks.layout_of(self.model, job.model, shape)
        no_training_data = torch.empty(0, *shape), torch.empty(0, dtype=torch.long)
        # These classes of the trainer only evaluate here. `ManyPeers` takes many vectors at once,
        # but needs a sequence of simple layers (`is_plain`). `OneModule` loads one at a time.
        self._compute: ManyPeers | OneModule = (
            ManyPeers(self.model, self.layout, *no_training_data, self.objective)
            if is_plain(self.model)
            else OneModule(
                self.model, self.layout, *no_training_data, torch.get_rng_state(), self.objective
            )
        )

    def samples(self, on: str = HELD_OUT, limit: int = SAMPLES) -> Samples:
        """Choose at random, but the same samples in every call, so that losses are comparable."""
        dataset = self.dataset
        x = dataset.x_test
        y = dataset.y_test
        chosen = torch.arange(len(dataset.y_test))
        if on != HELD_OUT:
            x = dataset.x_train
            y = dataset.y_train
            chosen = self.parts[peer_in(on, len(self.parts))]
        random = seeds.generator(self.job.seed, seeds.SHARED, f"samples {on}")
        kept = chosen[torch.randperm(len(chosen), generator=random)[:limit].sort().values]
        inputs = select(x, kept)
        if not isinstance(inputs, Tensor):  # they are on disk; epoch 0 has no augmentation
            inputs = inputs.read(torch.arange(len(kept)), 0)
        return inputs, y[kept]

    def describe(self, samples: Samples) -> str:
        return f"{len(samples[1])} samples"

    def evaluate(self, vectors: Tensor, samples: Samples) -> list[Evaluation]:
        if isinstance(self._compute, ManyPeers):
            return self._compute.evaluate(vectors, *samples)
        return [self._compute.evaluate(row[None], *samples)[0] for row in vectors]

    def loss(self, vector: Tensor, samples: Samples) -> float:
        """The mean loss of one vector, float32 [d]."""
        (evaluation,) = self.evaluate(vector[None], samples)
        assert evaluation.loss is not None
        return evaluation.loss

    @contextmanager
    def module(self, vector: Tensor) -> Iterator[nn.Module]:
        """The job's network with these weights, float32 [d], in evaluation mode."""
        self.layout.assign(self.model, vector)
        self.model.eval()
        try:
            yield self.model
        finally:
            self.model.zero_grad()

    def gradient(self, vector: Tensor, samples: Samples) -> Tensor:
        """The loss's gradient, float32 [d]; 0 for buffers."""
        x, y = samples
        with self.module(vector) as model:
            parameters = [p for p in model.parameters() if p.requires_grad]
            loss = self.objective.loss(model(x), y)
            gradients = dict(zip(parameters, torch.autograd.grad(loss, parameters), strict=True))
            # The flat vector begins with all parameters, also the frozen ones, which get zeros.
            ordered = map(model.get_parameter, self.layout.names[: self.layout.parameters])
            rows = [gradients.get(p, torch.zeros_like(p)).flatten() for p in ordered]
        flat = torch.zeros(self.layout.dimension)
        gradient = torch.cat(rows)
        flat[: len(gradient)] = gradient
        return flat
