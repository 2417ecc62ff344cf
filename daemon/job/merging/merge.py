"""Runs the merge at one peer. The merge follows the last round, and gives all peers the same model
(`learner.job.merging`).

Theory of operation. In each step, a peer averages with one partner of a graph whose period gives
all peers their exact average. Then models differ only by rounding, and in the next period the bits
with the lowest digest spread to all. A last period only compares sketches and digests. A
lost exchange or a peer that has left shows there as a difference, and the graph is repeated. A peer
that comes too late takes the model of the peers that have finished. If records are weighted, each
model goes with a mass, and the result is the weighted average (`learner.job.sizes`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from daemon.job.exchange.mixing_graph import mixing_row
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
        """`lies`: this peer attacks its neighbours, for tests of robustness."""
        self._local = local
        self._learner = learner
        self._job = job
        self._counter = counter
        self._lies = lies
        self._is_exact = not job.robust.active
        self._left_out = frozenset[str]()
        self._fragments = job.gossip.fragments
        self._masses: list[float] = []  # by fragment, if records are weighted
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
        """Merge this peer's model with those of the others. `start_from` is
        `Bootstrapper.take_final`. `before_step` waits while training is paused.

        Returns the metrics, None if no other peer took part. Raises LearnerFailed, LearnerDied."""
        local = self._local
        began = trio.current_time()
        traffic = self._local.overlay.traffic()
        await self._wait_for_links()
        self._masses = [float(local.sizes.own)] * self._fragments
        period = self._graph.period * self._fragments
        first_step = self._graph_index(self.exchange.first_step(period)) * self._fragments
        step = first_step
        model_count = 0
        distance = None
        equal_steps = 0
        agrees = False
        merged: MergeState = {"models": 0, "equal": False}
        local.progress.results.merged = merged
        while True:
            is_confirmed = agrees or self.exchange.is_alone
            if self._is_over(step - first_step, equal_steps if is_confirmed else 0):
                break
            await before_step()
            step += 1
            outcome, digest = await self._step(step)
            if outcome.models and outcome.models.keys() == outcome.digests.keys():
                await self._keep_lowest(step, outcome, digest)
                outcome.models.clear()  # the next step's models get their memory
                equal_steps = 0
                agrees = False
                continue
            step_distance = await self._average(step, outcome)
            if outcome.models:
                outcome.models.clear()
                distance = step_distance
                model_count += 1
                equal_steps = 0
                agrees = False
                merged["models"] = model_count
            elif not outcome.differs:
                equal_steps += 1
                agrees = agrees or outcome.agrees
        agrees = agrees or await self._take_result(start_from, one_model)
        await one_model.settle()
        if not self.exchange.others_step:
            local.progress.results.merged = None
            return None
        merged["equal"] = one_model.is_reached
        evaluation, _ = await self._learner.call(Evaluate(), Evaluated)
        return RoundResult(
            local.progress.position.round,
            accuracy_after=evaluation.accuracy,
            test_loss=evaluation.test_loss,
            reported=evaluation.figures or None,
            consensus_distance=0.0 if agrees or merged["equal"] else distance,
            round_s=trio.current_time() - began,
            bytes_sent=local.overlay.traffic().data_sent - traffic.data_sent,
            bytes_received=local.overlay.traffic().data_received - traffic.data_received,
            missing=0,
            merged=model_count,
            evaluation=evaluation,
        ).with_halves(self._job.training.best_by)

    @property
    def _graph(self) -> Topology:
        """The graph of the merge, without the members that say that they do not take part."""
        local = self._local
        overlay = self._local.overlay
        if self._is_exact and (
            overlay.graph.exact is None or self._left_out != local.members.left_out
        ):
            self._left_out = local.members.left_out
            overlay.average_exactly(self._left_out)
        return overlay.graph.exact or overlay.graph.topology

    def _is_over(self, steps: int, equal_steps: int) -> bool:
        """Whether the merge ends after `steps` steps. In the last `equal_steps` of them, all
        partners had the same model as this peer."""
        if not self._is_exact:
            members = len(self._local.overlay.graph.learners())
            return steps >= robust_exchanges(members) * self._fragments
        period = self._graph.period * self._fragments
        return equal_steps >= period or steps >= MAX_PASSES * period

    def _graph_index(self, step: int) -> int:
        """Return which graph of the period a step uses, from 0. Successive steps use the same graph
        until each fragment has been exchanged."""
        return (step - 1) // self._fragments

    async def _wait_for_links(self) -> None:
        """Wait for the links to this peer's partners."""
        overlay = self._local.overlay
        with trio.move_on_after(LINK_S):
            while not self._graph.links(overlay.my_id) <= overlay.links.keys():
                with trio.move_on_after(CHECK_S / 10):
                    await self._local.changed()

    async def _step(self, step: int) -> tuple[Step, str]:
        """Exchange models with the partners of a step. Also returns the digest of this peer's."""
        local = self._local
        learner = self._learner
        lie_to = tuple(sorted(local.overlay.links)) if self._lies else ()
        offered, message = await learner.call(OfferMerge(step, lie_to), MergeOffered)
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
        """Average with a step's models, if there are any. Returns how far they were apart."""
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
        """Of models that differ only by rounding, keep the one with the lowest digest."""
        self._weights(step, outcome)  # the masses are averaged all the same
        peer = min(outcome.digests, key=outcome.digests.__getitem__)
        if outcome.digests[peer] > own_digest:
            await self._learner.call(Merge(step, 1.0, (), ()), Merged)
            return
        command = Merge(step, 0.0, (1.0,), (peer,), takes=True)
        merged, _ = await self._learner.call(command, Merged, [outcome.models[peer]])
        if merged.rejected:
            self._local.trust.refuse(peer, NOT_FINITE, "in the merge")

    def _weights(self, step: int, outcome: Step) -> dict[str, float]:
        """The weights of a step's models. Masses are averaged here, also between equal models."""
        row = self._row(step)
        weighs = weighs_records(self._job)
        partners = {*outcome.models, *outcome.records} if weighs else outcome.models.keys()
        records = {peer: max(1.0, outcome.records.get(peer, 0.0)) for peer in sorted(partners)}
        if weighs and not self._is_exact:
            _, weights = self._local.sizes.weights(row.keys() | partners, row, records)
            return weights
        degrees = {peer: len(self._graph.row(peer, self._graph_index(step))) for peer in records}
        _, weights = mixing_row(self._job.gossip.mixing, len(row), degrees, row)
        if weighs:
            part = step % self._fragments
            weights, self._masses[part] = weights_by_masses(self._masses[part], records, weights)
        return weights

    async def _take_result(self, start_from: StartFrom, one_model: OneModel) -> bool:
        """Take the model of the peers that have finished, where only sketches compare them: with
        rounded values, or earlier releases. Returns whether this peer has it afterwards."""
        local = self._local
        number = self._local.progress.position.round
        finished = local.view.finished(local.train_state(), local.overlay.links)
        if any(map(one_model.is_compared, finished)):
            return False
        equal, others = self.exchange.compare(finished)
        if self._is_exact and others:
            is_taken = await start_from(others) is not None
            self._counter.jump_to(number)  # only the model is theirs
            return is_taken
        return self._is_exact and bool(equal)
