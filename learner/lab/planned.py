"""Simulates peers that follow a fixed *plan*, which says how they save bandwidth.

This is part of the *laboratory*, which runs all peers of a job on one machine. A plan sets three
things: the *bits* for each weight to which a message is compressed; the *span*, which is the number
of rounds from one exchange to the next; and the *overlap*, which is the number of steps that a peer
takes while its messages travel. A *turn* is the training between two exchanges.

A compressed message has only the *changes* from a *base*, which is an earlier model that the
receivers also hold. There are two cases:
- all peers exchange with each other. Then the base is their last mean, the *joint model*;
- peers exchange only with their neighbours. Then the base is a copy of the sender's model, which
  the sender and its neighbours keep.

The messages and their mean are computed by the same code as on a real network. As there, a peer
sends changes only if all its receivers have the base. Otherwise it sends its whole message.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

import torch
from torch import Tensor

from learner.aggregation.pieces import Vector, first_row
from learner.data.dataset import Dataset
from learner.exchange.joint_model import JointModel
from learner.exchange.neighbour_copies import NeighbourCopies, Sent
from learner.exchange.wire_format import WireFormat
from learner.job.planning import Plan, last_bits
from learner.job.plans import Turn, has_joint_model, next_turn
from learner.job.settings import Job
from learner.job.sizes import weighs_records
from learner.lab.conditions import Conditions
from learner.lab.rounds import Lockstep
from learner.lab.weights import Mixing, Round, Weights
from learner.protocol.rounds import OWN_COPY, RunLocal
from learner.script.trainer import ScriptTrainer
from learner.training.device import CPU
from learner.training.local_training import LocalTraining


class PlannedPeers(Lockstep):
    """Synchronous peers that follow a plan. All steps of a span are taken in its last round.

    The base class `Lockstep` simulates plain rounds. Its `groups` has each peer's algorithm object,
    `_sites` the peers' numbers of records, and `_faults` the simulated network faults. *Churn* is
    peers that join and leave.
    """

    def __init__(
        self,
        job: Job,
        dataset: Dataset,
        parts: Sequence[Tensor],
        *,
        weights: Mixing,
        conditions: Conditions,
        device: torch.device = CPU,
        trainers: Sequence[LocalTraining] = (),
    ) -> None:
        """Set up the peers. The arguments are those of `learner.lab.rounds.Lockstep`."""
        self._is_joint = has_joint_model(job, len(parts))  # whether all exchange with each other
        if self._is_joint:
            complete = replace(job, gossip=replace(job.gossip, topology="complete"))
            weights = Weights(complete, len(parts), seed=str(job.seed))
        super().__init__(
            job,
            dataset,
            parts,
            weights=weights,
            conditions=conditions,
            singly=True,
            device=device,
            trainers=trainers,
        )
        self._bits = job.plan.bits  # 0 for no compression
        self._joint_models = [JointModel(group) for group in self.groups]
        self._neighbour_copies = [NeighbourCopies(model) for model in self._joint_models]
        self._wire = WireFormat("fp32", self.groups[0].part(1), seed=job.seed)
        for model in self._joint_models:
            model.keep_start()
        self._turn = Turn()  # as on a real network, the first turn does not follow the plan
        self._turn_end = 1  # the round in which the next exchange takes place

    def step(self) -> None:
        """Do one round. The peers train and exchange only if it is the last round of a span."""
        self.round += 1
        self._apply_churn()
        if self.round < self._turn_end:
            self.local = self.x.clone() if self.keeps_local else None
            return
        self.paces.before(self.round, self._sites)
        messages = dict(
            zip(self.present, self.for_each(self._train_turn, self.present), strict=True)
        )
        self.paces.after(self.round, self.present)
        self.local = self.x.clone() if self.keeps_local else None

        full = self._weights.at(self.round)
        matrix = self._faults.without_failed(full, push=False, round=self.round)
        if self._is_joint:
            self._exchange_with_all(messages, matrix)
        else:
            self._exchange_with_neighbours(messages, matrix)
        for peer in self.present:
            self.groups[peer].trainer.check()
            self._rounds_done[peer] += 1
        self._take_losses()
        self._plan_next_turn()

    def _plan_next_turn(self) -> None:
        """Choose the span and the overlap of the next turn."""
        job = self._job
        if not all(self._follows_plans(peer) for peer in self.present):
            plan = Plan()  # an exchange in every round, and no overlap
        elif self._is_joint:
            plan = Plan(rounds=job.plan.rounds, overlap=job.plan.overlap)
        else:  # neighbours exchange in every round, so the overlap must be shorter than a round
            plan = Plan(overlap=min(job.plan.overlap, job.training.local_steps - 1))
        rounds_left = job.training.rounds - self.round
        self._turn = next_turn(job, plan, overlap=self._turn.overlap, rounds_left=rounds_left)
        self._turn_end = self.round + self._turn.span

    def _follows_plans(self, peer: int) -> bool:
        """Whether this peer trains with a user's script that supports spans and overlaps."""
        trainer = self.groups[peer].trainer
        return isinstance(trainer, ScriptTrainer) and trainer.follows_plans

    def _exchange_with_all(self, messages: Mapping[int, Vector], matrix: Round) -> None:
        """Let all peers exchange with each other, and replace each one's model by the mean.

        `matrix` says which exchanges of this round succeed.
        """
        rows = matrix.rows
        is_last = self.round == self._job.training.rounds
        digests = {peer: self._joint_models[peer].digest for peer in messages}
        bases = {}  # the digest of the base of each peer's changes; '' if it sends a whole message
        payloads = {}
        for peer, message in messages.items():
            receivers_have_base = all(digests[other] == digests[peer] for other in rows[peer])
            bases[peer] = digests[peer] if receivers_have_base and self._bits else ""
            changes = None
            if bases[peer]:
                bits = last_bits(self._bits) if is_last else self._bits
                changes = self._joint_models[peer].encode(message, bits, is_last=is_last)
            payloads[peer] = self._send(peer, changes, message, receivers=len(rows[peer]))

        for peer in messages:
            # A peer averages only the messages that have the same base as its own.
            same_base = [other for other in rows[peer] if bases[other] == bases[peer]]
            senders = sorted([peer, *same_base])
            self._run_ahead(peer)
            self._joint_models[peer].apply(
                [payloads[sender] for sender in senders],
                [self._sites.of(sender) if weighs_records(self._job) else 1 for sender in senders],
                round=self.round,
                own=senders.index(peer),
                are_changes=bool(bases[peer]),
            )

    def _exchange_with_neighbours(self, messages: Mapping[int, Vector], matrix: Round) -> None:
        """Let each peer exchange with its neighbours, and average by the weights in `matrix`."""
        rows = matrix.rows
        is_last = self.round == self._job.training.rounds
        # In round 1 no copies exist yet, so the base is the initial model.
        initial_bases = {
            peer: self._joint_models[peer].digest if self.round == 1 else "" for peer in messages
        }
        # For each peer, the names of the copies that it holds, by sender. Its copy of its own model
        # is under OWN_COPY. Two peers have the same base if they have the same name for it.
        copy_names = {peer: self._neighbour_copies[peer].names for peer in messages}
        sent = {}
        for peer, message in messages.items():
            base = copy_names[peer].get(OWN_COPY, initial_bases[peer])
            receivers_hold_base = all(
                copy_names[other].get(str(peer), initial_bases[other]) == base
                for other in rows[peer]
            )
            changes = None
            if receivers_hold_base and self._bits and not is_last:
                copies = self._neighbour_copies[peer]
                changes = copies.encode(
                    message, self._bits, base=base, joint_base=initial_bases[peer]
                )
            payload = self._send(peer, changes, message, receivers=len(rows[peer]))
            # Each receiver fills in its own weight for the message below.
            sent[peer] = Sent(str(peer), payload, "" if changes is None else base, weight=0.0)

        for peer in messages:
            own = replace(sent[peer], sender=OWN_COPY, weight=matrix.own[peer])
            others = [replace(sent[other], weight=weight) for other, weight in rows[peer].items()]
            self._run_ahead(peer)
            self._neighbour_copies[peer].apply(
                [own, *others], round=self.round, joint_base=initial_bases[peer]
            )

    def _train_turn(self, peer: int) -> Vector:
        """Let a peer train its turn, and return its uncompressed message."""
        trainer = self.groups[peer].trainer
        self._sites.tell(trainer)
        turn = self._turn
        if isinstance(trainer, ScriptTrainer):
            command = RunLocal(self.round, is_planned=True, span=turn.span, overlap=turn.overlap)
            trainer.follow_plan(command)
        trainer.begin(self.round)
        message = self._joint_models[peer].round.snapshot(self.round, span=turn.span)
        trainer.check()
        return first_row(message)

    def _send(
        self, peer: int, changes: bytes | None, message: Vector, *, receivers: int
    ) -> memoryview:
        """Return the bytes that a peer sends, and add their size to `bytes_sent`. They are the
        `changes`, or the whole `message` if `changes` is None.
        """
        if changes is None:
            payload = self._wire.encode([message], part=peer, round=self.round)
        else:
            payload = memoryview(changes)
        self.bytes_sent[peer] += receivers * len(payload)
        return payload

    def _run_ahead(self, peer: int) -> None:
        """If the job overlaps training with the exchange, let the peer take those steps now."""
        if self._job.runs_ahead(self.round):
            self._joint_models[peer].round.overlap()
