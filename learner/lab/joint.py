"""Simulate peers with a fixed plan, which send compressed changes of one joint model.

The messages and their mean are those of the network (`learner.exchange.joint_model`). All peers are
neighbours. A peer sends changes if all that it reaches have its base, and else its whole message.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import torch
from torch import Tensor

from learner.aggregation.pieces import Vector, first_row
from learner.data.dataset import Dataset
from learner.exchange.joint_model import JointModel
from learner.exchange.wire_format import WireFormat
from learner.job.sections.plan import MAX_BITS, MAX_OWNERS
from learner.job.settings import Job
from learner.job.sizes import weighs_records
from learner.lab.conditions import Conditions
from learner.lab.rounds import Lockstep
from learner.lab.weights import Weights
from learner.training.device import CPU
from learner.training.local_training import LocalTraining


def has_joint_model(job: Job, count: int) -> bool:
    """Whether so many peers send changes. `plan.auto` sends none where lines take no time."""
    return job.plan.bits > 0 and 1 < count <= MAX_OWNERS


class JointPeers(Lockstep):
    """n peers. `bytes_sent` has each one's total, for all its receivers."""

    def __init__(
        self,
        job: Job,
        dataset: Dataset,
        parts: Sequence[Tensor],
        *,
        conditions: Conditions,
        device: torch.device = CPU,
        trainers: Sequence[LocalTraining] = (),
        bits: Sequence[float] = (),
    ) -> None:
        """`bits`: for each peer, in place of the job's. The others are as in `Lockstep`."""
        complete = replace(job, gossip=replace(job.gossip, topology="complete"))
        super().__init__(
            job,
            dataset,
            parts,
            weights=Weights(complete, len(parts), seed=str(job.seed)),
            conditions=conditions,
            singly=True,
            device=device,
            trainers=trainers,
        )
        self.bytes_sent = [0] * self.count
        self._bits = bits or [job.plan.bits] * self.count
        self._models = [JointModel(group) for group in self.groups]
        self._wire = WireFormat("fp32", self.groups[0].part(1), seed=job.seed)
        for model in self._models:
            model.keep_start()

    def step(self) -> None:
        self.round += 1
        self._apply_churn()
        self.paces.before(self.round, self._sites)
        messages = {peer: self._message_of(peer) for peer in self.present}
        self.paces.after(self.round, self.present)
        self.local = self.x.clone() if self.keeps_local else None

        full = self._weights.at(self.round)
        rows = self._faults.without_failed(full, push=False, round=self.round).rows
        digests = {peer: self._models[peer].digest for peer in self.present}
        bases = {}  # '' for a whole message
        payloads = {}
        for peer, message in messages.items():
            is_shared = all(digests[other] == digests[peer] for other in rows[peer])
            bases[peer] = digests[peer] if is_shared else ""
            payloads[peer] = self._encoded(peer, message, as_changes=bool(bases[peer]))
            self.bytes_sent[peer] += len(rows[peer]) * len(payloads[peer])

        for peer in self.present:
            group = sorted([peer, *(other for other in rows[peer] if bases[other] == bases[peer])])
            if self._job.runs_ahead(self.round):
                self._models[peer].round.overlap()
            self._models[peer].apply(
                [payloads[member] for member in group],
                [self._sites.of(member) if weighs_records(self._job) else 1 for member in group],
                round=self.round,
                own=group.index(peer),
                are_changes=bool(bases[peer]),
            )
            self.groups[peer].trainer.check()
            self._rounds_done[peer] += 1
        self._take_losses()

    def _message_of(self, peer: int) -> Vector:
        trainer = self.groups[peer].trainer
        self._sites.tell(trainer)
        trainer.begin(self.round)
        message = self._models[peer].round.snapshot(self.round)
        trainer.check()
        return first_row(message)

    def _encoded(self, peer: int, message: Vector, *, as_changes: bool) -> memoryview:
        if not as_changes:
            return self._wire.encode([message], part=peer, round=self.round)
        is_last = self.round == self._job.training.rounds
        bits = MAX_BITS if is_last else self._bits[peer]
        return memoryview(self._models[peer].encode(message, bits, is_last=is_last))
