"""The tasks: each is the model, the optimizer, the schedule and the loop of an ordinary script.

Nothing here knows of gossipd. The learning rates are usual ones, and were not tuned.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from pathlib import Path

import numpy
import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.optim import Optimizer

from benchmarks.quality import normalized, records
from benchmarks.quality.records import Records

OWNERS = 4
STEPS = 600


def perceptron(*widths: int) -> nn.Module:
    """Linear layers with ReLU, for ten classes."""
    hidden = (layer for pair in pairwise(widths) for layer in (nn.Linear(*pair), nn.ReLU()))
    return nn.Sequential(nn.Flatten(), *hidden, nn.Linear(widths[-1], 10))


deep_perceptron = partial(perceptron, 196, 32, 32, 32)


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


class Transformer(nn.Module):
    """Causal layers that predict the next character."""

    def __init__(self, width: int = 32, *, depth: int = 2, heads: int = 2) -> None:
        super().__init__()
        self.characters = nn.Embedding(records.CHARACTERS, width)
        self.places = nn.Parameter(torch.zeros(records.CONTEXT, width))
        self.layers = nn.ModuleList(
            nn.TransformerEncoderLayer(
                width, heads, 2 * width, 0.0, batch_first=True, norm_first=True
            )
            for _ in range(depth)
        )
        self.head = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, records.CHARACTERS))
        self.mask = nn.Transformer.generate_square_subsequent_mask(records.CONTEXT)

    def forward(self, text: Tensor) -> Tensor:
        hidden = self.characters(text) + self.places
        for layer in self.layers:
            hidden = layer(hidden, self.mask, is_causal=True)
        logits: Tensor = self.head(hidden)
        return logits


class InBfloat16(nn.Module):
    """A perceptron whose weights have 16 bits."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = perceptron(196, 32).bfloat16()

    def forward(self, pictures: Tensor) -> Tensor:
        logits: Tensor = self.layers(pictures.bfloat16())
        return logits.float()


class OneHeadPerOwner(nn.Module):
    """One hidden layer, and a head for each owner's task."""

    def __init__(self) -> None:
        super().__init__()
        self.body = nn.Sequential(nn.Linear(records.LABEL_FEATURES, 64), nn.ReLU())
        self.heads = nn.ModuleList(nn.Linear(64, records.LABEL_CLASSES) for _ in range(OWNERS))

    def forward(self, inputs: Tensor) -> Tensor:
        hidden = self.body(inputs)
        return torch.stack([head(hidden) for head in self.heads], 1)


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


def constant(progress: float) -> float:
    """Keep the rate."""
    return 1.0


def cross_entropy(logits: Tensor, targets: Tensor) -> Tensor:
    """The mean over all records, and over all places of a text."""
    return functional.cross_entropy(logits.flatten(0, -2), targets.flatten())


def accuracy(logits: Tensor, targets: Tensor) -> float:
    """In per cent."""
    return 100 * float((logits.argmax(-1) == targets).double().mean())


def dice(logits: Tensor, masks: Tensor) -> float:
    """The Dice coefficient of all pixels, in per cent."""
    found = logits.argmax(-1)
    return 200 * float((found * masks).sum() / (found.sum() + masks.sum()))


@dataclass(frozen=True, slots=True)
class Task:
    """One script. Its result is its `score`, or the loss if it `scores_loss`."""

    load: Callable[[Path, int, int], Records]  # from the data folder, the owners and the seed
    model: Callable[[], nn.Module]
    rate: float
    optimizer: Callable[[nn.Module, float], Optimizer] = adamw
    schedule: Callable[[float], float] = linear
    loss: Callable[[Tensor, Tensor], Tensor] = cross_entropy
    batch: int = 32
    clip: float = 0.0  # the largest norm of a gradient; 0: any
    score: Callable[[Tensor, Tensor], float] = accuracy
    scores_loss: bool = False
    owners: int = OWNERS
    steps: int = STEPS


