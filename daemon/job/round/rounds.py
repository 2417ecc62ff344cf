"""Runs one round: the local steps, the exchange, the mixing and the evaluation.

`daemon.job.training.loop` calls it for each round. The data flow as follows:
1. The learner trains on the command `RunLocal`, and replies with `LocalDone` and its message. In an
   async job, it makes the message only after the mixing.
2. The exchange (`daemon.job.exchange.interface`) gets the message in a `Trained`. It collects the
   partners' messages and their mixing weights in a `Gathered`.
3. The learner averages the messages on the command `Mix`, and replies with `Mixed`.
4. `Averaged` holds the `Gathered` and the `Mixed`, whose metrics go into the `RoundResult`.

*Side work* runs during step 2, so that the neighbours do not wait for it. It evaluates the unmixed
model, and lets the *meters* take further measurements of it, such as of its privacy leak. With
`training.delay`, it then *runs ahead*: it takes the first steps of the next round. The mixing waits
for all side work.

A streamed turn repeats the steps 1 to 3 for each of its legs.

A peer that has missed an exchange of a joint model mixes it later, in a round without steps.

If the exchange is all or nothing, a round that does not count is discarded: its training is undone,
and it has no result.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

import trio

from daemon.job.exchange.inbox import Gathered
from daemon.job.exchange.interface import (
    Averaged,
    Exchange,
    Setup,
    SpansRounds,
    Trained,
)
from daemon.job.exchange.outbox import Outgoing
from daemon.job.monitors.evaluator import Evaluator
from daemon.job.monitors.monitor import Meter
from daemon.job.privacy.ledger import Ledger
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed
from daemon.job.round.changeover import Changeover
from daemon.job.round.counter import RoundCounter
from daemon.job.round.known_sizes import KnownSizes
from daemon.job.round.legs import Exchanged, as_one_turn
from daemon.job.round.paces import Paces
from daemon.job.round.work import Work
from daemon.job.state.round_result import RoundResult
from daemon.job.state.trust import NOT_FINITE, Trust
from learner.job.settings import Job, Robust
from learner.protocol.channel import Buffer
from learner.protocol.messages import LocalDone, Mix, Mixed, RunLocal
from learner.protocol.shared_memory import Payload
from learner.slices.commands import mix_command
from overlay.identity.ids import short


class Rounds:
    """Runs the rounds of one run, one after the other."""

    def __init__(
        self,
        setup: Setup,
        exchange: Exchange,
        *,
        work: Work,
        counter: RoundCounter,
        ledger: Ledger,
        paces: Paces,
        changeover: Changeover,
        meters: Sequence[Meter],
        lies: bool,
    ) -> None:
        """`lies` is true if this peer sends forged models, for tests of robustness."""
        local = setup.local
        job = setup.job
        configured = setup.configured
        self._local = local
        self._job = job
        self._changeover = changeover
        self._offset_round = configured.offset_round
        self._size_bytes = configured.message_bytes
        self._exchange = exchange
        self._work = work
        self._counter = counter
        # `exchange` again, if it can go on in the background over several rounds.
        self._spanning = exchange if isinstance(exchange, SpansRounds) else None
        self._ledger = ledger
        self._paces = paces
        self._lies = lies
        self._lie_to: tuple[str, ...] = ()  # the neighbours that get a forged model in this round
        self._partners: Sequence[str] = ()  # of the last exchange, as they were before it
        self._meters = meters
        self._evaluator = Evaluator(local, setup.learner, job, configured)
        self._sizes = KnownSizes(local, job)
        # The counters of sent and received bytes at the last result, or at the first round's start.
        # The next result counts from there, because partners also fetch between two rounds.
        self._counted_bytes: tuple[int, int] | None = None
        local.progress.position.is_spent = False  # a new learner may add updates again

    async def run(
        self, number: int, *, is_run_over: Callable[[], bool] = lambda: False
    ) -> RoundResult | None:
        """Run the turn that begins with round `number`. Returns its result, which has the number of
        its last round; None if it was discarded.

        An exchange that can wait without a limit gives up when `is_run_over()` is true. Raises
        LearnerFailed or LearnerDied.
        """
        local = self._local
        await self._sizes.before_round(self._work)
        started = trio.current_time()
        self._work.paused_s = 0.0
        local.progress.waits.begin_round()
        bytes_before = self._counted_bytes or (local.bytes_sent, local.bytes_received)
        self._counted_bytes = bytes_before  # for the next result, if this round is discarded

        exchange = self._exchange
        have_peers_changed = await exchange.before_training(number)
        legs = [await self._train_and_mix(number, is_run_over, restart=have_peers_changed)]
        while exchange.history.is_within_turn:
            number = local.progress.position.round + 1  # a download may have changed it
            await exchange.history.before_leg(number)
            legs.append(await self._train_and_mix(number, is_run_over, restart=False))
        done, averaged = as_one_turn(legs)
        number = averaged.mixed.round  # after a download, that of the other history
        for meter in self._meters:
            await meter.after_mixing(number)
        if exchange.is_all_or_nothing and not averaged.gathered.counts:
            return None
        # With secure aggregation or slices, the partners are the members of the mean.
        partners = averaged.gathered.summed or self._partners
        self._counter.update_group_size(partners, trio.current_time() - started)
        averaged = await self._with_completed(averaged)

        await self._evaluator.after_mixing()
        result = self._result(number, done, averaged, started=started, bytes_before=bytes_before)
        self._counted_bytes = (local.bytes_sent, local.bytes_received)
        for meter in self._meters:
            result = meter.report(result)
        return result

    async def _train_and_mix(
        self, number: int, is_run_over: Callable[[], bool], *, restart: bool
    ) -> Exchanged:
        """Run the turn that begins with round `number`, or its next leg, up to the mixing."""
        exchange = self._exchange
        number += exchange.turn.span - 1  # from here on, the turn's last round
        rests = await self._ledger.rests(number, has_ended=bool(self._work.ended))
        if exchange.history.is_replaying:
            done = LocalDone(number, loss=None, steps=0, seconds=0.0, can_evaluate=False)
            message = None
            rests = True
        else:
            done, message = await self._train(number, rests=rests, restart=restart)
        if not exchange.history.ends_turn:
            self._evaluator.skip()
        else:
            # A cut-off peer repeats the same round number. Add the repeats, so that evaluations
            # still become due.
            self._evaluator.begin(
                number + self._counter.repeats,
                done,
                span=exchange.turn.span,
                has_unmixed_model=exchange.history.leg is None,
            )

        self._partners = exchange.history.joint_partners or self._counter.partners()
        trained = Trained(
            round=number,
            message=message,
            local_s=done.seconds,
            is_cut_off=not self._counter.counts(self._partners),
            is_run_over=is_run_over,
            is_idle=not done.has_change,
            damping=done.damping,
            judged=self._evaluator.whom_to_judge(exchange.history.joint_partners),
        )
        averaged = await self._average(trained, rests=rests)
        return done, averaged

    async def _train(
        self, number: int, *, rests: bool, restart: bool
    ) -> tuple[LocalDone, Outgoing | None]:
        """Let the learner take the turn that ends with round `number`, and record its steps.
        Returns the learner's reply and this peer's message.

        `restart` tells the algorithm that the participating peers have changed.
        """
        local = self._local
        turn = self._exchange.turn
        self._lie_to = tuple(sorted(local.overlay.links)) if self._lies else ()
        self._changeover.ask(self._offset_round)  # a continued run has no notices yet
        command = RunLocal(
            number,
            restart=restart,
            lie_to=self._lie_to,
            rests=rests,
            records=local.sizes.total,
            sites=len(local.sizes.counted),
            effective_steps=self._paces.effective_steps(number),
            turn=turn,
            leg=self._exchange.history.leg,
            fixed_from=self._changeover.fixed_from,
        )
        self._exchange.on_steps_begin()
        done, vectors = await self._work.train(command)
        self._paces.announce(number, done.steps)
        self._offset_round = done.offset_round
        self._changeover.ask(self._offset_round)
        if self._exchange.is_all_or_nothing:
            self._announce_spent(not done.steps and (done.ended or self._ledger.is_spent))
        if done.steps:
            samples = local.progress.data.samples
            is_repeat = self._counter.repeats > 0
            local.contribution.on_steps(number, samples, span=turn.span, is_repeat=is_repeat)
            await self._ledger.on_steps()
        vectors = await self._exchange.encode(done, vectors)
        return done, self._outgoing(vectors)

    async def finish(self) -> bool:
        """After the last round, complete the open exchanges. Returns whether another peer's model
        was added."""
        return await self._exchange.finish_run()

    async def _with_completed(self, averaged: Averaged) -> Averaged:
        """Add the background exchanges that ended during the round."""
        if self._spanning is None or not (added := await self._spanning.add_completed()):
            return averaged
        gathered = replace(averaged.gathered, exchanged=averaged.gathered.exchanged + added)
        return replace(averaged, gathered=gathered)

    def _announce_spent(self, is_spent: bool) -> None:
        """Tell the neighbours whether this peer will add no more updates, when that changes."""
        local = self._local
        if local.progress.position.is_spent != is_spent:
            local.progress.position.is_spent = is_spent
            local.send_state()
            local.touch()

    async def _average(self, trained: Trained, *, rests: bool) -> Averaged:
        """Run the exchange and the side work, and end the round in the counter."""
        of_meters = (meter.side_work(trained.round, rests=rests) for meter in self._meters)
        side_work = [work for work in of_meters if work is not None]
        runs_ahead = self._job.runs_ahead(trained.round) and not (rests or trained.is_cut_off)
        # Mixing changes the model, so it first waits for this event.
        is_side_work_done = trio.Event()
        # If the owner pauses during the steps ahead, the neighbours are told only after this event.
        have_messages_arrived = trio.Event()
        has_side_work = side_work or runs_ahead or self._evaluator.is_due
        # An error in the next round's steps. `finish_side_work` raises it.
        error_ahead: LearnerFailed | LearnerDied | None = None

        async def do_side_work() -> None:
            nonlocal error_ahead
            async with trio.open_nursery() as nursery:
                for work in side_work:
                    nursery.start_soon(work)
                nursery.start_soon(self._evaluator.before_mixing)
            try:
                if runs_ahead:
                    await self._run_ahead(trained.round + 1, have_messages_arrived)
            except (LearnerFailed, LearnerDied) as error:
                error_ahead = error
            is_side_work_done.set()

        async def finish_side_work() -> None:
            have_messages_arrived.set()
            if has_side_work:
                await is_side_work_done.wait()
            if error_ahead is not None:
                raise error_ahead

        async def exchange() -> Averaged:
            offered = replace(trained, finish_side_work=finish_side_work)
            async with self._exchange.gathering(offered) as gathered:
                await finish_side_work()
                for meter in self._meters:
                    await meter.before_mixing(trained, gathered)
                averaged = await self._mix(trained, gathered)
                self._exchange.on_mixed(trained, averaged)
            # No await in between, so that no neighbour's message meets a half-finished round.
            self._counter.end_round(averaged.mixed.round, counts=gathered.counts)
            return averaged

        if not has_side_work:
            return await exchange()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(do_side_work)
            try:
                return await exchange()
            except (LearnerFailed, LearnerDied) as error:
                # Let the side work end by itself: cancelling a command would kill the learner.
                failure = error
                have_messages_arrived.set()
        raise failure  # outside the nursery, which would wrap it in an ExceptionGroup

    async def _run_ahead(self, number: int, arrived: trio.Event) -> None:
        """Take the first steps of round `number`, unless the peers have agreed to end before it."""
        # `last_round` is 0 unless the peers have agreed to end early. `count_ahead` charges the
        # steps to the privacy budget, and may forbid them.
        is_beyond_end = 0 < self._local.progress.ending.last_round < number
        if not is_beyond_end and await self._ledger.count_ahead(number):
            await self._work.run_ahead(arrived)

    async def _mix(self, trained: Trained, gathered: Gathered) -> Averaged:
        if (sliced := gathered.entry) is None:
            command, payload = self._mix_command(trained, gathered)
        else:
            command, payload = mix_command(
                sliced.entry,
                me=self._local.overlay.my_id,
                name_of=short,
                judged=trained.judged if sliced.judged_changes else "",
                judged_changes=sliced.judged_changes,
            )
            self._evaluator.on_judged_download(sliced.judged_s)
        mixed, vectors = await self._work.call(command, Mixed, payload)
        self._counter.on_counted(command.training)
        return Averaged(gathered.without_messages(), mixed, self._outgoing(vectors))

    def _mix_command(self, trained: Trained, gathered: Gathered) -> tuple[Mix, list[Payload]]:
        return Mix.of_row(
            trained.round,
            gathered.row,
            {peer: message.vectors for peer, message in gathered.received.items()},
            me=self._local.overlay.my_id,
            copies=gathered.copies,
            counts=gathered.counts,
            # Alone means that no model has arrived, although this peer trains with others.
            is_alone=not gathered.models
            and (gathered.sits_out or self._local.progress.position.had_partners),
            damping=gathered.damping,
            # The learner measures what this sender's model does to this peer's; '' for none.
            judged=self._evaluator.whom_to_judge(gathered.received),
            training=self._counter.training_after(trained, gathered),
        )

    def _outgoing(self, vectors: Buffer) -> Outgoing | None:
        """Split the learner's bytes into the true message and any forged messages; None if there
        are no bytes.
        """
        return Outgoing.split(vectors, self._size_bytes, self._lie_to) if vectors else None

    def _result(
        self,
        number: int,
        done: LocalDone,
        averaged: Averaged,
        *,
        started: float,
        bytes_before: tuple[int, int],
    ) -> RoundResult:
        local = self._local
        job = self._job
        gathered = averaged.gathered
        mixed = averaged.mixed
        before, after = self._evaluator.results  # the evaluations before and after the mixing
        own_weight, weights = final_weights(job, gathered, mixed)
        ages = gathered.ages.values()
        sent_before, received_before = bytes_before
        return RoundResult(
            number,
            neighbours=len(gathered.partners),
            mixed=gathered.models,
            missing=gathered.missing,
            slow=len(gathered.slow),
            wait_s=gathered.waited_s,
            own_weight=own_weight,
            weights={peer: round(weight, 6) for peer, weight in weights.items()},
            staleness=sum(ages) / len(ages) if ages else None,
            loss=done.loss if done.loss is not None else mixed.loss,
            accuracy_before=before.accuracy if before else None,
            accuracy_after=after.accuracy if after else None,
            test_loss=after.test_loss if after else None,
            reported={**done.figures, **(after.figures if after else {})} or None,
            consensus_distance=mixed.distance,
            change=mixed.change,
            dropped=update_trust(local.trust, job.robust, gathered, mixed),
            exchanged=list(gathered.exchanged),
            local_s=done.seconds,
            mix_s=mixed.seconds,
            round_s=trio.current_time() - started - gathered.idle_s - self._work.paused_s,
            bytes_sent=local.bytes_sent - sent_before,
            bytes_received=local.bytes_received - received_before,
            steps=done.steps if job.training.round_s else None,
            effective_steps=done.effective_steps if job.training.round_s else None,
            step_scale=round(done.scale, 6) if job.training.round_s else None,
            steps_s=done.steps_s or None,
            plan=gathered.plan,
            step_factor=round(done.step_factor, 4) if done.step_factor < 1 else None,
            joint_statistics_from=self._changeover.fixed_from or None,
            earliest_fixed=self._changeover.earliest if done.has_batch_norm else 0,
            early_s=gathered.early_s,
            exchange_s=gathered.exchange_s,
            slow_peers=gathered.slow,
            has_others=local.trainers.count_others() > 0,
            sits_out=gathered.sits_out,
            evaluation=after,
        ).with_halves(job.training.best_by)


def final_weights(job: Job, gathered: Gathered, mixed: Mixed) -> tuple[float, Mapping[str, float]]:
    """Return this peer's own mixing weight and its partners' weights, as the learner has used them.

    A robust rule, or an algorithm that weights by age or by loss, may have changed the
    weights in `gathered`.
    """
    # A secure sum or an entry (`summed`) and push-sum (`pushes`) always keep the row's weights.
    if mixed.weights is None or gathered.summed or job.traits.pushes:
        return gathered.row.own_weight, gathered.row.weights
    return max(0.0, 1.0 - sum(mixed.weights.values())), mixed.weights


def update_trust(trust: Trust, robust: Robust, gathered: Gathered, mixed: Mixed) -> int | None:
    """Record in `trust` which senders' messages were refused as not finite, or were rejected by a
    robust rule.

    Returns how many messages the rule rejected; None if no rule rejects whole messages.
    """
    # These have sent values that are not finite. The sliced exchange names its reducers itself.
    for peer in () if gathered.entry else mixed.rejected:
        trust.refuse(peer, NOT_FINITE, f"in round {mixed.round}")
    if not robust.active:
        return None
    # Warn if the partners are too few to outvote `liars` Byzantine ones.
    trust.check_tolerance(len(gathered.partners), robust.liars)
    if mixed.weights is None:
        return None
    used = mixed.weights
    intended = {
        sender: gathered.row.weights[sender] for sender in used if sender not in mixed.rejected
    }
    trust.add_round(intended, used)
    return sum(not weight for weight in used.values())
