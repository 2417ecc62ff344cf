"""Runs the steps of the merge at one peer, until all peers have the same model.

Theory of operation (see also `learner.job.merging`). In each step, a peer averages its model with
one partner. The partners follow from a sequence of graphs, which is built so that one period gives
all peers the exact average. For example, step 1 averages the pairs A-B and C-D, and step 2 the
pairs A-C and B-D. Now each model is (A + B + C + D) / 4. With `gossip.fragments`, each step sends
one fragment, which makes a period that many times longer.

After the first period, the models differ only by rounding. In the next period, the model with the
lowest digest spreads to all peers. A last period only compares digests and sketches. A lost
exchange, or a peer that has left, shows there as a difference, and the period is repeated. A peer
that comes too late takes the model of the peers that have finished. After the steps,
`OneModel.settle` checks the result.

If the job weights peers by their numbers of training records, each model travels with a weight, its
*mass*, which begins as that number. A step averages the models in proportion to their masses, and
averages the masses too. So the result is the weighted average (`learner.job.sizes`).

With a robust rule, the average is not exact. Such a rule needs several partners at once, so the
peers only mix over the job's normal graph, for a fixed number of steps.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import trio

from daemon.job.exchange.outbox import Outgoing
from daemon.job.merging.exchange import CHECK_S, LINK_S, MergeExchange, Step
from daemon.job.merging.one_model import OneModel, StartFrom
from daemon.job.posting.final_models import FinalModels
from daemon.job.processes.learner_process import Learner
from daemon.job.round.counter import RoundCounter
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.round_result import RoundResult
from daemon.job.state.trust import NOT_FINITE
from daemon.job.state.waiting import merge_patience_s
from gossipd.api.training import MergeState
from learner.job.merging import EQUAL, MAX_PASSES, merging_job, robust_exchanges
from learner.job.settings import Job
from learner.job.sizes import weighs_records, weights_by_masses
from learner.protocol.messages import (
    Configured,
    Evaluate,
    Evaluated,
    Merge,
    Merged,
    MergeOffered,
    OfferMerge,
)
from learner.protocol.shared_memory import Payload
from overlay.topology.mixing_graph import Row, Topology
from overlay.topology.mixing_matrix import mixing_row


@dataclass(slots=True)
class _Findings:
    """What the steps of a merge have shown so far."""

    steps_with_models: int = 0  # the steps in which different models were averaged
    last_distance: float | None = None  # the consensus distance in the last such step
    # Since a partner's model last arrived: the number of steps without a difference, and whether
    # any partner had the same model as this peer.
    equal_steps: int = 0
    has_equal_partner: bool = False

    def on_difference(self) -> None:
        self.equal_steps = 0
        self.has_equal_partner = False


class MergeAtEnd:
    """The merge of one run."""

    def __init__(
        self,
        local: LocalPeer,
        learner: Learner,
        *,
        run: str,
        job: Job,
        configured: Configured,
        final_models: FinalModels,
        counter: RoundCounter,
        lies: bool,
    ) -> None:
        """`lies` is true if this peer sends forged models, for tests of robustness."""
        self._local = local
        self._learner = learner
        self._job = job
        self._counter = counter
        self._lies = lies
        self._is_exact = not job.robust.active
        self._left_out = frozenset[str]()  # the members that the current graph was built without
        self._fragments = job.gossip.fragments
        # This peer's mass for each fragment; used only if peers are weighted by records.
        self._masses: list[float] = []
        local.progress.results.merged = None  # an earlier learner may have merged
        self.exchange = MergeExchange(
            local,
            run=run,
            layout=configured.layout,
            size_bytes=configured.merge_bytes,
            equal=EQUAL[merging_job(job).gossip.wire],
            fragments=job.gossip.fragments,
            has_merged=lambda peer: peer in final_models.posted(),
        )

    async def run(
        self,
        start_from: StartFrom,
        one_model: OneModel,
        *,
        before_step: Callable[[], Awaitable[None]],
    ) -> RoundResult | None:
        """Merge this peer's model with the models of the other peers.

        `start_from` replaces this peer's model by other peers' models (`Bootstrapper.take_final`).
        `one_model` checks the result. `before_step` waits while training is paused.

        Returns the metrics, None if no other peer took part. Raises LearnerFailed, LearnerDied.
        """
        local = self._local
        began = trio.current_time()
        sent_before = local.bytes_sent
        received_before = local.bytes_received
        await self._wait_for_links()
        self._masses = [float(local.sizes.own)] * self._fragments
        period = self._graph.period * self._fragments
        # A peer that comes late skips the steps before the graph that the others have reached. For
        # example, if there are 2 fragments and the others are at step 6, it begins with step 5.
        skipped_steps = self._graph_index(self.exchange.first_step(period)) * self._fragments
        merged: MergeState = {"models": 0, "equal": False}  # shown in the job's status
        local.progress.results.merged = merged
        findings = await self._run_steps(skipped_steps, merged, before_step)
        # If no partner had the same model, this peer may have come too late for the merge.
        has_equal_partner = findings.has_equal_partner
        if not has_equal_partner:
            has_equal_partner = await self._take_result(start_from, one_model)
        await one_model.settle()
        # No neighbour has offered any step, so there was no merge.
        if not self.exchange.others_step:
            local.progress.results.merged = None
            return None
        merged["equal"] = one_model.is_reached
        evaluation, _ = await self._learner.call(Evaluate(if_changed=True), Evaluated)
        is_equal = has_equal_partner or merged["equal"]
        return RoundResult(
            local.progress.position.round,
            accuracy_after=evaluation.accuracy,
            test_loss=evaluation.test_loss,
            reported=evaluation.figures or None,
            consensus_distance=0.0 if is_equal else findings.last_distance,
            round_s=trio.current_time() - began,
            bytes_sent=local.bytes_sent - sent_before,
            bytes_received=local.bytes_received - received_before,
            missing=0,
            merged=findings.steps_with_models,
            evaluation=evaluation,
        ).with_halves(self._job.training.best_by)

    async def _run_steps(
        self, skipped_steps: int, merged: MergeState, before_step: Callable[[], Awaitable[None]]
    ) -> _Findings:
        """Steps are numbered from 1, and the first one here follows the `skipped_steps`."""
        findings = _Findings()
        step = skipped_steps
        while True:
            # Steps without a difference count only if some partner really had the same model, or if
            # no partner is left. A step without any partner proves nothing.
            is_confirmed = findings.has_equal_partner or self.exchange.is_alone
            if self._is_over(step - skipped_steps, findings.equal_steps if is_confirmed else 0):
                return findings
            await before_step()
            step += 1
            outcome, digest = await self._step(step)
            # All models that have arrived differ from this peer's only by rounding. Averaging would
            # round again, so the bits might never become equal.
            if outcome.models and outcome.models.keys() == outcome.digests.keys():
                await self._keep_lowest(step, outcome, digest)
                outcome.models.clear()  # free the memory for the next step's models
                findings.on_difference()
                continue
            distance = await self._average(step, outcome)
            if outcome.models:  # they really differed, and are averaged now
                outcome.models.clear()
                findings.last_distance = distance
                findings.steps_with_models += 1
                findings.on_difference()
                merged["models"] = findings.steps_with_models
            elif not outcome.differs:  # no model has arrived, and no partner is known to differ
                findings.equal_steps += 1
                findings.has_equal_partner = findings.has_equal_partner or outcome.agrees

    @property
    def _graph(self) -> Topology:
        """The graph of the merge, without the members that say that they do not take part. It is
        built anew whenever these change.
        """
        local = self._local
        overlay = self._local.overlay
        # A robust merge builds no graph for exact averaging, and so gets the job's normal graph.
        if self._is_exact and (
            overlay.graph.exact is None or self._left_out != local.members.left_out
        ):
            self._left_out = local.members.left_out
            overlay.average_exactly(self._left_out)
        return overlay.graph.exact or overlay.graph.topology

    def _is_over(self, steps: int, equal_steps: int) -> bool:
        """`equal_steps` counts the last steps in which all partners had this peer's model."""
        if not self._is_exact:
            members = len(self._local.overlay.graph.learners())
            return steps >= robust_exchanges(members) * self._fragments
        period = self._graph.period * self._fragments
        # A period connects all peers. So if it shows no difference, all have the same model.
        return equal_steps >= period or steps >= MAX_PASSES * period

    def _graph_index(self, step: int) -> int:
        """Return which graph of the period a step uses, from 0. Successive steps use the same graph
        until each fragment has been exchanged."""
        return (step - 1) // self._fragments

    async def _wait_for_links(self) -> None:
        overlay = self._local.overlay
        with trio.move_on_after(LINK_S):
            while not self._graph.links(overlay.my_id) <= overlay.links.keys():
                with trio.move_on_after(CHECK_S / 10):
                    await self._local.changed()

    async def _step(self, step: int) -> tuple[Step, str]:
        """Exchange models with the partners of a step. Returns the result, and the digest of this
        peer's model.
        """
        local = self._local
        learner = self._learner
        lie_to = tuple(sorted(local.overlay.links)) if self._lies else ()
        offered, message = await learner.call(OfferMerge(step, lie_to), MergeOffered)
        # The true model is followed by a forged one for each peer in `lie_to`.
        size = memoryview(message).nbytes // (1 + len(lie_to))
        limit_s = merge_patience_s(local.progress)
        outcome = await self.exchange.exchange(
            step,
            Outgoing.split(message, size, lie_to),
            offered,
            lambda: self._row(step),
            limit_s=limit_s,
            records=self._records(step),
        )
        return outcome, offered.digest

    def _records(self, step: int) -> float:
        """Return the number that this peer sends as `MergeStep.records`: its mass, or with a robust
        rule the records of itself and its partners. 0 if the job does not weight records."""
        if not weighs_records(self._job):
            return 0.0
        if self._is_exact:
            return self._masses[step % self._fragments]
        return self._local.sizes.around(self._row(step), self._row(step))

    def _row(self, step: int) -> Row:
        return self._graph.row(self._local.overlay.my_id, self._graph_index(step))

    async def _average(self, step: int, outcome: Step) -> float | None:
        """Average this peer's model with the models that a step has brought. Without any, this only
        ends the step in the learner. Returns the distance between the models.
        """
        models = outcome.models
        weights = self._weights(step, outcome)
        own_weight = max(0.0, 1.0 - sum(weights[peer] for peer in models))
        payload: list[Payload] = list(models.values())
        command = Merge(step, own_weight, tuple(weights[peer] for peer in models), tuple(models))
        merged, _ = await self._learner.call(command, Merged, payload)
        for index in merged.rejected:
            self._local.trust.refuse(command.senders[index], NOT_FINITE, "in the merge")
        return merged.distance

    async def _keep_lowest(self, step: int, outcome: Step, own_digest: str) -> None:
        """Among models that differ only by rounding, keep the model with the lowest digest."""
        # Called only to average the masses, which must happen in every step.
        self._weights(step, outcome)
        peer = min(outcome.digests, key=outcome.digests.__getitem__)
        if outcome.digests[peer] > own_digest:  # end the step without a change
            await self._learner.call(Merge(step, own_weight=1.0, weights=(), senders=()), Merged)
            return
        command = Merge(step, own_weight=0.0, weights=(1.0,), senders=(peer,), takes=True)
        merged, _ = await self._learner.call(command, Merged, [outcome.models[peer]])
        if merged.rejected:
            self._local.trust.refuse(peer, NOT_FINITE, "in the merge")

    def _weights(self, step: int, outcome: Step) -> dict[str, float]:
        """Return the mixing weights of a step's models. This also updates this peer's mass, even if
        the models are equal.
        """
        row = self._row(step)
        weighs_by_records = weighs_records(self._job)
        # A partner with an equal model has sent no model, but its mass must still be averaged.
        partners = (
            {*outcome.models, *outcome.records} if weighs_by_records else outcome.models.keys()
        )
        records = {peer: max(1.0, outcome.records.get(peer, 0.0)) for peer in sorted(partners)}
        # A robust merge weighs by records as a normal round does, without masses.
        if weighs_by_records and not self._is_exact:
            _, weights = self._local.sizes.weights(row.keys() | partners, row, records)
            return weights
        degrees = {peer: len(self._graph.row(peer, self._graph_index(step))) for peer in records}
        _, weights = mixing_row(self._job.gossip.mixing, len(row), degrees, row)
        if weighs_by_records:
            fragment = step % self._fragments
            weights, self._masses[fragment] = weights_by_masses(
                self._masses[fragment], records, weights
            )
        return weights

    async def _take_result(self, start_from: StartFrom, one_model: OneModel) -> bool:
        """Take the model of the neighbours that have already finished, if their sketches show that
        it differs. Returns whether this peer has their model afterwards.

        If a finished neighbour's model can be compared by its hash, this does nothing and returns
        False, because `OneModel.settle` repairs the model then. Hashes cannot be compared if values
        are sent rounded.
        """
        local = self._local
        number = self._local.progress.position.round
        finished = local.view.finished(local.train_state(), local.overlay.links)
        if any(map(one_model.is_compared, finished)):
            return False
        equal, differing = self.exchange.compare(finished)
        if self._is_exact and differing:
            is_taken = await start_from(differing) is not None
            # `start_from` may have changed the round number too. Restore this peer's own.
            self._counter.jump_to(number)
            return is_taken
        return self._is_exact and bool(equal)
