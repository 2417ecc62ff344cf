"""Simulate synchronous peers: all do their local work, then mix by `W @ messages`.

A *group* is one algorithm object with its trainer. It computes either all peers at once, or a
single peer if the peers must be treated separately, as with churn.

Rules kept here:
- the algorithm objects are those of the learner process; only the exchange differs, with all
  messages in one matrix;
- a joining peer starts from the average of its neighbours' models, weighted as on the network
  (samples × (1 + rounds)); the state of an absent peer does not change;
- a peer's records count from its first round on (`learner.lab.sites`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any

import torch
from torch import Tensor

from learner import algorithms
from learner.aggregation.guard import guard
from learner.aggregation.pieces import dense
from learner.aggregation.rules import average_of, rule_of
from learner.algorithms import round_of
from learner.algorithms.averaging import Consensus
from learner.algorithms.base import Algorithm
from learner.algorithms.finishing import finish
from learner.data.dataset import Dataset
from learner.exchange.top_k import NO_PLACES, Copy, TopK
from learner.exchange.wire_format import WireFormat
from learner.job.merging import EQUAL, MAX_PASSES, merging_job, robust_exchanges
from learner.job.settings import Job
from learner.job.sizes import are_told, weighs_records
from learner.lab.conditions import Conditions, Faults
from learner.lab.liars import Inboxes, Liars, with_flipped_labels
from learner.lab.sites import Paces, Sites
from learner.lab.slow_lines import SlowLines
from learner.lab.weights import Mixing, Round
from learner.model.fragments import take
from learner.training.assembly import many_peers
from learner.training.device import CPU
from learner.training.evaluation import Evaluation
from learner.training.local_training import LocalTraining

ForEach = Callable[[Callable[[Any], Any], Iterable[Any]], Iterable[Any]]
"""`map`, or that of an executor for trainers that compute in other processes."""


class Lockstep:
    """n synchronous peers. `bytes_sent` has the total that each peer has sent to all receivers."""

    def __init__(
        self,
        job: Job,
        dataset: Dataset,
        parts: Sequence[Tensor],
        *,
        weights: Mixing,
        conditions: Conditions,
        liars: Liars = Liars(),  # noqa: B008 (frozen)
        alone: bool = False,
        singly: bool = False,
        device: torch.device = CPU,
        trainers: Sequence[LocalTraining] = (),
    ) -> None:
        """`parts`: each peer's training samples, indices int64. `alone`: the peers do not know of
        each other's records. `singly`: each peer has its own trainer, whatever the conditions.
        `trainers`: one for each peer, in place of those that the job describes."""
        if liars.flip_labels:
            dataset, parts = with_flipped_labels(dataset, parts, liars.peers)
        self._job = job
        self.dataset = dataset
        by_clock = bool(job.training.round_s and conditions.work)
        singly = singly or conditions.churns or (alone and are_told(job)) or by_clock
        trainers = trainers or many_peers(job, dataset, parts, singly=singly, device=device)
        self.groups = [algorithms.build(trainer, job) for trainer in trainers]
        self.paces = Paces(job, self.groups, conditions.work, alone=alone)
        # One for each peer, because a user's own rule may have state.
        self._rules = [rule_of(job) for _ in parts]
        self._inboxes = Inboxes(liars, len(parts))
        self._by_rows = job.robust.active or liars.active
        self._weights = weights
        self._faults = Faults(conditions, len(parts), job.seed)
        self._weights.set_present(self._faults.present)
        self._slow_lines = SlowLines(conditions.slow, conditions.slow_rounds)
        self._top_k: TopK | None = None
        self._copies: dict[int, Copy] = {}  # each peer's public copy, if it sends changes
        if job.gossip.wire == "sparse":
            initial = torch.cat([group.as_message() for group in self.groups])
            self._copies = {peer: Copy(row, NO_PLACES) for peer, row in enumerate(initial)}
        self._samples = [len(part) for part in parts]
        self._sites = Sites(job, parts, liars=liars)
        if not alone:
            self._sites.add(self.present, weights)
        self._alone = alone
        self._masses: list[float] = []  # in the merge, if records are weighted
        self._rounds_done = [0] * len(parts)
        self.for_each: ForEach = map
        self.bytes_sent = [0] * len(parts)
        self.message_bytes = 0  # of the last exchange
        self.round = 0
        self._number = 0  # of the mixing graph
        self.losses: list[float | None] = [None] * len(parts)
        self.keeps_local = False
        self.local: Tensor | None = None

    @property
    def count(self) -> int:
        """The number of peers, n."""
        return len(self._samples)

    @property
    def present(self) -> list[int]:
        """The present peers."""
        return self._faults.present

    @property
    def measured(self) -> list[int]:
        """The present honest peers."""
        honest = set(self._inboxes.honest)
        return [peer for peer in self.present if peer in honest]

    judged = measured  # the former name, for programs that use it

    @property
    def x(self) -> Tensor:
        """All models, float32 [n, d] on the CPU."""
        return self._stacked([group.x.cpu() for group in self.groups])

    @property
    def shared(self) -> Tensor:
        """All models without their personal layers, which are not exchanged."""
        return take(self.x, self.groups[0].shared_ranges) if self._job.model.personal else self.x

    @property
    def vectors_sent(self) -> int:
        """The length of a message in models."""
        return len(self.groups[0].exchanged)

    def step(self) -> None:
        """Do one round. Raises LearnerError (model) if training diverges."""
        self.round += 1
        self._number = self.round
        self._apply_churn()
        self._complete_exchanges()
        self.paces.before(self.round, self._sites)
        there = self._groups_and_presence(self.present)
        message = self._train(there)
        self.paces.after(self.round, self.present)
        self.local = self.x.clone() if self.keeps_local else None
        sent = self._as_sent(message)
        mixed = self._mixed(sent)
        if sent is not message:
            mixed += message - sent
        message = sent
        if self._job.exchanges_over_rounds:
            self._slow_lines.begin(self.round, self._weights.at(self.round), message)
        for (group, is_there), rows in zip(there, self._by_group(mixed), strict=True):
            if is_there:
                if self._job.runs_ahead(self.round):
                    round_of(group).overlap()
                round_of(group).apply(rows)
                group.trainer.check()
        self._take_losses()
        for peer in self.present:
            self._rounds_done[peer] += 1

    def finish(self) -> bool:
        """Give the present peers' algorithm its call after the last round, if it wants one. Returns
        whether it did."""
        there = self._groups_and_presence(self.present)
        called = [finish(group, self.round) for group, is_there in there if is_there]
        return any(called)

    def merge(self) -> int:
        """After the last round, average the models until they are equal, as peers on the network
        do. Returns how many models a peer has sent for it, on average."""
        if weighs_records(self._job) and not self._by_rows:
            self._masses = [float(self._sites.of(peer)) for peer in range(self.count)]
        job = self._job = merging_job(self._job)
        self.groups = [Consensus(group.trainer, job) for group in self.groups]
        self._top_k = None
        self._slow_lines = SlowLines((), 1)  # in the merge, peers wait for slow lines
        steps = robust_exchanges(len(self.present))
        sent_models = 0
        if not self._by_rows:
            self._weights.average_exactly()
            steps = MAX_PASSES * self._weights.period
        for number in range(1, steps + 1):
            if (distance(self.shared[self.present]) or 0.0) < EQUAL[job.gossip.wire]:
                break
            self._number = number
            message = self.shared
            sent = self._as_sent(message)
            mixed = self._mixed(sent) + (message - sent)
            for group, rows in zip(self.groups, self._by_group(mixed), strict=True):
                group.trainer.put(rows, group.shared_ranges)
            sent_models += sum(map(len, self._weights.at(number).rows))
        return math.ceil(sent_models / len(self.present))

    def evaluate(self, *, keeps: bool = False) -> list[Evaluation]:
        """Each peer's accuracy and loss on the held-out samples; empty without any."""
        by_group = self.for_each(
            lambda group: group.evaluate(self.dataset, keeps=keeps), self.groups
        )
        return [evaluation for evaluations in by_group for evaluation in evaluations]

    def _train(self, there: list[tuple[Algorithm, bool]]) -> Tensor:
        """The round's local work. Returns all messages, float32 [n, m]; zeros for absent peers."""
        for group, is_there in there:
            if is_there:
                self._sites.tell(group.trainer)
                group.trainer.begin(self.round, rests=self._job.rests(self.round))
        return self._stacked(list(self.for_each(self._messages_of, there)))

    def _messages_of(self, group_and_presence: tuple[Algorithm, bool]) -> Tensor:
        group, is_there = group_and_presence
        if not is_there:
            return self._blank(group)
        return dense(round_of(group).snapshot(self.round), group.message_values)

    def _complete_exchanges(self) -> None:
        """Apply the exchanges over slow lines that are complete."""
        done = self._slow_lines.completed(self.round, self.present)
        if not done:
            return
        own_messages = torch.zeros(self.count, self.groups[0].message_values)
        partner_messages = own_messages.clone()
        shares = torch.zeros(self.count, 1)
        for exchange in done:
            own_messages[list(exchange.pair)] = exchange.messages
            partner_messages[list(exchange.pair)] = exchange.messages.flip(0)
            sizes = torch.tensor([[float(self._sites.of(peer))] for peer in exchange.pair])
            shares[list(exchange.pair)] = (
                sizes.flip(0) / sizes.sum() if weighs_records(self._job) else 0.5
            )
        rows = zip(
            self.groups, *map(self._by_group, (shares, own_messages, partner_messages)), strict=True
        )
        for group, share, own, other in rows:
            round_of(group).apply_late(share, own, other)

    def _apply_churn(self) -> None:
        self._join_and_leave(*self._faults.churn(self.round))

    def _join_and_leave(self, joined: list[int], left: list[int]) -> None:
        if not joined and not left:
            return
        self._weights.set_present(self.present)
        if not self._alone:
            self._sites.add(joined, self._weights)
        for group, is_there in self._groups_and_presence(self.present):
            if is_there:
                group.restart()
        for peer in joined:
            self._copies.pop(peer, None)
            self._bootstrap(peer, set(joined))

    def _bootstrap(self, peer: int, newcomers: set[int]) -> None:
        """Start from the average of the neighbours that are ahead. A peer that only missed one
        round keeps its model."""
        done = self._rounds_done[peer]
        ahead = done + 2 if done else 1
        donors = [
            other
            for other in self._weights.links(peer)
            if other not in newcomers and self._rounds_done[other] >= ahead
        ]
        robust = self._job.robust
        if len(donors) <= (2 * robust.liars if robust.active else 0):
            return
        samples = [0] * self.count if self._job.privacy.active else self._samples
        weights = [max(1, samples[o]) * (1.0 + self._rounds_done[o]) for o in donors]
        group = self.groups[peer]
        average = average_of(self.shared[donors], weights, robust)[None]
        group.trainer.put(average, group.shared_ranges)
        group.forget()
        self._rounds_done[peer] = max(self._rounds_done[other] for other in donors)

    def _groups_and_presence(self, peers: Collection[int]) -> list[tuple[Algorithm, bool]]:
        if len(self.groups) < self.count:  # all peers are in one group, and there is no churn
            return [(group, True) for group in self.groups]
        present = set(peers)
        return [(group, peer in present) for peer, group in enumerate(self.groups)]

    def _as_sent(self, messages: Tensor) -> Tensor:
        """The messages as they arrive (see `wire_format`)."""
        part = self.groups[0].part(1)
        gossip = self._job.gossip
        if gossip.sends_changes:
            return self._as_copied(messages, part.exact)
        wire = WireFormat(gossip.wire, part, seed=self._job.seed)
        self.message_bytes = wire.size_bytes
        if wire.is_exact:
            return messages
        rows = [
            wire.decode(wire.encode(row[None], part=peer, round=self.round), 1)
            for peer, row in enumerate(messages)
        ]
        return torch.cat(rows)

    def _as_copied(self, messages: Tensor, buffers: int) -> Tensor:
        """The public copies of all peers after this round's changes. Absent peers have none."""
        gossip = self._job.gossip
        values = messages.shape[1]
        top_k = TopK(values, exact=buffers, fraction=gossip.sent_fraction, wire=gossip.wire)
        self._top_k = top_k
        sent = messages.clone()
        for peer in self.present:
            changes, self._copies[peer] = top_k.send(messages[peer], self._copies.get(peer))
            self.message_bytes = changes.nbytes
            sent[peer] = self._copies[peer].values
        return sent

    def _blank(self, group: Algorithm) -> Tensor:
        return torch.zeros(len(group.trainer), group.message_values)

    def _mixed(self, message: Tensor) -> Tensor:
        algorithm = self.groups[0]
        full = self._weights.at(self._number)
        for peer, row in enumerate(full.rows):
            self.bytes_sent[peer] += len(row) * self.message_bytes
        pushes = algorithm.traits.pushes
        remaining = self._faults.without_failed(full, push=pushes, round=self.round)
        remaining = self._slow_lines.left_out(remaining, push=pushes)
        if self._masses:
            remaining, self._masses = remaining.by_masses(self._masses)
        if self._by_rows:
            return self._mixed_by_rows(message, full, remaining)
        matrix = remaining.matrix
        if algorithm.reweighs:
            matrix = self._weighed(matrix, message)
        if self._top_k is not None:
            return self._mixed_copies(self._top_k, matrix @ message, remaining)
        return matrix @ message

    def _mixed_copies(self, top_k: TopK, means: Tensor, weights: Round) -> Tensor:
        """All peers' mixed copies, float32 [n, m], from the weighted means."""
        for peer in self.present:
            row = weights.rows[peer]
            neighbours = [(weight, self._copies[other]) for other, weight in row.items()]
            means[peer] = top_k.mix(means[peer], self._copies[peer], neighbours)
        return means

    def _mixed_by_rows(self, message: Tensor, full: Round, remaining: Round) -> Tensor:
        """Apply the job's mixing rule to each peer separately, as on the network."""
        inboxes = self._inboxes.of(message, full, remaining, self.round, self.present)
        mixed = message.clone()
        for peer, (received, weights) in inboxes.items():
            good = guard(received, weights)
            mixture = self._rules[peer](message[peer], good.received, good.weights, self.round)
            mixed[peer] = mixture.vector
            if self._top_k is None:
                continue
            assert mixture.weights is not None  # see job.combinations
            senders = [*remaining.rows[peer], *[-1] * len(weights)]
            copies = [self._copy_of(senders[row], received[row]) for row in good.passed]
            pairs = zip(mixture.weights, copies, strict=True)
            mixed[peer] = self._top_k.mix(mixture.vector, self._copies[peer], pairs)
        return mixed

    def _copy_of(self, sender: int, message: Tensor) -> Copy:
        """A neighbour's public copy. A Byzantine peer claims to have sent all
        values in this round."""
        if sender in self._inboxes.honest:
            return self._copies[sender]
        assert self._top_k is not None
        return Copy(message, torch.arange(self._top_k.compared))

    def _weighed(self, matrix: Tensor, message: Tensor) -> Tensor:
        """The mixing weights that the algorithm computes, group by group."""
        scalars = message[:, -len(self.groups[0].scalars) :]
        dense = (matrix.to_dense() if matrix.layout != torch.strided else matrix).double()
        there = zip(self._groups_and_presence(self.present), self._by_group(dense), strict=True)
        rows = [group.weigh(w, scalars) if is_there else w for (group, is_there), w in there]
        return torch.cat(rows).to(message.dtype)

    def _take_losses(self) -> None:
        start = 0
        for group in self.groups:
            progress = group.take_progress()
            if progress.losses is not None:
                self.losses[start : start + len(progress.losses)] = progress.losses.tolist()
            start += len(group.trainer)

    def _stacked(self, rows: list[Tensor]) -> Tensor:
        return rows[0] if len(rows) == 1 else torch.cat(rows)

    def _by_group(self, rows: Tensor) -> tuple[Tensor, ...]:
        """The inverse of `_stacked`: views of each group's rows."""
        return torch.split(rows, [len(group.trainer) for group in self.groups])


def distance(x: Tensor) -> float | None:
    """sqrt(mean ‖x_i − x̄‖²) / ‖x̄‖ of models [n, d], None if x̄ is zero."""
    mean = x.double().mean(0)
    norm = float(mean.norm())
    spread = float((x.double() - mean).square().sum(1).mean().sqrt())
    return spread / norm if norm else None
