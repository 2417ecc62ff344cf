"""Simulates secure aggregation, with a real masked sum in each round (`learner.exchange.sums`).

Rules kept here, as on a real network:
- a sum needs `training.min_peers` members;
- if a peer's update repeats, two sums with different members could reveal it. So such a peer takes
  part only in a sum of all members that it has seen. Its owner is assumed to approve each new
  member at once;
- a late peer is left out, unless there is no sum without it. In a cut network, the largest side
  trains. A peer that was left out takes the joint model as soon as it can;
- without a sum group, the peers wait and the round does not end. The simulation then skips ahead in
  the conditions, to the next join, leave or end of a cut;
- the peers wait for slow lines, which cost time but change no model.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import torch
from torch import Tensor

from learner.algorithms import round_of
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.exchange.sums.exchange import HasOwnMomentum
from learner.exchange.sums.masked_sum import SumFailed, Update, add_mean, add_shares
from learner.exchange.sums.repeats import why_repeated
from learner.exchange.sums.values import JointValues
from learner.job import secure_sums
from learner.job.secure_sums import KEY
from learner.job.settings import Job
from learner.lab.conditions import Conditions
from learner.lab.liars import Liars
from learner.lab.rounds import Lockstep
from learner.lab.weights import Weights
from learner.training.device import CPU


class MaskedSums(Lockstep):
    """All n peers of a run with secure aggregation."""

    def __init__(
        self,
        job: Job,
        dataset: Dataset,
        parts: Sequence[Tensor],
        *,
        conditions: Conditions = Conditions(),  # noqa: B008 (frozen)
        device: torch.device = CPU,
    ) -> None:
        """Set up the peers, as if the job were submitted to those that are present at the start.
        Raises LearnerError.
        """
        job = _submitted(job, len(parts), len(parts) - len(set(conditions.absent)))
        # With late peers or cuts, the peers take part in different rounds. Then each needs its own
        # trainer.
        needs_own_trainers = bool(conditions.miss or conditions.cuts)
        weights = Weights(job, len(parts))
        super().__init__(
            job,
            dataset,
            parts,
            weights=weights,
            conditions=conditions,
            singly=needs_own_trainers,
            device=device,
        )
        self._conditions = conditions
        self._values = JointValues(self.peer_batches[0])  # selects the values that go into a sum
        self._joint = self._values.take(self.x)[0].clone()
        self._known_members = set(self.present)  # all peers that have been present so far
        # The round whose joins, leaves and cuts apply now. It is ahead of `round` after a wait.
        self._schedule_round = 0
        self.group: list[int] = []  # the members of the last sum
        self.bytes_sent = [0] * self.count  # of all shares and slices, for each peer

    def step(self) -> None:
        """Do one round. Raises LearnerError: of the kind "model" if training diverges, and of the
        kind "job" if the peers would wait for ever.
        """
        self.round += 1
        if self._schedule_round < self.round:
            self._advance_conditions(self.round)
        while (side := self._try_round()) is None:
            if (later := self._faults.next_change(self._schedule_round)) is None:
                raise LearnerError("job", self._why_stuck())
            self._advance_conditions(later)
        # Advance the simulated time. A slow line of any member delays the whole sum.
        is_slow = not set(self._conditions.slow).isdisjoint(self.group)
        self.paces.after(
            self.round, self.group, transfer=self._conditions.slow_rounds if is_slow else 0.0
        )
        self._take_losses()
        for peer in self.group:
            self._rounds_done[peer] = self.round
        self._give_joint_model(side, self.round)

    def merge(self) -> int:
        """Send no model, because all members have the same one after every round."""
        return 0

    def _advance_conditions(self, schedule_round: int) -> None:
        self._schedule_round = schedule_round
        self._join_and_leave(*self._faults.churn(schedule_round))
        self._known_members.update(self.present)

    def _bootstrap(self, peer: int, newcomers: set[int]) -> None:
        """Do nothing: a joining peer gets its model from `_give_joint_model`."""

    def _try_round(self) -> list[int] | None:
        """Train on the largest side of the network, and sum the updates. Sets `group`.

        Returns the peers of that side, or None if they cannot form a sum group.
        """
        side = max(self._faults.sides(self._schedule_round), key=len)
        if len(side) < self._job.peers_needed:
            return None
        self._give_joint_model(side, self.round - 1)
        self.paces.before(self.round, self._sites)
        # Keep the state from before the training, to restore the peers that are left out of the
        # sum. An algorithm's `memory` is its state between rounds, such as a momentum.
        starts = [(batch.x.to(CPU, copy=True), dict(batch.memory)) for batch in self.peer_batches]
        messages = self._train(self._batches_and_presence(side))
        self.local = self.x.clone() if self.keeps_local else None
        punctual = set(side) - self._faults.late()
        self.group = self._group_of(punctual) or self._group_of(side)
        mixed = self._add_mean(messages) if self.group else messages
        rows = self._by_batch(mixed)
        for peer, (algorithm, is_in_sum) in enumerate(self._batches_and_presence(self.group)):
            start, memory = starts[peer]
            if is_in_sum:
                round_of(algorithm).apply(rows[peer])
                if isinstance(algorithm, HasOwnMomentum):
                    # Its own momentum could reveal its updates, so it takes the group's mean.
                    algorithm.share_momentum(start, memory)
                algorithm.trainer.check()
            elif peer in side:  # it has trained but is left out, so undo its steps
                algorithm.trainer.put(start)
                algorithm.memory = memory
                algorithm.trainer.discard_steps()
        return side if self.group else None

    def _group_of(self, ready: Collection[int]) -> list[int]:
        """Return the largest sum group of `ready` peers that all its members accept. It is empty
        if there are too few.
        """
        group = sorted(ready)
        # A sum that lacks a known member leaves out the peers whose updates repeat.
        if set(group) != self._known_members:
            group = [peer for peer in group if not self._why_update_repeats(peer)]
        return group if len(group) >= self._job.peers_needed else []

    def _why_update_repeats(self, peer: int) -> str:
        trainer = self.peer_batches[peer].trainer
        return why_repeated(self._job, records=trainer.samples[0], drawn=trainer.drawn)

    def _add_mean(self, messages: Tensor) -> Tensor:
        """Compute the next joint model by a masked sum of the group's rows of `messages`.

        `messages` is float32 [n, m]. Returns the averaged message for each peer, in the same shape.
        """
        # `mean` starts as the old joint model, and `add_mean` updates it through the view `joint`.
        mean = self._values.as_message(self._joint[None])[0]
        joint = mean.numpy()
        words = self._values.words  # how a message's values are encoded as integers
        group = self.group
        try:
            updates = {peer: Update(messages[peer].numpy(), joint, words) for peer in group}
        except SumFailed as error:
            reason = f"{error}: training diverged in round {self.round}; lower the learning rate"
            raise LearnerError("model", reason) from None
        # A member's *term* is what all know of it: its public key, its weight, and bounds on its
        # update. `shares[peer][place]` is the masked share that `peer` sends to `group[place]`.
        terms = [updates[peer].term(str(peer), self._sites.of(peer)) for peer in group]
        shares = {peer: updates[peer].mask(terms, b"laboratory") for peer in group}
        slices = []
        for place, adder in enumerate(group):
            slices.append(add_shares([shares[peer][place] for peer in group], place, words))
            for other in set(group) - {adder}:
                self.bytes_sent[other] += shares[other][place].nbytes
                self.bytes_sent[adder] += slices[place].nbytes
        add_mean(joint, slices, terms, words, joint)
        self._values.mend(mean)  # rounding can make a BatchNorm variance negative
        self._joint = mean[: len(self._joint)]
        mixed = mean.repeat(self.count, 1)
        # `scaffold` also averages gradients. Each member adds its own rounding error to their mean,
        # or its correction would cancel a gradient that was rounded to 0.
        for peer in group:
            updates[peer].keep_gradients(terms, mixed[peer].numpy())
        return mixed

    def _give_joint_model(self, peers: Collection[int], round: int) -> None:
        """Give the joint model, the result of `round`, to those of `peers` that lack it."""
        for peer in peers:
            if self._rounds_done[peer] != round:
                algorithm = self.peer_batches[peer]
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
        peer = next(filter(self._why_update_repeats, present))
        return (
            f"{stuck}: peer {peer} needs all {len(self._known_members)} members in a sum, because"
            f" {self._why_update_repeats(peer)}; let all return, or take fewer records in a round"
        )


def check_simulated(conditions: Conditions, liars: Liars) -> None:
    """Raise LearnerError (job) for what cannot be simulated with secure aggregation."""
    if conditions.loss or conditions.one_way_loss:
        key = "loss" if conditions.loss else "one_way_loss"
        reason = "masks cancel only if no transfer is lost, so the members wait for each"
        hint = "take conditions.miss or conditions.cuts"
        raise LearnerError("job", f"conditions.{key} does not go with {KEY}: {reason}; {hint}")
    if liars.active:
        reason = "a liar can make any joint model, and no rule can filter it out"
        raise LearnerError("job", f"liars are not simulated with {KEY}: {reason}; leave them out")


def _submitted(job: Job, count: int, present: int) -> Job:
    """Return the job as it is submitted when `present` of the `count` peers are members. Raises
    LearnerError (job) if their number does not suit secure aggregation.
    """
    job = secure_sums.for_members(job, present)
    # MAX_MEMBERS limits all peers, including those that join later. The other checks are for the
    # peers that are present at the start.
    members = count if count > secure_sums.MAX_MEMBERS else present
    if problems := secure_sums.check_members(job, members, "job"):
        raise LearnerError("job", "; ".join(map(str, problems)))
    if count < job.peers_needed:
        reason = f"a sum of this job needs {job.peers_needed} members, and there are {count}"
        raise LearnerError("job", f"{reason}; raise partition.parts")
    return job
