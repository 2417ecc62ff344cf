"""Simulates async peers, which do not wait for each other, in simulated time.

An exchange does not change a model at once. It leaves a pending *adjustment*, which the peer adds
after its next local work.

Rules kept here, as in an async job on the network:
- after its local work, a peer adds the adjustments that have arrived, and offers the result as its
  next message. Then it exchanges messages with its neighbours. A pair exchanges again only after
  both peers have added the adjustments of their last exchange;
- an exchange gives each of the two peers an adjustment w · (theirs − mine). So the sum of all
  models, or their sum weighted by records, stays the same. Over a one-way edge, only the receiver
  gets one;
- values that are new in each round, such as gradients, are averaged as they were sent.

Local work takes `work` units of time, and an exchange takes none. Peers that finish at the same
time act in the order of their numbers.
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
class Adjustment:
    """An exchange that a peer has not yet added to its model."""

    own_message: Tensor  # what the peer has sent, float32 [m]
    other_message: Tensor  # what it has received, float32 [m]
    weight: float  # the mixing weight w
    sent_round: int  # the round in which the peer sent its own message


class Asynchronous:
    """All n peers of an async run. It implements `learner.lab.run.Peers`."""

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
        """`parts` has the indices of each peer's training samples, int64. `work` has the duration
        of each peer's local work, by default 1."""
        self.dataset = dataset
        self._weights = weights
        trainers = many_peers(job, dataset, parts, singly=True, device=device)
        self.peers = [algorithms.build(trainer, job) for trainer in trainers]
        self._sites = Sites(job, parts)  # the peers' numbers of records
        self._sites.add(range(len(parts)), weights)
        self._mixers = [Mixer(algorithm, algorithm.message_values) for algorithm in self.peers]
        self._work = list(work) or [1.0] * len(parts)
        sent_values = self.peers[0].part(1)
        # The ranges of a message that are averaged as they were sent, such as gradients.
        self._not_additive = sent_values.not_additive
        self._wire = WireFormat(job.gossip.wire, sent_values, seed=job.seed)
        self._offered: dict[int, Tensor] = {}  # each peer's newest message, as the others see it
        # Each peer's pending adjustments, by neighbour.
        self._pending: list[dict[int, Adjustment]] = [{} for _ in parts]
        self.completed = [0] * len(parts)  # the rounds that each peer has completed
        self.losses: list[float | None] = [None] * len(parts)
        self.keeps_local = False
        self.local: Tensor | None = None
        # For each peer, the mean age of the adjustments that it added last, in its own rounds. An
        # adjustment from its previous round has the age 0.
        self.staleness: list[float] = [0.0] * len(parts)
        self.round = 0  # the simulated time, which is not any peer's number of rounds
        # A heap of (the time at which a peer finishes its current work, that peer).
        self._queue = [(time, peer) for peer, time in enumerate(self._work)]
        heapq.heapify(self._queue)

    @property
    def count(self) -> int:
        """The number of peers, n."""
        return len(self.peers)

    @property
    def present(self) -> list[int]:
        """The peers that take part: all, because none joins or leaves in this simulation."""
        return list(range(self.count))

    @property
    def measured(self) -> list[int]:
        return self.present

    @property
    def has_joint_statistics(self) -> bool:
        """As in `Lockstep`."""
        return self._fixed_from > 0

    @property
    def _fixed_from(self) -> int:
        training = self.peers[0].settings.training
        return training.fixed_from(peer.trainer.offset_round for peer in self.peers)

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
        """The number of model-sized vectors in a message."""
        return len(self.peers[0].exchanged)

    def step(self) -> None:
        """Simulate one unit of time. Raises LearnerError (model) if training diverges."""
        self.round += 1
        while self._queue[0][0] <= self.round:
            time, peer = heapq.heappop(self._queue)
            self._complete_round(peer)
            heapq.heappush(self._queue, (time + self._work[peer], peer))
        # Async peers have no common moment before the exchange, so take their current models.
        self.local = self.x.clone() if self.keeps_local else None

    def finish(self) -> bool:
        """Call the algorithm's `finish` hook at each peer, with that peer's own last round. Return
        whether any hook was called.
        """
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
        if algorithm.trainer.has_batch_norm:
            algorithm.trainer.fixed_from = self._fixed_from
        algorithm.trainer.begin(number, rests=algorithm.settings.rests(number))
        # `snapshot` takes the local optimizer steps, and returns the message.
        own = dense(round_of(algorithm).snapshot(number), algorithm.message_values)
        mixed = self._mixed(peer, number, own)
        # The neighbours see the mixed message, with the rounding of `gossip.wire`.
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
        """Exchange a peer's new message with its neighbours. `number` is the peer's round."""
        rows = self._weights.at(number).rows  # rows[receiver][sender] is a mixing weight
        for other, weight in rows[peer].items():
            # Skip a neighbour that has no message yet, or whose last adjustment is still pending.
            if other not in self._offered or other in self._pending[peer]:
                continue
            reverse_weight = rows[other].get(peer)
            if reverse_weight is None:  # a one-way edge
                self._give_adjustment(peer, other, weight)
            elif peer not in self._pending[other]:
                # The sum of the models, weighted by records, is preserved if records · weight is
                # the same at both peers. Choose the largest two weights that meet this, and do not
                # exceed those of the mixing matrix.
                ratio = self._sites.of(other) / self._sites.of(peer)
                self._give_adjustment(peer, other, min(weight, reverse_weight * ratio))
                self._give_adjustment(other, peer, min(weight / ratio, reverse_weight))

    def _give_adjustment(self, peer: int, other: int, weight: float) -> None:
        self._pending[peer][other] = Adjustment(
            self._offered[peer], self._offered[other], weight, self.completed[peer]
        )

    def _mixed(self, peer: int, number: int, own: Tensor) -> Tensor:
        """Return a peer's message, float32 [1, m], with its pending adjustments added."""
        adjustments = list(self._pending[peer].values())
        self._pending[peer] = {}
        if not adjustments:
            return own
        ages = [number - 1 - adjustment.sent_round for adjustment in adjustments]
        self.staleness[peer] = sum(ages) / len(ages)
        # Shift each received message by this peer's progress since the exchange. The ordinary
        # weighted average then equals own + Σ w · (theirs − mine).
        received = [
            as_if_current(
                adjustment.other_message,
                mine=adjustment.own_message,
                own=own[0],
                not_additive=self._not_additive,
            )
            for adjustment in adjustments
        ]
        mixer = self._mixers[peer]
        weights = [adjustment.weight for adjustment in adjustments]
        mixture = mixer.mix(
            own[0], received, own_weight=1 - sum(weights), weights=weights, round=number
        )
        return dense(mixture.vector, own.shape[1])[None]
