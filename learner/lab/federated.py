"""Federated averaging with a server, as a baseline with the same trainers.

Rules kept here:
- in each round a random fraction of the clients trains the server's model; some of them drop out;
- clients start each round with a fresh optimizer; the job's `algorithm` and `gossip` do not count;
- the server's model becomes the average of the clients' models, weighted by their samples;
- if fewer clients than the threshold answer, the server's model does not change.

Source: McMahan et al., "Communication-efficient learning of deep networks from decentralized
data", AISTATS 2017, Algorithm 1.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from learner import seeds
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.job.settings import Job
from learner.lab.liars import Liars
from learner.lab.rounds import ForEach
from learner.lab.sites import Sites
from learner.schema import setting
from learner.training.assembly import many_peers
from learner.training.device import CPU
from learner.training.evaluation import Evaluation
from learner.training.local_training import LocalTraining
from learner.training.trainer import Trainer


@dataclass(frozen=True, slots=True)
class Federation:
    """How the server selects clients, and how many must answer."""

    share: float = setting(
        1.0, "fraction of the clients selected in a round, at least one", minimum=0.0, maximum=1.0
    )
    dropout: float = setting(
        0.0, "probability that a selected client does not answer", minimum=0.0, maximum=1.0
    )
    threshold: int = setting(
        1,
        "minimum number of answers; with fewer a round changes nothing",
        minimum=1,
        maximum=1_000_000,
    )


class Federated:
    """A server and n clients."""

    def __init__(
        self,
        job: Job,
        dataset: Dataset,
        parts: Sequence[Tensor],
        *,
        federation: Federation,
        liars: Liars = Liars(),  # noqa: B008 (frozen)
        device: torch.device = CPU,
        trainers: Sequence[LocalTraining] = (),
    ) -> None:
        """`parts`: each client's training samples, indices int64. `trainers`: one for each client,
        in place of those that the job describes. Raises LearnerError."""
        if liars.active:
            raise LearnerError(
                "job", "federated averaging has no neighbours that lie; leave [liars] out"
            )
        self._job = job
        self.dataset = dataset
        self._federation = federation
        self._selected = max(1, round(federation.share * len(parts)))
        if not (trainers or len(dataset.y_train)):
            raise LearnerError("job", "federated averaging trains; there is nothing to train on")
        if federation.threshold > self._selected:
            raise LearnerError(
                "job", f"federation.threshold: only {self._selected} of {len(parts)} clients are"
                f" selected in a round, so {federation.threshold} can never answer; lower it, or"
                " raise the share",
            )  # fmt: skip
        if job.model.personal:
            raise LearnerError(
                "job", "federated averaging sends whole models; leave model.personal out"
            )
        self._trainers = trainers or many_peers(job, dataset, parts, device=device)
        self.for_each: ForEach = map
        self._samples = torch.tensor([float(len(part)) for part in parts])
        self._sites = Sites(job, parts)
        self._sites.add(range(len(parts)))
        self._random = seeds.generator(job.seed, seeds.SHARED, "federation")
        self.model = self._trainers[0].x[:1].to(CPU, copy=True)
        self.round = self.void = 0
        self.losses: list[float | None] = [None]
        self.keeps_local = False
        self.local: Tensor | None = None

    @property
    def count(self) -> int:
        """The number of clients, n."""
        return len(self._samples)

    @property
    def present(self) -> list[int]:
        """Only the server counts as a peer."""
        return [0]

    @property
    def measured(self) -> list[int]:
        """Only the server's model is measured."""
        return self.present

    @property
    def x(self) -> Tensor:
        """The server's model, float32 [1, d]."""
        return self.model

    @property
    def shared(self) -> Tensor:
        """The server's model too: this baseline has no personal layers."""
        return self.model

    @property
    def vectors_sent(self) -> int:
        """1: a client sends its model."""
        return 1

    def step(self) -> None:
        """Do one round. Raises LearnerError (model) if training diverges."""
        self.round += 1
        answers = self._answers()
        if len(answers) < self._federation.threshold:
            self.void += 1
            return
        list(self.for_each(self._train, self._trainers_of(answers)))
        samples = self._samples[answers]
        models = torch.cat([trainer.x.cpu() for trainer in self._trainers])
        self.local = models.clone() if self.keeps_local else None
        self.model = (samples / samples.sum())[None] @ models[answers]
        self._take_losses(answers)

    def _train(self, trainer: LocalTraining) -> None:
        trainer.put(self.model.expand(len(trainer), -1))
        trainer.reset_optimizer()  # clients keep no state between rounds
        self._sites.tell(trainer)
        trainer.begin(self.round, rests=self._job.rests(self.round))
        trainer.run(trainer.round_steps)
        trainer.check()

    def evaluate(self, *, keeps: bool = False) -> list[Evaluation]:
        """The server's model on the held-out samples."""
        trainer = self._trainers[0]
        assert isinstance(trainer, Trainer)
        data = self.dataset
        return trainer.compute.evaluate(self.model, data.x_test, data.y_test, keeps=keeps)

    def _answers(self) -> list[int]:
        dropout = self._federation.dropout
        clients = torch.randperm(self.count, generator=self._random)[: self._selected]
        stays = torch.rand(self._selected, generator=self._random) >= dropout
        return sorted(clients[stays].tolist())

    def _trainers_of(self, answers: list[int]) -> Sequence[LocalTraining]:
        if len(self._trainers) == 1:
            return self._trainers  # it trains all clients; only the answers are used
        return [self._trainers[client] for client in answers]

    def _take_losses(self, answers: list[int]) -> None:
        """Store the mean training loss of the answers."""
        progress = [(trainer, trainer.take_progress().losses) for trainer in self._trainers]
        rows = [torch.zeros(len(t)) if losses is None else losses for t, losses in progress]
        if any(losses is not None for _, losses in progress):  # a script need not report them
            self.losses = [float(torch.cat(rows)[answers].mean())]
