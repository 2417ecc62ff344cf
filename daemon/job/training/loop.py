"""The main loop of a run.

`Loop.train` gets a first model (`_begin`), repeats rounds until `Ending` says that the last one is
done, and then merges and saves the final model (`_end`). Before each round, it waits until the
round may begin, and catches up if this peer has fallen behind.

Rules kept here:
- a joining peer is `bootstrapping` until it has the average of its neighbours' models. Until then
  it sends no model, is not averaged with, and it does not count for `min_peers`;
- a study's first round waits for its sites;
- below `min_peers`, training waits and continues automatically when enough peers are present;
- with an all-or-nothing exchange, a peer takes any later joint model, before and after its end, so
  that all end with the same model.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass

import trio

from daemon.job.best.joint_choice import JointChoice
from daemon.job.exchange.interface import Exchange, NeedsGroup, Setup
from daemon.job.life import TRAINING, Activity, State
from daemon.job.merging.merge import MergeAtEnd
from daemon.job.merging.one_model import OneModel
from daemon.job.monitors.best_model import BestModel
from daemon.job.monitors.monitors import Monitors
from daemon.job.monitors.spectral_gap import SpectralGap
from daemon.job.monitors.status_metrics import add_round, evaluate_last
from daemon.job.monitors.twins import Twins
from daemon.job.posting.final_models import FinalModels
from daemon.job.privacy.leak_meter import LeakMeter
from daemon.job.privacy.ledger import Ledger
from daemon.job.processes.learner_process import (
    LearnerFailed,
)
from daemon.job.processes.pending_files import PendingFiles
from daemon.job.round.changeover import Changeover
from daemon.job.round.checkpoints import Checkpoints
from daemon.job.round.counter import RoundCounter
from daemon.job.round.paces import Paces
from daemon.job.round.rounds import Rounds
from daemon.job.round.work import Work
from daemon.job.scripts.last_complete import LastComplete
from daemon.job.scripts.optimizers import ASK_S, OptimizerCheck
from daemon.job.scripts.owners import RunOwners
from daemon.job.scripts.untrained import UntrainedCheck
from daemon.job.state.messages import TrainState
from daemon.job.state.round_result import RoundResult
from daemon.job.training import preparation
from daemon.job.training.bootstrap import (
    Bootstrapper,
    of_other_layout,
)
from daemon.job.training.catch_up import CatchUp
from daemon.job.training.conclusion import Conclusion
from daemon.job.training.configuration import Start
from daemon.job.training.ending import Ending
from daemon.job.training.features import FirstRound
from daemon.job.training.first_weights import FirstWeights
from daemon.job.training.joint_model import JointModel
from gossipd.messages import Message
from learner.protocol.messages import (
    ScriptTold,
    TellScript,
)

# Rounds without a partner after which a training script's layers are compared with the others'.
MISSED_ROUNDS = 2
# Kinds of warnings.
PREPARATION = "preparation"
OPTIMIZERS = "optimizers"
PLAN = "plan"
OTHER_LAYERS = (
    "this peer's script trains other layers than that of {}, so their models are not mixed."
    " Unfreeze the same layers in the same round at all peers, for example by peer.steps_done"
)
# A peer that continues a run, or begins a run of an experiment, waits at most this long for the
# first links. Without them it would do short rounds alone.
FIRST_LINK_S = 10.0
CHECK_S = 1.0  # how often a wait with a time limit is checked


@dataclass(frozen=True, slots=True)
class _Wait:
    """A reason why the loop cannot go on. The loop checks again after each change, and at the Trio
    time `until`.
    """

    reason: Message | str
    state: State = State.WAITING
    until: float = math.inf
    peers: Collection[str] = ()  # the peers that still train; the metrics blame the wait on them


class Loop:
    """Trains the rounds of one run."""

    def __init__(
        self,
        setup: Setup,
        start: Start,
        *,
        exchange: Exchange,
        counter: RoundCounter,
        merging: MergeAtEnd,
        checkpoints: Checkpoints,
        files: PendingFiles,
        ledger: Ledger,
        paces: Paces,
        changeover: Changeover,
        final_models: FinalModels,
        owners: RunOwners,
        optimizers: OptimizerCheck,
        untrained: UntrainedCheck,
        joint_choice: JointChoice,
        round_lock: trio.Lock,
    ) -> None:
        """`round_lock` is held during each round and during the merge."""
        local = setup.local
        learner = setup.learner
        job = setup.job
        configured = start.configured
        self._local = local
        self._learner = learner
        self._run = setup.run
        self._job = job
        self._configured = configured
        self._exchange = exchange
        self._merging = merging
        self._checkpoints = checkpoints
        self._ledger = ledger  # reserves and counts the budget of differential privacy
        self._optimizers = optimizers
        self._untrained = untrained
        self._joint_choice = joint_choice
        self._round_lock = round_lock
        self._stage = start.stage
        # A callback that shows in the status that the learner waits for a training script.
        self._show_missing_script = start.await_script
        expects_partners = start.had_partners or job.experiment.number > 0
        self._links_until = trio.current_time() + FIRST_LINK_S if expects_partners else -math.inf
        history = start.history
        # The result of the last round. The merge records it again with new metrics.
        self._is_at_checkpoint = not counter.repeats  # until the first round's result
        self._last_result = history[-1] if history else RoundResult()
        self._best = BestModel(local, learner, files, start.folder, job.training.best_by)
        self._owners = owners  # tracks whose scripts have trained this run
        # Keeps the last model to which all scripts have contributed, if one stops training.
        self._last_complete = LastComplete(
            local, learner, files, job=job, folder=start.folder, have_trained=owners.trained()
        )
        self._monitors = Monitors(
            local,
            job=job,
            configured=configured,
            history=history,
            privacy_warning=lambda: ledger.warning,
        )
        # The parts of a round.
        work = Work(
            local, learner, checkpoints, self._monitors, job=job, samples=configured.samples
        )
        self._work = work
        self._counter = counter
        self._ending = Ending(
            setup, exchange, counter=counter, monitors=self._monitors, final_models=final_models
        )
        # Measurements that accompany the rounds. `LeakMeter` runs a membership inference attack.
        meters = [
            LeakMeter(local, learner, run=setup.run, job=job, configured=setup.configured),
            SpectralGap(setup, exchange),
        ]
        if job.trains_script:  # two scripts may by mistake train on the same data
            meters.append(Twins(local, work.warn))
        self._rounds = Rounds(
            setup,
            exchange,
            work=work,
            counter=counter,
            ledger=ledger,
            paces=paces,
            changeover=changeover,
            meters=meters,
            lies=start.lies,
        )
        # The parts that get this peer a model. `_catch_up` decides when to take the neighbours'
        # model, and `_bootstrapper` downloads it.
        leader = start.posted.brief()["author"]
        first_weights = FirstWeights(
            local,
            learner,
            run=setup.run,
            job=job,
            leader=leader,
            awaits_weights=configured.awaits_weights,
        )
        self._first_weights = first_weights
        self._bootstrapper = Bootstrapper(
            local,
            learner,
            run=setup.run,
            job=job,
            configured=configured,
            tensors=start.tensors,
            goes_first=first_weights.goes_first,
            counter=counter,
            stage=start.stage,
            on_fetched=exchange.on_model_fetched,
        )
        self._catch_up: CatchUp | JointModel = (
            JointModel(setup, exchange, counter, self._bootstrapper.start_from, first_weights)
            if exchange.is_all_or_nothing
            else CatchUp(setup, exchange, counter, self._bootstrapper, first_weights)
        )
        # The parts for the end of the run. `_final_models` has the members' notices about their
        # final models. `_one_model` announces this peer's, and adopts one that prevails.
        self._final_models = final_models
        self._one_model = OneModel(setup, exchange, final_models, self._bootstrapper.take_final)
        self._conclusion = Conclusion(
            setup,
            exchange,
            counter=self._counter,
            ending=self._ending,
            monitors=self._monitors,
            best=self._best,
            joint_choice=joint_choice,
            checkpoints=self._checkpoints,
            final_models=self._final_models,
            one_model=self._one_model,
            owners=owners,
            last_complete=self._last_complete,
            round_lock=self._round_lock,
            stage=start.stage,
            folder=start.folder,
        )
        # The exchange, if it can train only in a sum group; otherwise None.
        self._needs_group = exchange if isinstance(exchange, NeedsGroup) else None
        self._first_round = FirstRound(
            local, setup.run, job, after=configured.round if configured.continues else 0
        )

    async def train(self) -> None:
        """Train all rounds, conclude the run, and then follow later models of other peers. Returns
        if the run has to restart from its checkpoint.
        """
        progress = self._local.progress
        # This peer trains again, so a final model that it has announced earlier is no longer valid.
        self._final_models.withdraw()
        await self._begin()
        end_reason = self._why_already_finished()
        while not self._ending.is_due():
            await self._wait_until_ready()
            await self._check_layout()
            if peers_to_follow := self._catch_up.peers_to_follow():
                # After a network split, they can be in an earlier round. Then the run restarts.
                if self._catch_up.goes_back(peers_to_follow):
                    await self._checkpoints.save()
                    return
                # `follow` returns False if no model arrives. This peer then trains on with its own.
                if await self._catch_up.follow(peers_to_follow):
                    continue
            if self._has_no_next_round:
                continue
            # This peer took no steps for a while, as in a pause. Tell the others that it is back.
            if progress.position.has_dropped_out:
                progress.position.rejoin()
                self._local.send_state()
            await self._train_next_round()
        progress.position.rejoin()
        self._ledger.release()
        await self._end(end_reason)
        # Even after the end, other peers may bring a later joint model, return so that a peer that
        # has finished alone can train on, or have a final model that prevails.
        if self._exchange.is_all_or_nothing:
            await self._follow_after_end(end_reason)
        elif self._conclusion.may_resume:
            await self._conclusion.until_others_return()
        else:
            await self._conclusion.follow_prevailing_model()

    async def on_imported(self) -> None:
        """The owner has replaced the model. If it was final, the others have to know."""
        self._first_weights.withdraw_hash()
        if self._final_models.compare() is not None:  # this peer has announced a final model
            await self._one_model.post()

    async def _begin(self) -> None:
        own_state = self._local.train_state()
        async with self._layout_errors():
            await self._bootstrapper.wait_for_neighbours(own_state)
        if not self._ending.is_due():
            await self._exchange.prepare(self._last_result.plan)
        await self._await_script_to_resume(own_state)
        await self._catch_up.start(own_state)
        if self._configured.continues:
            # From now on, this run does not need the earlier run's checkpoint.
            await self._checkpoints.save()

    async def _await_script_to_resume(self, own_state: TrainState) -> None:
        """If this peer has restarted within a run that goes on, wait for its script first.

        A model that is fetched now would be outdated when the script attaches. And the others would
        count on this peer, and begin a turn with it, before it can train.
        """
        local = self._local
        if not self._job.trains_script or not own_state.round:
            return
        states = map(local.view.state, self._bootstrapper.peers_to_follow(own_state, lead=1))
        do_others_go_on = any(state is not None and state.life.is_active for state in states)
        is_over = self._ending.is_due() or local.view.finished(own_state, local.overlay.links)
        if do_others_go_on or not (is_over or local.pause):
            # The empty word tells the script nothing, and only asks for its state.
            script, _ = await self._learner.call(TellScript(""), ScriptTold)
            if not script.is_attached and not script.has_ended:
                await self._work.await_script(self._show_missing_script)

    # A round.

    async def _train_next_round(self) -> None:
        progress = self._local.progress
        round_before = progress.position.round
        if (result := await self._round(round_before + 1)) is None:
            return
        # A round that did not count, for lack of partners, has not advanced the round number.
        has_advanced = progress.position.round > round_before
        completed_round = progress.position.round if has_advanced else None
        await self._best.see(result)
        await self._joint_choice.after_round(result)
        are_all_training = self._owners.see_round(result, is_alone=self._monitors.is_alone)
        await self._last_complete.after_round(
            result.round, self._owners.training, are_all_training=are_all_training
        )
        # On slow connections, one exchange can span several rounds.
        await self._checkpoints.end_round(completed_round, span=result.round - round_before)

    async def _wait_until_ready(self) -> None:
        """Wait until the next round may begin, or none follows."""
        local = self._local
        position = local.progress.position
        peers_needed = self._job.peers_needed
        # Only a model that was trained, in this run or in an earlier run, needs metrics.
        needs_metrics = position.round + position.earlier > 0
        while True:
            # Await these two before the checks. With an await between the checks and the wait
            # below, a change could be missed.
            await self._compare_scripts()
            privacy_problem = await self._ledger.unsure()
            ready_count = local.trainers.count_ready() if peers_needed > 1 else 1
            # A wait for a pause, for sites or for more peers can be long. Evaluate the model once
            # before it, so that the status has metrics meanwhile.
            if needs_metrics and (
                local.pause or self._first_round.sites() or ready_count < peers_needed
            ):
                await evaluate_last(local, self._learner)
                needs_metrics = False
            elif local.pause:
                await local.wait_while_paused(self._stage)
            elif self._has_no_next_round:
                return
            # It is unknown how much of the privacy budget is spent; the owner has to declare that.
            elif privacy_problem:
                await self._wait(_Wait(privacy_problem, State.FAILED))
            # The user's own code for the mixing graph has failed.
            elif problem := local.overlay.graph.topology.problem:
                if local.progress.reason != Message(problem):
                    local.report("train.failed", {"kind": "job", "reason": problem})
                await self._wait(_Wait(problem, State.FAILED))
            elif (wait := self._why_wait_for_others(ready_count)) is not None:
                await self._wait(wait)
            else:
                self._stage.change(self._work.activity)
                return

    def _why_wait_for_others(self, ready_count: int) -> _Wait | None:
        """Return why the next round waits for other members; None if it does not. `ready_count` is
        the number of peers that count for `training.min_peers`.
        """
        local = self._local
        present = local.trainers.count()  # also those that will train soon, and this peer
        if sites_reason := self._first_round.sites():
            return _Wait(sites_reason)
        if present == 1 and (conflict := local.trainers.version_conflict()):
            # This peer is alone because its release cannot link with another member's. Wait for an
            # upgrade: a model that it trained alone would replace the others' model afterwards.
            return _Wait(conflict)
        if start_reason := self._first_round.waits():
            return _Wait(start_reason, until=self._first_round.until)
        if still_training := self._ending.awaited_by_idle_peer():
            return self._wait_for_training("the script has ended here, but not at", still_training)
        # With secure aggregation: there is no sum group in which this peer could sum its update.
        if self._needs_group and (wait_reason := self._needs_group.why_wait()):
            return _Wait(wait_reason)
        # With a plan, take a turn for which partners wait, even with too few peers.
        if ready_count < self._job.peers_needed and not self._exchange.history.is_turn_begun:
            reason = f"{ready_count} of at least {self._job.peers_needed} peers are here"
            if fetching := local.trainers.fetching():
                reason += f"; the model is on its way to {local.names_of(fetching)}"
            return _Wait(reason)
        if self._expects_links(present):
            return _Wait("the links to the other peers are not up yet", until=self._links_until)
        return None

    def _wait_for_training(self, text: str, peers: Collection[str]) -> _Wait:
        reason = f"{text} {self._local.names_of(peers)}"
        return _Wait(reason, until=trio.current_time() + CHECK_S, peers=peers)

    async def _wait(self, wait: _Wait) -> None:
        local = self._local
        if local.pause:
            self._stage.hold(local.pause)
        else:
            self._stage.change(Activity(wait.state, wait.reason))
        local.progress.waits.wait_for(wait.peers, trio.current_time())
        # The user may start another script meanwhile, whose optimizer has to be compared. That
        # wakes no task here, so poll.
        poll_at = trio.current_time() + ASK_S if self._job.trains_script else math.inf
        with trio.move_on_at(min(wait.until, poll_at)):
            await local.changed()
        local.progress.waits.wait_for((), trio.current_time())  # the wait is over

    @property
    def _has_no_next_round(self) -> bool:
        """Whether the run is over, or this peer's joint model is outdated."""
        return self._ending.is_due() or (
            self._exchange.is_all_or_nothing and bool(self._catch_up.peers_to_follow())
        )

    def _expects_links(self, present: int) -> bool:
        """Whether this peer has just started, and none of the others has reported its state."""
        is_new = trio.current_time() < self._links_until
        return is_new and present > 1 and not self._local.view.states()

    async def _check_layout(self) -> None:
        """Compare this peer's preparation and layout with the neighbours'.

        In the first round, peers may have begun at the same time with different models, which is an
        error. Later, a training script may have unfrozen layers that the others do not train, which
        gives a warning.
        """
        local = self._local
        await self._warn_of_preparation()
        if local.progress.position.round == 0:
            async with self._layout_errors():
                await self._bootstrapper.check_layout(local.train_state())
        # `repeats` counts how often this round was repeated without a partner. The cause may be
        # that the partners' models no longer have this peer's layout.
        elif self._job.trains_script and self._counter.repeats >= MISSED_ROUNDS:
            other = of_other_layout(local.view, local.train_state(), self._first_weights.goes_first)
            if other is not None:
                await self._work.warn("layers", OTHER_LAYERS.format(local.name_of(other)))

    async def _compare_scripts(self) -> None:
        if not self._job.trains_script:
            return
        if warning := await self._optimizers.warning():
            await self._work.warn(OPTIMIZERS, warning)
        else:
            self._monitors.end_warning(OPTIMIZERS)
        await self._untrained.compare(self._optimizers.script, self._optimizers.leader())
        self._joint_choice.see_script(self._optimizers.script)

    async def _warn_of_plan(self) -> None:
        """Warn while a member disturbs the plan."""
        if warning := self._exchange.warning:
            await self._work.warn(PLAN, warning)
        else:
            self._monitors.end_warning(PLAN)

    async def _warn_of_preparation(self) -> None:
        local = self._local
        own_state = self._local.train_state()
        others = local.view.prepare_otherwise(own_state) if own_state.trained else {}
        if (peer := next(iter(others), None)) is None:
            self._monitors.end_warning(PREPARATION)
            return
        warning = preparation.difference(local.name_of(peer), others[peer], own_state.preparation)
        await self._work.warn(PREPARATION, warning)

    @asynccontextmanager
    async def _layout_errors(self) -> AsyncIterator[None]:
        """Handle a model that does not fit the network's model.

        A training script is refused, and the user can start another script. Without a script, the
        error is raised, because the job or this peer's data must change.
        """
        try:
            yield
        except LearnerFailed as error:
            if not self._job.trains_script:
                raise
            await self._learner.call(TellScript("refuse", str(error)), ScriptTold)
            raise LearnerFailed("script", Message.of(error)) from None

    async def _round(self, number: int) -> RoundResult | None:
        """Run and record round `number`.

        Returns None if the round has to be repeated. That happens if it was discarded, or if the
        training script was lost and another script has attached.
        """
        try:
            async with self._round_lock:
                result = await self._rounds.run(number, is_run_over=self._ending.is_due)
                if result is not None:
                    await self._forget_lost_rounds(result)
                    self._record(result)
                    await self._warn_of_plan()
                    self._monitors.add(result)
        except LearnerFailed as error:
            if error.kind != "script":
                raise
            await self._work.await_script(self._show_missing_script)
            self._optimizers.on_new_script()
            self._untrained.on_new_script()
            self._monitors.end_warning(OPTIMIZERS)  # so that the new script gets the warning too
            # Another script may use other settings for differential privacy.
            self._ledger.reschedule()
            await self._exchange.take_up_model()  # tell it that the model is the new script's
            return None
        return result

    async def _forget_lost_rounds(self, result: RoundResult) -> None:
        """If the run goes on from this peer's checkpoint, the rounds since that are lost. A peer
        that is cut off cannot know: its partners may have them."""
        saved_round = self._configured.round
        is_first = self._is_at_checkpoint and result.round - result.span == saved_round
        self._is_at_checkpoint = False
        if is_first and (result.mixed or not self._local.progress.position.had_partners):
            await self._local.rounds.forget(self._run, after=saved_round)

    def _record(self, result: RoundResult) -> None:
        local = self._local
        round_results = result.by_round()
        self._last_result = round_results[-1]
        add_round(local.progress, result)
        has_mixed = bool(result.mixed or result.merged)
        local.contribution.on_round(
            result.round_s or 0.0, has_mixed=has_mixed, sits_out=result.sits_out
        )
        # Share the round's metrics, except in two cases. With differential privacy, a loss would
        # reveal something about the records. With survival data, it rests only on the round's
        # events. Their number is unknown, so it may be below the threshold for small cells.
        if not self._job.privacy.active and not self._job.data.task.has_events:
            # For a script, only its evaluations tell the number of held-out records.
            last = local.progress.results.last or {}
            held_out = local.progress.data.held_out or last.get("groups", 0)
            local.sharing.share(held_out, trained_on=self._records_of_round(result))
        for index, round_result in enumerate(round_results):
            row = round_result.to_json()
            local.events.add("train.round", {"round": round_result.round, **row})
            ago_s = sum(later.round_s or 0.0 for later in round_results[index + 1 :])
            local.rounds.add(self._run, round_result.round, row, ago_s=ago_s)

    def _records_of_round(self, result: RoundResult) -> int:
        """How many different records a round trains on; 0 if a script does not say."""
        training = self._job.training
        samples = self._local.progress.data.samples
        if self._job.trains_script:
            return samples if samples > 1 else 0  # 1 is the default of `gossipd.attach`
        if training.local_epochs:
            return samples
        # With `round_s`, a round lasts a fixed time, so only its result tells the number of steps.
        steps = (result.steps or 0) if training.round_s else training.local_steps
        return min(samples, training.batch_size * steps)

    # The end.

    def _why_already_finished(self) -> str:
        """Why a new job has no rounds left to train, '' if it has some."""
        earlier_run = self._configured.continues
        rounds = self._job.training.rounds
        if not earlier_run or self._local.progress.position.round < rounds:
            return ""
        if self._job.experiment.number:  # an interrupted run, which this peer had already finished
            return ""
        return (
            f"run {earlier_run} has trained the {rounds} rounds of this job already; to continue,"
            " submit it with more training.rounds, or again with gossipctl job submit FILE --fresh"
        )

    async def _end(self, reason: str) -> None:
        """`reason` says why the run ends early, or is ''."""
        is_all_or_nothing = self._exchange.is_all_or_nothing
        while is_all_or_nothing and (peers_to_follow := self._catch_up.peers_to_follow()):
            await self._catch_up.follow(peers_to_follow)
        reason = self._ending.reason or reason
        # Rounds that were repeated alone count when the final models are compared. Pass their
        # number on before it is cleared below.
        self._one_model.repeats = self._counter.repeats
        # If the peers have agreed to end, the last rounds without partners are no cause for a
        # warning.
        if self._ending.is_agreed:
            self._counter.repeats = 0
            self._monitors.forget_rounds_alone()
        # Complete the exchanges that still run in the background. If one adds a neighbour's model,
        # this peer has not ended alone.
        if await self._rounds.finish():
            self._local.contribution.on_round(0.0, has_mixed=True)
            self._monitors.forget_rounds_alone()
        # A user's own algorithm may have a last step, which changes the model once more.
        async with self._round_lock:
            had_last_step = await self._work.finish(self._stage)
        # With an all-or-nothing exchange, the models are equal already.
        if not is_all_or_nothing and self._local.ends_with_merge(self._job):
            await self._merge()
        await self._conclusion.conclude(reason, is_new_model=is_all_or_nothing or had_last_step)

    async def _follow_after_end(self, reason: str) -> None:
        """Take each later joint model, until cancelled: the others may have completed a round that
        this peer has missed, or another group may have trained out of its reach."""
        while True:
            if not (peers_to_follow := self._catch_up.peers_to_follow()):
                await self._local.changed()
                continue
            await self._catch_up.follow(peers_to_follow)
            # `follow` leaves this state behind if the model has arrived.
            if self._local.progress.state is State.BOOTSTRAPPING:
                await self._end(reason)

    async def _merge(self) -> None:
        """Merge the peers' models, and record the last round again with the new metrics."""
        self._final_models.post_merging()  # tells the others that this peer has done its rounds
        self._local.send_state()  # no message of a sliced exchange has told them the last round
        while training := self._ending.awaited_by_merge():
            await self._wait(
                self._wait_for_training("the rounds are done here, but not at", training)
            )
        async with self._round_lock:
            merged = await self._merging.run(
                self._bootstrapper.take_final, self._one_model, before_step=self._before_merge_step
            )
        if merged is not None:
            self._counter.repeats = 0
            self._monitors.on_merged()
            self._record(merged.after(self._last_result))
            await self._best.see(merged)

    async def _before_merge_step(self) -> None:
        """Evaluate before a pause, so that the status has metrics meanwhile."""
        if self._local.pause:
            await evaluate_last(self._local, self._learner)
        await self._local.wait_while_paused(self._stage)
        self._stage.change(TRAINING)
