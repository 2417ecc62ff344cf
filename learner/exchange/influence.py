"""What a neighbour's model does to this peer's model on its own held-out samples.

After a mixing, the mixed model is compared with the same mixture without the neighbour's message:
x + w / (1 − w) · (x − m), where w is the weight of the message m.

Rules kept here:
- figures are for the owner of this peer, and never leave it;
- models are compared sample by sample, over several rounds. A difference counts from SURE standard
  errors on;
- classes are compared by the probability of the right answer. A few samples on which a model is
  very wrong would decide over the mean loss;
- a neighbour with another mix of classes makes some of them worse and others better. Wrong labels,
  or pictures of another kind, make none better: only that is called harm.
"""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Iterator

import torch
from torch import Tensor

from learner.algorithms.base import Algorithm
from learner.data.dataset import Dataset
from learner.data.disk.readers import select
from learner.data.read_ahead import portion_size
from learner.exchange.peer import Share
from learner.job.settings import Job
from learner.model.fragments import take
from learner.protocol.messages import HARMS, HELPS, OTHER_CLASSES, UNSURE, Judged
from learner.training.evaluation import losses
from learner.training.objective import Objective

SAMPLES = 512  # held-out samples that are compared
KEPT_ROUNDS = 20  # of each neighbour
LEAST_ROUNDS = 3  # before anything is said
LEAST_SAMPLES = 4  # of a class
SURE = 2.5


class Influence:
    """Compares the mixed model with and without the message of one neighbour at a time."""

    def __init__(self, job: Job, algorithm: Algorithm, data: Dataset) -> None:
        self._job, self._algorithm, self._data = job, algorithm, data
        self._objective = Objective.of(job)
        chosen = torch.randperm(len(data.y_test), generator=torch.Generator().manual_seed(job.seed))
        self._rows = chosen[:SAMPLES].sort().values
        self._found: dict[str, deque[tuple[Tensor, Tensor]]] = {}
        self._next: tuple[str, Share] | None = None

    def keep(self, peer: str, share: Share | None) -> None:
        """A neighbour's share in the mixture that has just become the model."""
        algorithm, is_known = self._algorithm, self._job.trains_script or len(self._rows) > 0
        is_one = len(algorithm.exchanged) == 1 or algorithm.part(1).is_whole
        has_model = algorithm.exchanged[0] == "model" and is_one and not self._job.traits.pushes
        is_mixed = share is not None and 0 < share.weight < 1
        self._next = (peer, share) if share and is_mixed and has_model and is_known else None

    def judge(self) -> Judged:
        """Compare the model with and without the share that was kept."""
        kept, self._next = self._next, None
        began = time.perf_counter()
        if kept is None or (pair := self._losses(kept[1])) is None:
            return Judged()
        peer = kept[0]
        found = self._found.setdefault(peer, deque(maxlen=KEPT_ROUNDS))
        found.append(pair)
        gains = self._gains(*map(torch.stack, zip(*found, strict=True)))
        mean, error = float(gains.mean()), _error(gains)
        if len(found) < LEAST_ROUNDS or not math.isfinite(mean + error):
            return Judged(peer, rounds=len(found), seconds=time.perf_counter() - began)
        return Judged(
            peer, self._verdict(gains, mean, error), mean, 1.96 * error, len(found),
            time.perf_counter() - began,
        )  # fmt: skip

    def _losses(self, share: Share) -> tuple[Tensor, Tensor] | None:
        """The losses without and with a neighbour's share, float64 [n] each."""
        trainer, ranges = self._algorithm.trainer, self._algorithm.exchanged_ranges
        now = take(trainer.x, ranges)
        theirs = share.message[:, : now.shape[1]].to(now.device)
        with_it = self._evaluate()
        trainer.put(now + share.weight / (1 - share.weight) * (now - theirs), ranges)
        try:
            without = self._evaluate()
        finally:
            trainer.put(now, ranges)
        return None if with_it is None or without is None else (without, with_it)

    def _evaluate(self) -> Tensor | None:
        """The loss of each sample; of a training script the loss that it returns, if it does."""
        trainer, data = self._algorithm.trainer, self._data
        if self._job.trains_script:
            seen = trainer.evaluate(data)
            has_loss = bool(seen) and seen[0].loss is not None
            return torch.tensor([seen[0].loss]).double() if has_loss else None
        x, y = select(data.x_test, self._rows), data.y_test[self._rows]
        portion = portion_size(x, SAMPLES)
        module = trainer.module()
        return losses(module, x, y, objective=self._objective, portion=portion).double()

    def _gains(self, without: Tensor, with_it: Tensor) -> Tensor:
        """How much better each sample is predicted with a neighbour's share, from losses [rounds,
        n]: the probability of the right answer, or else the loss relative to its mean."""
        if not self._job.data.task.gives_probabilities or self._job.trains_script:
            return (without - with_it) / with_it.mean()
        return torch.exp(-with_it) - torch.exp(-without)

    def _verdict(self, gains: Tensor, mean: float, error: float) -> str:
        if abs(mean) <= SURE * error:
            return UNSURE
        if mean > 0:
            return HELPS
        return OTHER_CLASSES if any(self._improved(gains)) else HARMS

    def _improved(self, gains: Tensor) -> Iterator[bool]:
        """For each class whether the neighbour's model is good for it."""
        if not self._job.data.task.has_classes or gains.shape[1] != len(self._rows):
            return
        y = self._data.y_test[self._rows]
        for number in range(self._data.classes):
            of_class = gains[:, y == number]
            if of_class.shape[1] >= LEAST_SAMPLES:
                yield float(of_class.mean()) > SURE * _error(of_class)


def _error(gains: Tensor) -> float:
    """The standard error of the mean of gains [rounds, samples]: by samples or by rounds, whichever
    is larger. The rounds compare the same samples, and few of them say little."""
    by_sample, by_round = gains.mean(0), gains.mean(1)
    found = [float(m.std()) / math.sqrt(len(m)) for m in (by_sample, by_round) if len(m) > 1]
    return max(found, default=math.inf)