digits = records.pictures
fashion = partial(records.pictures, is_fashion=True)
_of_ten = partial(Task, model=deep_perceptron, rate=0.02, optimizer=sgd, batch=16, owners=10)
_of_three_alike = partial(
    Task, partial(digits, alpha=1000), partial(perceptron, 196, 64, 64), batch=16, owners=3
)
TASKS = {
    "one-class": _of_ten(partial(fashion, classes=1)),
    "two-classes": _of_ten(partial(fashion, classes=2)),
    "dirichlet": _of_ten(partial(fashion, alpha=0.5)),
    "adam-one-class": _of_ten(partial(digits, classes=1), rate=0.002, optimizer=adam),
    "short-sgd": Task(digits, deep_perceptron, 0.01, sgd, steps=240),
    "fast-sgd": Task(digits, deep_perceptron, 0.1, sgd),
    "fresh-sgd": Task(digits, deep_perceptron, 0.1, sgd),
    "fast-adam": Task(digits, deep_perceptron, 0.03),
    "disjoint": Task(
        partial(digits, classes=1), partial(perceptron, 196, 128), 0.003, schedule=constant
    ),
    "cnn": Task(digits, cnn, 0.003, batch=16, steps=420),
    "batch-norm": Task(digits, partial(cnn, nn.BatchNorm2d), 0.003, batch=16, steps=420),
    "words": Task(records.bags_of_words, bag_of_words, 0.03, steps=420),
    "transformer": Task(
        records.source_code, Transformer, 0.01, batch=8, clip=1.0, scores_loss=True, steps=420
    ),
    "rmsprop": Task(
        partial(fashion, classes=2),
        partial(perceptron, 196, 64),
        0.001,
        lambda model, rate: torch.optim.RMSprop(model.parameters(), rate),
        owners=5,
    ),
    "nesterov": Task(
        partial(fashion, alpha=0.3),
        lambda: nn.Sequential(
            nn.Flatten(), nn.Linear(196, 48), nn.LayerNorm(48), nn.GELU(), nn.Linear(48, 10)
        ),
        0.05,
        lambda model, rate: torch.optim.SGD(
            model.parameters(), rate, 0.9, weight_decay=5e-4, nesterov=True
        ),
        owners=3,
    ),
    "plain-sgd": Task(
        records.measurements,
        mlp,
        0.05,
        lambda model, rate: torch.optim.SGD(model.parameters(), rate),
        loss=functional.smooth_l1_loss,
        scores_loss=True,
    ),
}
# These were written after the algorithm's constants were frozen.
LATER_TASKS = {
    "heavy-momentum": Task(
        partial(fashion, alpha=0.2),
        lambda: nn.Sequential(nn.Flatten(), nn.Linear(196, 64), nn.Tanh(), nn.Linear(64, 10)),
        0.01,
        lambda model, rate: torch.optim.SGD(model.parameters(), rate, 0.95),
    ),
    "dropout": Task(
        partial(digits, alpha=0.3),
        lambda: nn.Sequential(
            nn.Flatten(), nn.Linear(196, 96), nn.ReLU(), nn.Dropout(0.3), nn.Linear(96, 10)
        ),
        0.03,
        sgd,
        owners=3,
        clip=2.0,
    ),
    "adagrad": Task(
        partial(fashion, classes=1),
        partial(perceptron, 196, 32),
        0.03,
        lambda model, rate: torch.optim.Adagrad(model.parameters(), rate),
        owners=2,
    ),
    "iid-sgd": _of_three_alike(rate=0.001, optimizer=sgd, steps=510),
    "iid-heavy": _of_three_alike(
        rate=0.001,
        optimizer=lambda model, rate: torch.optim.SGD(model.parameters(), rate, 0.99),
        steps=300,
    ),
    "iid-adam": _of_three_alike(rate=0.001, optimizer=adam, steps=300),
    "bfloat16": Task(
        partial(digits, alpha=0.3),
        InBfloat16,
        0.01,
        lambda model, rate: torch.optim.SGD(model.parameters(), rate, 0.9),
        owners=3,
        steps=420,
    ),
    "partial-labels": Task(records.partial_labels, OneHeadPerOwner, 0.05, sgd, steps=300),
}
_resnet = partial(
    Task, model=normalized.narrow_resnet, rate=0.03, optimizer=sgd, batch=16, steps=960
)
_plain = partial(Task, model=normalized.plain_network, rate=0.1, optimizer=sgd, batch=16, steps=960)
_pretrained = partial(Task, model=normalized.pretrained_resnet, rate=0.001, batch=16, steps=300)


def _with_scanners(data: Path, owners: int, seed: int) -> Records:
    return records.scanned(fashion(data, owners, seed, alpha=records.EQUAL))


# In the models above, the first layer has most of the weights. In these, many layers share them.
DEEP_TASKS = {
    "gpt": Task(
        records.source_code,
        partial(Transformer, 64, depth=4, heads=4),
        0.003,
        batch=8,
        clip=1.0,
        scores_loss=True,
        steps=960,
    ),
    "resnet": _resnet(fashion),
}
# With BatchNorm. All but the first two were written after the rule for its statistics was chosen.
NORMALIZED_TASKS = {
    "resnet-scanners": _resnet(_with_scanners),
    "resnet-iid": _resnet(partial(fashion, alpha=records.EQUAL)),
    "mobilenet": Task(_with_scanners, normalized.mobilenet, 0.003, batch=16),
    "densenet": Task(partial(fashion, side=28), normalized.densenet, 0.05, sgd, batch=16),
    "unet": Task(records.discs, normalized.UNet, 0.003, batch=8, score=dice),
    "table": Task(records.lab_values, normalized.table_network, 0.003),
    "plain": _plain(fashion),
    "plain-iid": _plain(partial(fashion, alpha=records.EQUAL)),
    "pretrained": _pretrained(partial(fashion, side=28)),
    "pretrained-iid": _pretrained(partial(fashion, side=28, alpha=records.EQUAL)),
}
DEEP_TASKS |= NORMALIZED_TASKS
TASKS |= LATER_TASKS | DEEP_TASKS


def owners_of(task: str) -> int:
    """The number of owners, also for a task of `fragile`."""
    return TASKS[task].owners if task in TASKS else OWNERS


def steps_of(task: str) -> int:
    """The steps of each owner."""
    return TASKS[task].steps if task in TASKS else STEPS


def scores_error(task: str) -> bool:
    """Whether a lower score is better. Otherwise the score is an accuracy in per cent."""
    return task not in TASKS or TASKS[task].scores_loss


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
    ) -> None:
        torch.manual_seed(seed)
        self.model = task.model().train()
        self.weights = [weight for weight in self.model.parameters() if weight.requires_grad]
        self.optimizer = task.optimizer(self.model, task.rate)
        self.optimizers = [self.optimizer]
        self.rows = data.parts[owner]
        self.samples = len(self.rows)
        self._schedule = torch.optim.lr_scheduler.LambdaLR(
            self.optimizer, lambda step: task.schedule(step / steps)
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
        return self._task.score(outputs, self._data.test_y)
