"""Simulate peers with secure aggregation: each round is a real masked sum (`learner.sums`).

Rules kept here, as on the network:
- a sum needs `training.min_peers` members. A peer whose update would repeat takes part only in a
  sum of all members that it has seen; its owner approves each new one at once;
- a late peer is left out, unless there is no sum without it. Of a cut network, the side with the
  largest group trains. Who was left out takes the joint model as soon as it can;
- without a group no round passes. The peers wait until the conditions change, so the next join or
  the end of a cut comes before its round;
- slow lines are waited for: they cost time, and change no model.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import torch
from torch import Tensor

from learner.algorithms import round_of
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.job import secure_sums
from learner.job.secure_sums import KEY
from learner.job.settings import Job
from learner.lab.conditions import Conditions
from learner.lab.liars import Liars
from learner.lab.rounds import Lockstep
from learner.lab.weights import Weights
from learner.sums.exchange import HasOwnMomentum
from learner.sums.masked_sum import SumFailed, Update, add_mean, add_shares
from learner.sums.repeats import why_repeated
from learner.sums.values import JointValues
from learner.training.device import CPU


class MaskedSums(Lockstep):
    """n peers with one joint model. `group` are the members of the last sum, and `bytes_sent` the
    shares and slices that each peer has sent so far, to all others."""

    def __init__(
        self,
        job: Job,
        dataset: Dataset,
        parts: Sequence[Tensor],
        *,
        conditions: Conditions = Conditions(),  # noqa: B008 (frozen)
        device: torch.device = CPU,
    ) -> None:
        """The job is submitted to the peers that are present at the start. Raises LearnerError."""
        job = _submitted(job, len(parts), len(parts) - len(set(conditions.absent)))
        # Then the peers take part in different rounds.
        differ = bool(conditions.miss or conditions.cuts)
        weights = Weights(job, len(parts))
        super().__init__(
            job,
            dataset,
            parts,
            weights=weights,
            conditions=conditions,
            singly=differ,
            device=device,
        )
        self._conditions = conditions
        self._values = JointValues(self.groups[0])
        self._joint = self._values.take(self.x)[0].clone()
        self._known_members = set(self.present)
        self._time = 0  # the round of the conditions; ahead of `round` after the peers have waited
        self.group: list[int] = []
        self.bytes_sent = [0] * self.count

    def step(self) -> None:
        """Do one round. Raises LearnerError: model if training diverges, job if the peers would
        wait for ever."""
        self.round += 1
        if self._time < self.round:
            self._go_to(self.round)
        while (side := self._try_round()) is None:
            if (later := self._faults.next_change(self._time)) is None:
                raise LearnerError("job", self._why_stuck())
            self._go_to(later)
        is_slow = not set(self._conditions.slow).isdisjoint(self.group)
        self.paces.after(
            self.round, self.group, transfer=self._conditions.slow_rounds if is_slow else 0.0
        )
        self._take_losses()
        for peer in self.group:
            self._rounds_done[peer] = self.round
        self._follow(side, self.round)

    def merge(self) -> int:
        """No-op: the members have one model after every round. Returns 0 models sent."""
        return 0

    def _go_to(self, time: int) -> None:
        self._time = time
        self._join_and_leave(*self._faults.churn(time))
        self._known_members.update(self.present)

    def _bootstrap(self, peer: int, newcomers: set[int]) -> None:
        """No-op: a peer takes the joint model when it reaches the members (`_follow`)."""

    def _try_round(self) -> list[int] | None:
        """Train and sum on the largest side of the network. Returns its peers, or None if it has no
        group. Sets `group`."""
        side = max(self._faults.sides(self._time), key=len)
        if len(side) < self._job.peers_needed:
            return None
        self._follow(side, self.round - 1)
        self.paces.before(self.round, self._sites)
        starts = [(group.x.to(CPU, copy=True), dict(group.memory)) for group in self.groups]
        message = self._train(self._groups_and_presence(side))
        self.local = self.x.clone() if self.keeps_local else None
        self.group = self._group_of(set(side) - self._faults.late()) or self._group_of(side)
        mixed = self._add_mean(message) if self.group else message
        rows = self._by_group(mixed)
        for peer, (algorithm, is_in) in enumerate(self._groups_and_presence(self.group)):
            start, memory = starts[peer]
            if is_in:
                round_of(algorithm).apply(rows[peer])
                if isinstance(algorithm, HasOwnMomentum):
                    algorithm.share_momentum(start, memory)
                algorithm.trainer.check()
            elif peer in side:
                algorithm.trainer.put(start)
                algorithm.memory = memory
                algorithm.trainer.discard_steps()
        return side if self.group else None

    def _group_of(self, ready: Collection[int]) -> list[int]:
        """The largest group that all its members accept; empty if there is none."""
        group = sorted(ready)
        if set(group) != self._known_members:
            group = [peer for peer in group if not self._repeats(peer)]
        return group if len(group) >= self._job.peers_needed else []

    def _repeats(self, peer: int) -> str:
        trainer = self.groups[peer].trainer
        return why_repeated(self._job, records=trainer.samples[0], drawn=trainer.drawn)

    def _add_mean(self, messages: Tensor) -> Tensor:
        """Make the next joint model from the group's rows of `messages`, float32 [n, m]. Returns
        what each member gets in place of its message."""
        mean = self._values.as_message(self._joint[None])[0]
        joint = mean.numpy()
        words = self._values.words
        group = self.group
        try:
            updates = {peer: Update(messages[peer].numpy(), joint, words) for peer in group}
        except SumFailed as error:
            reason = f"{error}: training diverged in round {self.round}; lower the learning rate"
            raise LearnerError("model", reason) from None
        terms = [updates[peer].term(str(peer), self._sites.of(peer)) for peer in group]
        shares = {peer: updates[peer].mask(terms, b"laboratory") for peer in group}
        slices = []
        for place, owner in enumerate(group):
            slices.append(add_shares([shares[peer][place] for peer in group], place, words))
            for other in set(group) - {owner}:
                self.bytes_sent[other] += shares[other][place].nbytes
                self.bytes_sent[owner] += slices[place].nbytes
        add_mean(joint, slices, terms, words, joint)
        self._values.mend(mean)
        self._joint = mean[: len(self._joint)]
        mixed = mean.repeat(self.count, 1)
        for peer in group:
            updates[peer].keep_gradients(terms, mixed[peer].numpy())
        return mixed

    def _follow(self, peers: Collection[int], round: int) -> None:
        """Give the joint model, which is that of `round`, to those of `peers` that lack it."""
        for peer in peers:
            if self._rounds_done[peer] != round:
                algorithm = self.groups[peer]
                algorithm.trainer.put(self._joint[None], algorithm.fragments.ranges(1))
                algorithm.forget()
                self._rounds_done[peer] = round

    def _why_stuck(self) -> str:
        needed = self._job.peers_needed
        present = self.present
        stuck = f"the peers would wait for ever in round {self.round}"
        if len(present) < needed:
            hint = "let more peers stay or join"
            if needed > secure_sums.MIN_MEMBERS:
                hint += ", or lower training.min_peers"
            return f"{stuck}: {len(present)} are present, and a sum needs {needed}; {hint}"
        peer = next(filter(self._repeats, present))
        return (
            f"{stuck}: peer {peer} needs all {len(self._known_members)} members in a sum, because"
            f" {self._repeats(peer)}; let all return, or take fewer records in a round"
        )


def check_simulated(conditions: Conditions, liars: Liars) -> None:
    """Raises LearnerError (job) for what cannot be simulated with secure aggregation."""
    if conditions.loss or conditions.one_way_loss:
        key = "loss" if conditions.loss else "one_way_loss"
        reason = "masks cancel only if no transfer is lost, so the members wait for each"
        hint = "take conditions.miss or conditions.cuts"
        raise LearnerError("job", f"conditions.{key} does not go with {KEY}: {reason}; {hint}")
    if liars.active:
        reason = "a liar can make any joint model, and no rule can filter it out"
        raise LearnerError("job", f"liars are not simulated with {KEY}: {reason}; leave them out")


def _submitted(job: Job, count: int, present: int) -> Job:
    """The job as `present` of `count` members get it. Raises LearnerError (job)."""
    job = secure_sums.for_members(job, present)
    members = count if count > secure_sums.MAX_MEMBERS else present
    if problems := secure_sums.check_members(job, members, "job"):
        raise LearnerError("job", "; ".join(map(str, problems)))
    if count < job.peers_needed:
        reason = f"a sum of this job needs {job.peers_needed} members, and there are {count}"
        raise LearnerError("job", f"{reason}; raise partition.parts")
    return job
