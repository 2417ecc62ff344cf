"""Simulates sync peers: in each round all train, and then all mix at once.

`round_of(batch).snapshot` trains a peer batch and returns its messages, and `.apply` updates its
models from the mixed messages. With top-k (`gossip.wire` topk or sparse), the senders' public
copies are mixed in place of their messages.

Rules kept here:
- the algorithm objects are the same as on a real network. Only the exchange differs, because all
  messages are in one matrix;
- a joining peer starts from the average of its neighbours' models. As on a real network, each
  neighbour has the weight samples × (1 + rounds done);
- the state of an absent peer does not change.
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
from learner.algorithms.scaffold import Scaffold, damping_of, use_damping
from learner.data.dataset import Dataset
from learner.exchange.copies.store import Copy
from learner.exchange.copies.top_k import NO_PLACES, TopK
from learner.exchange.wire_format import WireFormat
from learner.job import damping
from learner.job.merging import EQUAL, MAX_PASSES, merging_job, robust_exchanges
from learner.job.settings import Job
from learner.job.sizes import are_announced, weighs_records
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
"""The built-in `map`, or an executor's `map` if the trainers compute in other processes."""

ADDED_LIAR = -1  # the sender's number for an added liar


class Lockstep:
    """All n peers of a synchronous run. It implements `learner.lab.run.Peers`."""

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
        """Set up the peers before the first round.

        - `parts`: the indices of each peer's training samples, int64;
        - `alone`: the peers do not learn each other's numbers of records, as in a baseline;
        - `singly`: each peer is its own peer batch, even if the conditions do not require that;
        - `trainers`: one for each peer, to replace the trainers that the job describes.
        """
        if liars.flip_labels:
            dataset, parts = with_flipped_labels(dataset, parts, liars.peers)
        self._job = job
        self.dataset = dataset
        # The peers of one batch are all present, know the same total of records, and take the same
        # number of steps. If the peers can differ in any of these, each needs its own batch.
        by_clock = bool(job.training.round_s and conditions.work)
        singly = singly or conditions.churns or (alone and are_announced(job)) or by_clock
        trainers = trainers or many_peers(job, dataset, parts, singly=singly, device=device)
        self.peer_batches = [algorithms.build(trainer, job) for trainer in trainers]
        # Simulates the time, and the peers' paces in rounds by the clock.
        self.paces = Paces(job, self.peer_batches, conditions.work, alone=alone)
        # Each peer has its own mixing rule, because a rule that a user has written may keep state.
        self._rules = [rule_of(job) for _ in parts]
        self._inboxes = Inboxes(liars, len(parts))  # adds the forged messages
        # A matrix product cannot express robust rules or forged messages.
        self._mixes_per_peer = job.robust.active or liars.active
        self._weights = weights
        self._faults = Faults(conditions, len(parts), job.seed)
        self._weights.set_present(self._faults.present)
        self._slow_lines = SlowLines(conditions.slow, conditions.slow_rounds)
        self._top_k: TopK | None = None  # the compression, once changes have been sent
        self._copies: dict[int, Copy[Tensor]] = {}  # each peer's public copy, with top-k
        if job.gossip.wire == "sparse":  # this compression starts its copies from the initial model
            initial = torch.cat([batch.as_message() for batch in self.peer_batches])
            self._copies = {peer: Copy(row, NO_PLACES) for peer, row in enumerate(initial)}
        self._samples = [len(part) for part in parts]
        # The numbers of records that the peers announce. Each counts from its peer's first round.
        self._sites = Sites(job, parts, liars=liars)
        if not alone:
            self._sites.add(self.present, weights)
        self._alone = alone
        # In a merge by records, how many records each model stands for (`Round.by_masses`).
        self._masses: list[float] = []
        # The rounds of training in each model. A joining peer takes the number from its neighbours.
        self._rounds_done = [0] * len(parts)
        self.for_each: ForEach = map  # runs a function on all batches; the caller may replace it
        self.bytes_sent = [0] * len(parts)  # by each peer, to all its receivers together
        self.message_bytes = 0  # the size of one message in the last exchange
        self.round = 0
        # Selects the mixing matrix: the number of the round, or of the exchange within the merge.
        self._matrix_number = 0
        self.losses: list[float | None] = [None] * len(parts)  # the last training losses
        # If the caller sets `keeps_local`, `local` has the models from before the last exchange.
        self.keeps_local = False
        self.local: Tensor | None = None

    @property
    def count(self) -> int:
        """The number of peers, n."""
        return len(self._samples)

    @property
    def present(self) -> list[int]:
        """The numbers of the peers that take part now."""
        return self._faults.present

    @property
    def measured(self) -> list[int]:
        """The numbers of the peers whose models are measured: those that are present and honest."""
        honest = set(self._inboxes.honest)
        return [peer for peer in self.present if peer in honest]

    @property
    def has_joint_statistics(self) -> bool:
        """Whether the model has BatchNorm layers that train with the statistics of all peers."""
        return 0 < self._fixed_from <= self.round

    @property
    def _fixed_from(self) -> int:
        rounds = (batch.trainer.offset_round for batch in self.peer_batches)
        return self._job.training.fixed_from(rounds)

    @property
    def x(self) -> Tensor:
        """All models, float32 [n, d] on the CPU."""
        return self._stacked([batch.x.cpu() for batch in self.peer_batches])

    @property
    def shared(self) -> Tensor:
        """All models without their personal layers (`model.personal`)."""
        return (
            take(self.x, self.peer_batches[0].shared_ranges) if self._job.model.personal else self.x
        )

    @property
    def vectors_sent(self) -> int:
        """The length of a message, in models."""
        return len(self.peer_batches[0].exchanged)

    def step(self) -> None:
        """Do one round. Raises LearnerError (model) if training diverges."""
        self.round += 1
        self._matrix_number = self.round
        self._apply_churn()
        self._complete_exchanges()  # those over slow lines

        self.paces.before(self.round, self._sites)
        presence = self._batches_and_presence(self.present)
        messages = self._train(presence)
        self.paces.after(self.round, self.present)
        self.local = self.x.clone() if self.keeps_local else None

        sent = self._as_sent(messages)
        mixed = self._mixed(sent)
        # Each peer adds back what the compression has removed from its own message. Otherwise it
        # would lose the part of its training that it has not sent.
        if sent is not messages:
            mixed += messages - sent
        messages = sent  # frees the uncompressed messages
        # Transfers over slow lines begin now, and arrive in a later round. In a job that cannot use
        # such late messages, peers on slow lines do not mix.
        if self._job.exchanges_over_rounds:
            self._slow_lines.begin(self.round, self._weights.at(self.round), messages)

        for (batch, is_present), rows in zip(presence, self._by_batch(mixed), strict=True):
            if is_present:
                if self._job.runs_ahead(self.round):  # the steps of `training.delay`
                    round_of(batch).overlap()
                round_of(batch).apply(rows)
                batch.trainer.check()
        self._take_losses()
        for peer in self.present:
            self._rounds_done[peer] += 1

    def finish(self) -> bool:
        """Call the `finish` hook of the present peers' algorithm, after the last round. Returns
        whether the algorithm has such a hook.
        """
        presence = self._batches_and_presence(self.present)
        called = [finish(batch, self.round) for batch, is_present in presence if is_present]
        return any(called)

    def merge(self) -> int:
        """Average the models after the last round until they are equal, as on a real network.

        Returns the mean number of models that a peer has sent for this.
        """
        if weighs_records(self._job) and not self._mixes_per_peer:
            self._masses = [float(self._sites.of(peer)) for peer in range(self.count)]
        # From now on the peers do not train; the algorithm `Consensus` only averages.
        job = self._job = merging_job(self._job)
        self.peer_batches = [Consensus(batch.trainer, job) for batch in self.peer_batches]
        self._top_k = None
        self._slow_lines = SlowLines((), 1)  # in the merge, peers wait for slow lines
        if self._mixes_per_peer:  # a robust rule gives no exact average, so keep the job's graph
            max_exchanges = robust_exchanges(len(self.present))
        else:
            # Switch to a cycle of `period` matrices that gives the exact average. Failed exchanges
            # can make further passes through the cycle necessary.
            self._weights.average_exactly()
            max_exchanges = MAX_PASSES * self._weights.period
        sent_models = 0
        for number in range(1, max_exchanges + 1):
            if (distance(self.shared[self.present]) or 0.0) < EQUAL[job.gossip.wire]:
                break
            self._matrix_number = number
            messages = self.shared
            sent = self._as_sent(messages)
            mixed = self._mixed(sent) + (messages - sent)
            for batch, rows in zip(self.peer_batches, self._by_batch(mixed), strict=True):
                batch.trainer.put(rows, batch.shared_ranges)
            sent_models += sum(map(len, self._weights.at(number).rows))
        return math.ceil(sent_models / len(self.present))

    def evaluate(self, *, keeps: bool = False) -> list[Evaluation]:
        """Evaluate each peer's model on the held-out samples. The list is empty if there are no
        such samples. With `keeps`, the evaluations keep their predictions.
        """
        by_batch = self.for_each(
            lambda batch: batch.evaluate(self.dataset, keeps=keeps), self.peer_batches
        )
        return [evaluation for evaluations in by_batch for evaluation in evaluations]

    def _train(self, presence: list[tuple[Algorithm, bool]]) -> Tensor:
        """Do the round's local training. Returns all messages, float32 [n, m], with zeros for
        absent peers.
        """
        fixed_from = self._fixed_from
        for batch, is_present in presence:
            if is_present:
                self._sites.tell(batch.trainer)
                batch.trainer.fixed_from = fixed_from
                batch.trainer.begin(self.round, rests=self._job.rests(self.round))
        return self._stacked(list(self.for_each(self._messages_of, presence)))

    def _messages_of(self, batch_and_presence: tuple[Algorithm, bool]) -> Tensor:
        batch, is_present = batch_and_presence
        if not is_present:
            return self._blank(batch)
        return dense(round_of(batch).snapshot(self.round), batch.message_values)

    def _complete_exchanges(self) -> None:
        """Apply the exchanges over slow lines whose transfers have ended."""
        arrived = self._slow_lines.completed(self.round, self.present)
        if not arrived:
            return
        own_messages = torch.zeros(self.count, self.peer_batches[0].message_values)
        partner_messages = own_messages.clone()
        # The weight that each peer gives to its partner's message. It stays 0 without an exchange.
        partner_weights = torch.zeros(self.count, 1)
        for exchange in arrived:
            # `flip(0)` gives each of the two peers its partner's row.
            own_messages[list(exchange.pair)] = exchange.messages
            partner_messages[list(exchange.pair)] = exchange.messages.flip(0)
            sizes = torch.tensor([[float(self._sites.of(peer))] for peer in exchange.pair])
            partner_weights[list(exchange.pair)] = (
                sizes.flip(0) / sizes.sum() if weighs_records(self._job) else 0.5
            )
        rows = zip(
            self.peer_batches,
            *map(self._by_batch, (partner_weights, own_messages, partner_messages)),
            strict=True,
        )
        for batch, partner_weight, own, other in rows:
            round_of(batch).apply_late(partner_weight, own, other)

    def _apply_churn(self) -> None:
        self._join_and_leave(*self._faults.churn(self.round))

    def _join_and_leave(self, joined: list[int], left: list[int]) -> None:
        """Update the graph and the algorithms after these peers have joined and left."""
        if not joined and not left:
            return
        self._weights.set_present(self.present)
        if not self._alone:
            self._sites.add(joined, self._weights)
        for batch, is_present in self._batches_and_presence(self.present):
            if is_present:
                # Reset any state whose sum over all peers must stay constant, such as the trackers
                # of gradient tracking.
                batch.restart()
        for peer in joined:
            self._copies.pop(peer, None)
            self._bootstrap(peer, set(joined))

    def _bootstrap(self, peer: int, newcomers: set[int]) -> None:
        """Give a joining peer its donors' average model. `newcomers` are all that join now."""
        done = self._rounds_done[peer]
        # A donor must be two rounds ahead, or one if this peer has never trained. Without enough
        # donors, the peer keeps its model.
        min_rounds = done + 2 if done else 1
        donors = [
            other
            for other in self._weights.links(peer)
            if other not in newcomers and self._rounds_done[other] >= min_rounds
        ]
        robust = self._job.robust
        # A robust average needs more than twice as many models as there may be liars.
        if len(donors) <= (2 * robust.liars if robust.active else 0):
            return
        # In a private job, peers do not reveal their numbers of samples.
        samples = [0] * self.count if self._job.privacy.active else self._samples
        weights = [max(1, samples[o]) * (1.0 + self._rounds_done[o]) for o in donors]
        batch = self.peer_batches[peer]
        average = average_of(self.shared[donors], weights, robust)[None]
        batch.trainer.put(average, batch.shared_ranges)
        batch.forget()  # the algorithm's and the optimizer's state belong to the old model
        self._rounds_done[peer] = max(self._rounds_done[other] for other in donors)

    def _batches_and_presence(self, peers: Collection[int]) -> list[tuple[Algorithm, bool]]:
        """Pair each peer batch with whether its peer is among `peers`."""
        if len(self.peer_batches) < self.count:  # all peers are in one batch, and there is no churn
            return [(batch, True) for batch in self.peer_batches]
        present = set(peers)
        return [(batch, peer in present) for peer, batch in enumerate(self.peer_batches)]

    def _as_sent(self, messages: Tensor) -> Tensor:
        """Return the messages as they arrive, after the compression of `gossip.wire`."""
        sent_values = self.peer_batches[0].part(1)  # describes the values in round 1's message
        gossip = self._job.gossip
        if gossip.sends_changes:
            return self._as_public_copies(messages, sent_values.exact)
        wire = WireFormat(gossip.wire, sent_values, seed=self._job.seed)
        self.message_bytes = wire.size_bytes
        if wire.is_exact:
            return messages
        rows = [
            wire.decode(wire.encode(row[None], part=peer, round=self.round), 1)
            for peer, row in enumerate(messages)
        ]
        return torch.cat(rows)

    def _as_public_copies(self, messages: Tensor, exact_count: int) -> Tensor:
        """Let each present peer send its changes, and return the updated public copies.

        The row of an absent peer is its unchanged message. The last `exact_count` values of a
        message are sent uncompressed.
        """
        gossip = self._job.gossip
        values = messages.shape[1]
        top_k = TopK(values, exact=exact_count, fraction=gossip.sent_fraction, wire=gossip.wire)
        self._top_k = top_k
        sent = messages.clone()
        for peer in self.present:
            changes, self._copies[peer] = top_k.send(messages[peer], self._copies.get(peer))
            self.message_bytes = changes.nbytes
            sent[peer] = self._copies[peer].values
        return sent

    def _blank(self, batch: Algorithm) -> Tensor:
        return torch.zeros(len(batch.trainer), batch.message_values)

    def _mixed(self, messages: Tensor) -> Tensor:
        """Mix all messages, float32 [n, m], over the exchanges that succeed. Counts the bytes."""
        algorithm = self.peer_batches[0]
        # `full` has the weights of all exchanges, and `remaining` of those that take place.
        full = self._weights.at(self._matrix_number)
        for peer, row in enumerate(full.rows):
            self.bytes_sent[peer] += len(row) * self.message_bytes
        pushes = algorithm.traits.pushes
        remaining = self._faults.without_failed(full, push=pushes, round=self.round)
        remaining = self._slow_lines.left_out(remaining, push=pushes)
        if self._masses:
            remaining, self._masses = remaining.by_masses(self._masses)
        if self._mixes_per_peer:
            return self._mixed_per_peer(messages, full, remaining)
        if isinstance(algorithm, Scaffold):
            self._agree_on_damping(remaining)
        matrix = remaining.matrix
        if algorithm.reweighs:
            matrix = self._reweighed(matrix, messages)
        if self._top_k is not None:
            return self._mixed_copies(self._top_k, matrix @ messages, remaining)
        return matrix @ messages

    def _agree_on_damping(self, weights: Round) -> None:
        """Give each present peer the mean of its own damping and those of its senders."""
        announced = torch.cat([damping_of(batch) for batch in self.peer_batches])[:, 0].tolist()
        agreed = [
            [damping.agreed(announced[member] for member in (peer, *senders))]
            for peer, senders in enumerate(weights.rows)
        ]
        presence = self._batches_and_presence(self.present)
        by_batch = self._by_batch(torch.tensor(agreed))
        for (batch, is_present), rows in zip(presence, by_batch, strict=True):
            if is_present:
                use_damping(batch, rows)

    def _mixed_copies(self, top_k: TopK, means: Tensor, weights: Round) -> Tensor:
        """Move each peer's public copy towards its row of `means`, float32 [n, m], which is the
        weighted mean of the copies. The results overwrite `means`.

        Most values of a copy are old, and a full step to their mean in every round can make
        training diverge. So `TopK.mix` takes the full step only for the values that were just sent,
        and a small step for the others.
        """
        for peer in self.present:
            row = weights.rows[peer]
            neighbours = [(weight, self._copies[other]) for other, weight in row.items()]
            means[peer] = top_k.mix(means[peer], self._copies[peer], neighbours)
        return means

    def _mixed_per_peer(self, messages: Tensor, full: Round, remaining: Round) -> Tensor:
        """Apply the job's mixing rule to each peer separately, as on a real network."""
        inboxes = self._inboxes.of(messages, full, remaining, self.round, self.present)
        mixed = messages.clone()
        for peer, (received, weights) in inboxes.items():
            # `guard` leaves out the messages with NaN or infinity.
            accepted = guard(received, weights)
            mixture = self._rules[peer](
                messages[peer], accepted.received, accepted.weights, self.round
            )
            mixed[peer] = mixture.vector
            if self._top_k is None:
                continue
            # With top-k, the peer moves only partly to the rule's result, as in `_mixed_copies`.
            # That needs a weight for each sender, so the job's checks allow only rules that give
            # such weights (`learner.job.combinations`).
            assert mixture.weights is not None
            # Find the sender of each row of the inbox: the neighbours, and then the added liars.
            neighbours = list(remaining.rows[peer])
            senders = neighbours + [ADDED_LIAR] * (len(weights) - len(neighbours))
            copies = [self._copy_of(senders[row], received[row]) for row in accepted.passed]
            pairs = zip(mixture.weights, copies, strict=True)
            mixed[peer] = self._top_k.mix(mixture.vector, self._copies[peer], pairs)
        return mixed

    def _copy_of(self, sender: int, message: Tensor) -> Copy[Tensor]:
        """Return a sender's public copy. A liar's copy is its `message`, and it claims that it has
        just sent all values, so that they get the full step.
        """
        if sender in self._inboxes.honest:
            return self._copies[sender]
        assert self._top_k is not None
        return Copy(message, torch.arange(self._top_k.compared))

    def _reweighed(self, matrix: Tensor, messages: Tensor) -> Tensor:
        """Let the algorithm change the mixing matrix. It decides by the scalars at the end of each
        message, such as the sender's loss.
        """
        scalars = messages[:, -len(self.peer_batches[0].scalars) :]
        dense_matrix = (matrix.to_dense() if matrix.layout != torch.strided else matrix).double()
        presence = self._batches_and_presence(self.present)
        new_rows = [
            batch.weigh(rows, scalars) if is_present else rows
            for (batch, is_present), rows in zip(
                presence, self._by_batch(dense_matrix), strict=True
            )
        ]
        return torch.cat(new_rows).to(messages.dtype)

    def _take_losses(self) -> None:
        start = 0
        for batch in self.peer_batches:
            progress = batch.take_progress()
            if progress.losses is not None:
                self.losses[start : start + len(progress.losses)] = progress.losses.tolist()
            start += len(batch.trainer)

    def _stacked(self, rows: list[Tensor]) -> Tensor:
        return rows[0] if len(rows) == 1 else torch.cat(rows)

    def _by_batch(self, rows: Tensor) -> tuple[Tensor, ...]:
        """Split a matrix into views of each peer batch's rows."""
        return torch.split(rows, [len(batch.trainer) for batch in self.peer_batches])


def distance(x: Tensor) -> float | None:
    """Measure how much the models x, [n, d], differ: sqrt(mean ‖x_i − x̄‖²) / ‖x̄‖, where x̄ is
    their mean. Returns None if x̄ is zero.
    """
    mean = x.double().mean(0)
    norm = float(mean.norm())
    spread = float((x.double() - mean).square().sum(1).mean().sqrt())
    return spread / norm if norm else None
