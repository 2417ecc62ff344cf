"""Simulate asynchronous peers, which do not wait for each other, in simulated time.

Rules kept here, as in an asynchronous job on the network:
- after its local work, a peer adds the steps that have arrived, and offers the result as its next
  message. Then it exchanges messages with those neighbours that have added their last step as well;
- an exchange gives each of the two peers a step w (theirs − mine), so the sum of all models stays
  the same, or their sum weighted by records. Over a one-way edge only the receiver gets one;
- values that a round makes anew, such as gradients, are averaged as they were sent.

Local work takes `work` units of time, an exchange none. Simultaneous peers act in the order of
their numbers.
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from learner import algorithms
from learner.aggregation.pieces import dense
from learner.algorithms import round_of
from learner.algorithms.finishing import finish
from learner.data.dataset import Dataset
from learner.exchange.mixing import Mixer, as_if_current, offered
from learner.exchange.wire_format import WireFormat
from learner.job.settings import Job
from learner.lab.sites import Sites
from learner.lab.weights import Mixing
from learner.model.fragments import take
from learner.training.assembly import many_peers
from learner.training.device import CPU
from learner.training.evaluation import Evaluation


@dataclass(frozen=True, slots=True, eq=False)
class Step:
    """An exchange that a peer has not yet added to its model: both messages, float32 [m], their
    weight, and the round in which the peer `sent` its own."""

    own_message: Tensor
    other_message: Tensor
    weight: float
    sent: int


class Asynchronous:
    """n asynchronous peers; a `step` is one unit of time."""

    def __init__(
        self,
        job: Job,
        dataset: Dataset,
        parts: Sequence[Tensor],
        *,
        weights: Mixing,
        work: Sequence[float] = (),
        device: torch.device = CPU,
    ) -> None:
        """`parts`: each peer's training samples, indices int64. `work`: the duration of each peer's
        local work; default 1."""
        self.dataset = dataset
        self._weights = weights
        trainers = many_peers(job, dataset, parts, singly=True, device=device)
        self.peers = [algorithms.build(trainer, job) for trainer in trainers]
        self._sites = Sites(job, parts)
        self._sites.add(range(len(parts)), weights)
        self._mixers = [Mixer(algorithm, algorithm.message_values) for algorithm in self.peers]
        self._work = list(work) or [1.0] * len(parts)
        part = self.peers[0].part(1)
        self._not_additive = part.not_additive
        self._wire = WireFormat(job.gossip.wire, part, seed=job.seed)
        self._offered: dict[int, Tensor] = {}  # each peer's newest message, as the others see it
        self._steps: list[dict[int, Step]] = [{} for _ in parts]  # by neighbour
        self.completed = [0] * len(parts)
        self.losses: list[float | None] = [None] * len(parts)
        self.keeps_local = False
        self.local: Tensor | None = None
        self.staleness: list[float] = [0.0] * len(parts)
        self.round = 0
        self._queue = [(time, peer) for peer, time in enumerate(self._work)]
        heapq.heapify(self._queue)

    @property
    def count(self) -> int:
        """The number of peers, n."""
        return len(self.peers)

    @property
    def present(self) -> list[int]:
        """All peers."""
        return list(range(self.count))

    @property
    def measured(self) -> list[int]:
        """All peers."""
        return self.present

    @property
    def x(self) -> Tensor:
        """All models, float32 [n, d]."""
        return torch.cat([peer.x.cpu() for peer in self.peers])

    @property
    def shared(self) -> Tensor:
        """All models without their personal layers, which are not exchanged."""
        return take(self.x, self.peers[0].shared_ranges)

    @property
    def vectors_sent(self) -> int:
        """The length of a message in models."""
        return len(self.peers[0].exchanged)

    def step(self) -> None:
        """Simulate one unit of time. Raises LearnerError (model) if training diverges."""
        self.round += 1
        while self._queue[0][0] <= self.round:
            time, peer = heapq.heappop(self._queue)
            self._complete_round(peer)
            heapq.heappush(self._queue, (time + self._work[peer], peer))
        # Each peer exchanges at another time.
        self.local = self.x.clone() if self.keeps_local else None

    def finish(self) -> bool:
        """As `Lockstep.finish`; each peer has its own last round."""
        rounds = zip(self.peers, self.completed, strict=True)
        called = [finish(algorithm, last) for algorithm, last in rounds if last]
        return any(called)

    def evaluate(self, *, keeps: bool = False) -> list[Evaluation]:
        """Each peer's accuracy and loss on the held-out samples; empty without any."""
        return [seen for peer in self.peers for seen in peer.evaluate(self.dataset, keeps=keeps)]

    def _complete_round(self, peer: int) -> None:
        """One peer does its local work, mixes, and exchanges its new message."""
        algorithm = self.peers[peer]
        number = self.completed[peer] + 1
        self._sites.tell(algorithm.trainer)
        algorithm.trainer.begin(number, rests=algorithm.settings.rests(number))
        own = dense(round_of(algorithm).snapshot(number), algorithm.message_values)
        mixed = self._mixed(peer, number, own)
        sent = self._wire.encode(offered(own, mixed, self._not_additive), part=peer, round=number)
        self._offered[peer] = self._wire.decode(sent, 1)[0]
        round_of(algorithm).apply(mixed)
        algorithm.trainer.check()
        self.completed[peer] = number
        self._exchange(peer, number)
        progress = algorithm.take_progress()
        if progress.losses is not None:
            self.losses[peer] = float(progress.losses[0])

    def _exchange(self, peer: int, number: int) -> None:
        """Exchange a peer's new message with those neighbours that are free."""
        rows = self._weights.at(number).rows
        for other, weight in rows[peer].items():
            if other not in self._offered or other in self._steps[peer]:
                continue
            back = rows[other].get(peer)
            if back is None:
                self._give_step(peer, other, weight)
            elif peer not in self._steps[other]:
                ratio = self._sites.of(other) / self._sites.of(peer)
                self._give_step(peer, other, min(weight, back * ratio))
                self._give_step(other, peer, min(weight / ratio, back))

    def _give_step(self, peer: int, other: int, weight: float) -> None:
        self._steps[peer][other] = Step(
            self._offered[peer], self._offered[other], weight, self.completed[peer]
        )

    def _mixed(self, peer: int, number: int, own: Tensor) -> Tensor:
        """A peer's message, float32 [1, m], after the steps that have arrived."""
        steps = list(self._steps[peer].values())
        self._steps[peer] = {}
        if not steps:
            return own
        self.staleness[peer] = sum(number - 1 - step.sent for step in steps) / len(steps)
        received = [
            as_if_current(
                step.other_message,
                mine=step.own_message,
                own=own[0],
                not_additive=self._not_additive,
            )
            for step in steps
        ]
        mixer = self._mixers[peer]
        weights = [step.weight for step in steps]
        mixture = mixer.mix(
            own[0], received, own_weight=1 - sum(weights), weights=weights, round=number
        )
        return dense(mixture.vector, own.shape[1])[None]
