"""Simulates federated averaging (FedAvg) with a server, as a baseline for gossip training.

The n clients use the same trainers as the peers of a gossip run.

Rules kept here:
- in each round a random fraction of the clients trains the server's model. Some of them drop out,
  and the others answer;
- clients start each round with a fresh optimizer, except scripts, which keep their own;
- the job's [algorithm] and [gossip] are ignored;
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
    """A server and its n clients. It implements `learner.lab.run.Peers`, with the server as the
    only peer.
    """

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
        """Set up the clients. Raises LearnerError.

        `parts` has the indices of each client's training samples, int64. `trainers` has one trainer
        for each client, if these are to replace the trainers that the job describes.
        """
        if liars.active:
            raise LearnerError(
                "job", "federated averaging has no neighbours that lie; leave [liars] out"
            )
        self._job = job
        self.dataset = dataset
        self._federation = federation
        self._selected_count = max(1, round(federation.share * len(parts)))
        if not (trainers or len(dataset.y_train)):
            raise LearnerError("job", "federated averaging trains; there is nothing to train on")
        if federation.threshold > self._selected_count:
            raise LearnerError(
                "job",
                f"federation.threshold: only {self._selected_count} of {len(parts)} clients are"
                f" selected in a round, so {federation.threshold} can never answer; lower it, or"
                " raise the share",
            )
        if job.model.personal:
            raise LearnerError(
                "job", "federated averaging sends whole models; leave model.personal out"
            )
        # Either one trainer for each client, or a single trainer that computes all clients at once.
        # A trainer's `x` has its clients' models, one in each row.
        self._trainers = trainers or many_peers(job, dataset, parts, device=device)
        self.for_each: ForEach = map  # a caller may replace it, to train clients in parallel
        self._samples = torch.tensor([float(len(part)) for part in parts])
        self._sites = Sites(job, parts)  # tells the trainers how many records all clients have
        self._sites.add(range(len(parts)))
        self._random = seeds.generator(job.seed, seeds.SHARED, "federation")
        self.model = self._trainers[0].x[:1].to(CPU, copy=True)  # the server's, float32 [1, d]
        self.round = 0
        self.void = 0  # the number of rounds with too few answers
        self.losses: list[float | None] = [None]  # one entry: the clients' mean training loss
        self.keeps_local = False
        self.local: Tensor | None = None  # all clients' models before the averaging

    @property
    def count(self) -> int:
        """The number of clients, n."""
        return len(self._samples)

    @property
    def present(self) -> list[int]:
        """The peers that take part: only the server, which has the number 0."""
        return [0]

    @property
    def measured(self) -> list[int]:
        """The peers whose models are measured: only the server."""
        return self.present

    @property
    def x(self) -> Tensor:
        """The server's model, float32 [1, d]."""
        return self.model

    @property
    def shared(self) -> Tensor:
        """The server's model, like `x`, because this baseline has no personal layers."""
        return self.model

    @property
    def vectors_sent(self) -> int:
        """The length of a round's message, in models."""
        return 1

    def step(self) -> None:
        """Do one round. Raises LearnerError (model) if training diverges."""
        self.round += 1
        answering = self._answers()
        if len(answering) < self._federation.threshold:
            self.void += 1
            return
        list(self.for_each(self._train, self._trainers_of(answering)))
        samples = self._samples[answering]
        models = torch.cat([trainer.x.cpu() for trainer in self._trainers])
        self.local = models.clone() if self.keeps_local else None
        self.model = (samples / samples.sum())[None] @ models[answering]
        self._take_losses(answering)

    def _train(self, trainer: LocalTraining) -> None:
        trainer.put(self.model.expand(len(trainer), -1))
        trainer.reset_optimizer()
        self._sites.tell(trainer)
        trainer.begin(self.round, rests=self._job.rests(self.round))
        trainer.run(trainer.round_steps)
        trainer.check()

    def evaluate(self, *, keeps: bool = False) -> list[Evaluation]:
        """Evaluate the server's model on the held-out samples. With `keeps`, keep its
        predictions.
        """
        trainer = self._trainers[0]
        assert isinstance(trainer, Trainer)
        data = self.dataset
        return trainer.compute.evaluate(self.model, data.x_test, data.y_test, keeps=keeps)

    def _answers(self) -> list[int]:
        """Draw the numbers of the clients that answer in this round."""
        dropout = self._federation.dropout
        clients = torch.randperm(self.count, generator=self._random)[: self._selected_count]
        stays = torch.rand(self._selected_count, generator=self._random) >= dropout
        return sorted(clients[stays].tolist())

    def _trainers_of(self, answering: list[int]) -> Sequence[LocalTraining]:
        # A single trainer also trains the clients that do not answer. Their models are not used.
        if len(self._trainers) == 1:
            return self._trainers
        return [self._trainers[client] for client in answering]

    def _take_losses(self, answering: list[int]) -> None:
        """Store the mean training loss of the clients that have answered."""
        progress = [(trainer, trainer.take_progress().losses) for trainer in self._trainers]
        rows = [torch.zeros(len(t)) if losses is None else losses for t, losses in progress]
        # A script need not report losses.
        if any(losses is not None for _, losses in progress):
            self.losses = [float(torch.cat(rows)[answering].mean())]
