"""Simulate peers that follow a fixed plan: they send compressed changes of their models.

The messages and their mean are those of the network. As there, a peer sends changes only if all its
receivers have the model to which the changes refer. Otherwise it sends its whole message.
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
    """n peers. Only the last round of a plan's span has steps, those of the whole span."""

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
        """The arguments are as in `Lockstep`."""
        self._is_joint = has_joint_model(job, len(parts))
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
        self._bits = job.plan.bits
        self._models = [JointModel(group) for group in self.groups]
        self._neighbours = [NeighbourCopies(model) for model in self._models]
        self._wire = WireFormat("fp32", self.groups[0].part(1), seed=job.seed)
        for model in self._models:
            model.keep_start()
        self._turn = Turn()  # as on a network, the first turn does not follow the plan
        self._turn_end = 1

    def step(self) -> None:
        self.round += 1
        self._apply_churn()
        if self.round < self._turn_end:
            self.local = self.x.clone() if self.keeps_local else None
            return
        self.paces.before(self.round, self._sites)
        messages = dict(
            zip(self.present, self.for_each(self._message_of, self.present), strict=True)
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
        job = self._job
        plan = Plan(rounds=job.plan.rounds, overlap=job.plan.overlap)
        if not self._is_joint:
            plan = Plan(overlap=min(job.plan.overlap, job.training.local_steps - 1))
        if not all(self._follows_plans(peer) for peer in self.present):
            plan = Plan()
        rounds_left = job.training.rounds - self.round
        self._turn = next_turn(job, plan, overlap=self._turn.overlap, rounds_left=rounds_left)
        self._turn_end = self.round + self._turn.span

    def _follows_plans(self, peer: int) -> bool:
        trainer = self.groups[peer].trainer
        return isinstance(trainer, ScriptTrainer) and trainer.follows_plans

    def _exchange_with_all(self, messages: Mapping[int, Vector], matrix: Round) -> None:
        rows = matrix.rows
        is_last = self.round == self._job.training.rounds
        digests = {peer: self._models[peer].digest for peer in messages}
        bases = {}  # '' for a whole message
        payloads = {}
        for peer, message in messages.items():
            is_shared = all(digests[other] == digests[peer] for other in rows[peer])
            bases[peer] = digests[peer] if is_shared and self._bits else ""
            changes = None
            if bases[peer]:
                bits = last_bits(self._bits) if is_last else self._bits
                changes = self._models[peer].encode(message, bits, is_last=is_last)
            payloads[peer] = self._send(peer, changes, message, receivers=len(rows[peer]))

        for peer in messages:
            group = sorted([peer, *(other for other in rows[peer] if bases[other] == bases[peer])])
            self._run_ahead(peer)
            self._models[peer].apply(
                [payloads[member] for member in group],
                [self._sites.of(member) if weighs_records(self._job) else 1 for member in group],
                round=self.round,
                own=group.index(peer),
                are_changes=bool(bases[peer]),
            )

    def _exchange_with_neighbours(self, messages: Mapping[int, Vector], matrix: Round) -> None:
        rows = matrix.rows
        is_last = self.round == self._job.training.rounds
        first = {peer: self._models[peer].digest if self.round == 1 else "" for peer in messages}
        names = {peer: self._neighbours[peer].names for peer in messages}
        sent = {}
        for peer, message in messages.items():
            base = names[peer].get(OWN_COPY, first[peer])
            is_held = all(names[other].get(str(peer), first[other]) == base for other in rows[peer])
            changes = None
            if is_held and self._bits and not is_last:
                copies = self._neighbours[peer]
                changes = copies.encode(message, self._bits, base=base, joint_base=first[peer])
            payload = self._send(peer, changes, message, receivers=len(rows[peer]))
            sent[peer] = Sent(str(peer), payload, "" if changes is None else base, 0.0)

        for peer in messages:
            own = replace(sent[peer], sender=OWN_COPY, weight=matrix.own[peer])
            others = [replace(sent[other], weight=weight) for other, weight in rows[peer].items()]
            self._run_ahead(peer)
            self._neighbours[peer].apply([own, *others], round=self.round, joint_base=first[peer])

    def _message_of(self, peer: int) -> Vector:
        trainer = self.groups[peer].trainer
        self._sites.tell(trainer)
        turn = self._turn
        if isinstance(trainer, ScriptTrainer):
            command = RunLocal(self.round, is_planned=True, span=turn.span, overlap=turn.overlap)
            trainer.follow_plan(command)
        trainer.begin(self.round)
        message = self._models[peer].round.snapshot(self.round, span=turn.span)
        trainer.check()
        return first_row(message)

    def _send(
        self, peer: int, changes: bytes | None, message: Vector, *, receivers: int
    ) -> memoryview:
        """Return the payload, which is the whole message if there are no changes, and count it."""
        if changes is None:
            payload = self._wire.encode([message], part=peer, round=self.round)
        else:
            payload = memoryview(changes)
        self.bytes_sent[peer] += receivers * len(payload)
        return payload

    def _run_ahead(self, peer: int) -> None:
        if self._job.runs_ahead(self.round):
            self._models[peer].round.overlap()
