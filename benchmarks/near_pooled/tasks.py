"""The tasks: each is the model, the optimizer, the schedule and the loop of an ordinary script.

Nothing here knows of gossipd. The learning rates were chosen by pooled training alone.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy
import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.optim import Optimizer

from benchmarks.near_pooled import lora, records
from benchmarks.near_pooled.records import Records


def cnn(norm: Callable[[int], nn.Module] = nn.Identity) -> nn.Module:
    """Two convolutions and two linear layers, for digits."""
    return nn.Sequential(
        nn.Conv2d(1, 8, 3),
        norm(8),
        nn.ReLU(),
        nn.Conv2d(8, 16, 3, stride=2),
        norm(16),
        nn.ReLU(),
        nn.Flatten(),
        nn.Linear(400, 32),
        nn.ReLU(),
        nn.Linear(32, 10),
    )


def bag_of_words() -> nn.Module:
    """The mean of the words' embeddings, and a linear layer."""
    embedding = nn.EmbeddingBag(records.WORD_BUCKETS, 48, padding_idx=0)
    return nn.Sequential(embedding, nn.Linear(48, records.TOPICS))


def mlp(width: int = 64) -> nn.Module:
    """Two hidden layers, for the regression."""
    return nn.Sequential(
        nn.Linear(records.FEATURES, width),
        nn.ReLU(),
        nn.Linear(width, width),
        nn.ReLU(),
        nn.Linear(width, 1),
        nn.Flatten(0),
    )


class Recurrent(nn.Module):
    """A GRU that reads a digit in seven strips of two rows."""

    def __init__(self) -> None:
        super().__init__()
        self.gru = nn.GRU(28, 32, batch_first=True)
        self.head = nn.Linear(32, 10)

    def forward(self, images: Tensor) -> Tensor:
        _, last_state = self.gru(images.view(-1, 7, 28))
        logits: Tensor = self.head(last_state[0])
        return logits


class Transformer(nn.Module):
    """Two causal layers that predict the next character."""

    def __init__(self, width: int = 32) -> None:
        super().__init__()
        self.characters = nn.Embedding(records.CHARACTERS, width)
        self.places = nn.Parameter(torch.zeros(records.CONTEXT, width))
        self.layers = nn.ModuleList(
            nn.TransformerEncoderLayer(width, 2, 2 * width, 0.0, batch_first=True, norm_first=True)
            for _ in range(2)
        )
        self.head = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, records.CHARACTERS))
        self.mask = nn.Transformer.generate_square_subsequent_mask(records.CONTEXT)

    def forward(self, text: Tensor) -> Tensor:
        hidden = self.characters(text) + self.places
        for layer in self.layers:
            hidden = layer(hidden, self.mask, is_causal=True)
        logits: Tensor = self.head(hidden)
        return logits


def adamw(model: nn.Module, rate: float) -> Optimizer:
    """AdamW with PyTorch's defaults."""
    return torch.optim.AdamW(model.parameters(), rate, fused=True)


def adam(model: nn.Module, rate: float) -> Optimizer:
    """Adam with PyTorch's defaults."""
    return torch.optim.Adam(model.parameters(), rate, fused=True)


def sgd(model: nn.Module, rate: float) -> Optimizer:
    """SGD with momentum."""
    return torch.optim.SGD(model.parameters(), rate, momentum=0.9, fused=True)


def linear(progress: float) -> float:
    """The share of the learning rate, from 1 to 0."""
    return 1 - progress


def cosine(progress: float) -> float:
    """The same along a cosine."""
    return (1 + math.cos(math.pi * progress)) / 2


def warm_up(progress: float) -> float:
    """Rises for a tenth of the steps, and then falls to 0."""
    return min(10 * progress, (1 - progress) / 0.9)


def cross_entropy(logits: Tensor, targets: Tensor) -> Tensor:
    """The mean over all records, and over all places of a text."""
    return functional.cross_entropy(logits.flatten(0, -2), targets.flatten())


@dataclass(frozen=True, slots=True)
class Task:
    """One script. Its score is the accuracy in per cent, or the loss if it `scores_loss`."""

    load: Callable[[Path, int, int], Records]  # from the data folder, the owners and the seed
    model: Callable[[], nn.Module]
    rate: float
    optimizer: Callable[[nn.Module, float], Optimizer] = adamw
    schedule: Callable[[float], float] = linear
    loss: Callable[[Tensor, Tensor], Tensor] = cross_entropy
    batch: int = 32
    clip: float = 0.0  # the largest norm of a gradient; 0: any
    scores_loss: bool = False
    is_iid: bool = False


TASKS = {
    "words": Task(records.bags_of_words, bag_of_words, 0.03),
    "cnn": Task(records.digits, cnn, 0.003),
    "batch-norm": Task(records.digits, partial(cnn, nn.BatchNorm2d), 0.003),
    "transformer": Task(
        records.source_code, Transformer, 0.01, batch=8, clip=1.0, scores_loss=True
    ),
    "gru": Task(records.digits, Recurrent, 0.01, adam, warm_up, clip=1.0),
    "regression": Task(
        records.measurements, mlp, 0.01, adam, cosine, functional.mse_loss, scores_loss=True
    ),
    "sgd": Task(records.digits, cnn, 0.03, sgd, cosine),
    "iid": Task(partial(records.digits, alpha=100.0), cnn, 0.003, is_iid=True),
    "lora": Task(lora.encoded_questions, lora.UpperHalf, 0.003, lora.optimizer, batch=16, clip=1.0),
}


class Script:
    """The training of one owner. All owners with the same seed begin with the same weights."""

    def __init__(
        self,
        task: Task,
        data: Records,
        owner: int,
        *,
        steps: int,
        seed: int,
        rate_factor: float = 1.0,
    ) -> None:
        torch.manual_seed(seed)
        self.model = task.model().train()
        self.weights = [weight for weight in self.model.parameters() if weight.requires_grad]
        self.optimizer = task.optimizer(self.model, task.rate)
        self.optimizers = [self.optimizer]
        self.rows = data.parts[owner]
        self.samples = len(self.rows)
        self._schedule = torch.optim.lr_scheduler.LambdaLR(
            self.optimizer, lambda step: rate_factor * task.schedule(step / steps)
        )
        self._task = task
        self._data = data
        self._random = numpy.random.default_rng([seed, owner])

    def step(self) -> Tensor:
        """Take one optimizer step on a random batch. Returns its loss."""
        task = self._task
        rows = torch.from_numpy(self.rows[self._random.integers(len(self.rows), size=task.batch)])
        self.optimizer.zero_grad()
        loss = task.loss(self.model(self._data.x[rows]), self._data.y[rows])
        torch.autograd.backward(loss)
        if task.clip:
            nn.utils.clip_grad_norm_(self.weights, task.clip, foreach=True)
        self.optimizer.step()
        self._schedule.step()
        return loss.detach()

    def score(self) -> float | None:
        """The score on the test records; None if training has diverged."""
        with torch.no_grad():
            outputs = self.model.eval()(self._data.test_x)
        self.model.train()
        if not outputs.isfinite().all():
            return None
        if self._task.scores_loss:
            return float(self._task.loss(outputs, self._data.test_y))
        return 100 * float((outputs.argmax(1) == self._data.test_y).double().mean())
