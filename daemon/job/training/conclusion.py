"""Evaluates, saves and reports a run's final model, and then watches for reasons to go on.

A peer that should have averaged with others and did not reports the state `finished alone`. It
trains on if the others return. Any other finished peer only replaces its model by one that
prevails, for example after a network split.
"""

from __future__ import annotations

from pathlib import Path

import trio

from daemon.job.best.joint_choice import JointChoice
from daemon.job.exchange.interface import Exchange, Setup
from daemon.job.life import TRAINING, Activity, State
from daemon.job.merging.one_model import OneModel
from daemon.job.monitors.best_model import BestModel
from daemon.job.monitors.monitors import Monitors
from daemon.job.monitors.status_metrics import evaluate_last
from daemon.job.monitors.time_report import TimeReport
from daemon.job.posting.final_models import FinalModels
from daemon.job.provenance.statements import OLDER
from daemon.job.round.checkpoints import Checkpoints
from daemon.job.round.counter import RoundCounter
from daemon.job.scripts.last_complete import LastComplete
from daemon.job.scripts.owners import RunOwners
from daemon.job.state.metric_drops import collapse_warning
from daemon.job.state.run_table import Outcome, read_rows
from daemon.job.state.status_keeper import Scope
from daemon.job.training.ending import Ending
from daemon.job.training.retention import make_spare, trim_earlier_runs
from daemon.job_commands import text_with_job
from gossipd.messages import Message
from gossipd.script.protocol import ONLY_EVALUATED
from learner.protocol.messages import (
    Rest,
    Rested,
    ScriptTold,
    TellScript,
)

TAKEN = "the model is that of peers that have ended separately, with more training"
NOT_SAVED = "the daemon could not save this run's final model, so save it in your script"
LAST_COMPLETE = (
    "the model of round {round}, when an owner had just stopped, may be better:"
    " gossipctl model export --last-complete FILE {row}"
)


class Conclusion:
    """Performs the steps that follow the last round and the merge of one run."""

    def __init__(
        self,
        setup: Setup,
        exchange: Exchange,
        *,
        counter: RoundCounter,
        ending: Ending,
        monitors: Monitors,
        best: BestModel,
        joint_choice: JointChoice,
        checkpoints: Checkpoints,
        final_models: FinalModels,
        one_model: OneModel,
        owners: RunOwners,
        last_complete: LastComplete,
        round_lock: trio.Lock,
        stage: Scope,
        folder: Path,
    ) -> None:
        """`folder` holds the run's checkpoints."""
        self._folder = folder
        self._local = setup.local
        self._learner = setup.learner
        self._run = setup.run
        self._job = setup.job
        self._has_plan = setup.has_plan
        self._exchange = exchange
        self._counter = counter
        self._ending = ending  # knows whether the peers have agreed to end the run
        self._monitors = monitors
        self._best = best
        self._joint_choice = joint_choice
        self._checkpoints = checkpoints
        self._final_models = final_models  # has the hashes that the members have announced
        # Announces the hash of this peer's model (`post`), and fetches the model that prevails
        # (`take`).
        self._one_model = one_model
        self._owners = owners
        # If an owner has stopped early, this has saved the model of that moment.
        self._last_complete = last_complete
        self._round_lock = round_lock  # held while a round or the merge changes the model
        self._stage = stage

    async def conclude(self, reason: str, *, is_new_model: bool) -> None:
        """Evaluate, save and report the final model.

        `reason` says why the run has ended early, or is ''. `is_new_model` is true if no recorded
        round has produced the model, so that it has yet to be compared with the best model.
        """
        job = self._job
        progress = self._local.progress
        if not job.training.rounds:
            self._stage.change(TRAINING)  # neighbours fetch no model from a peer that is starting
        evaluation = await evaluate_last(self._local, self._learner)
        # For a script's run, this stores the final metrics, and later the model's hashes.
        final_figures = self._monitors.final_figures
        final_figures.finish(evaluation, is_alone=self._has_ended_alone)
        if is_new_model and evaluation is not None:
            await self._best.see_final_model(evaluation)
        self._monitors.on_finished(evaluation.scores if evaluation else None)
        await self._checkpoints.save()
        # Shrink the checkpoints of earlier runs, but only once, and only if this run's is saved.
        if not (self._has_ended_before() or progress.checkpoint.error):
            await trim_earlier_runs(self._local, self._folder)
        final = await self._one_model.post()
        self._local.contribution.on_end(final.sha256)
        final_figures.see_model(final)
        script_commands = []
        if job.trains_script:
            script_commands = await self._end_scripts_run(reason)
        # A script that is finished may end its daemon or begin another run, so do this first.
        await self._rest()
        for command in script_commands:
            await self._learner.call(command, ScriptTold)
        self._report_end(reason)

    async def _rest(self) -> None:
        """Free the memory and the disk space that only further rounds would need."""
        if not self._local.progress.checkpoint.error:  # or else only the learner has the state
            await self._learner.call(Rest(), Rested)
            await trio.to_thread.run_sync(make_spare, self._folder)

    @property
    def _has_ended_alone(self) -> bool:
        # `repeats` is above 0 if this peer was cut off, and so has repeated its last round.
        return self._monitors.is_alone or self._counter.repeats > 0

    def _has_ended_before(self) -> bool:
        """Whether this run has ended here already. A finished run ends again after a restart."""
        tally = self._local.contribution.tally
        if tally is None:
            return False
        # Releases before 0.3.0 kept no tally. For their runs, a new tally is begun and marked with
        # OLDER. If it has counted no round since, the run was finished already.
        was_finished_by_old_release = OLDER in tally.gaps and not tally.rounds
        return tally.has_final_model or was_finished_by_old_release

    async def _end_scripts_run(self, reason: str) -> list[TellScript]:
        """Choose the best model, and store the outcome. Returns what to tell the script."""
        job = self._job
        progress = self._local.progress
        why_withheld = self._owners.post()
        if self._exchange.is_all_or_nothing or self._local.ends_with_merge(job):
            await self._one_model.until_confirmed()  # a short wait for the others' hashes
        if not job.training.rounds and not self._has_entered_owners():
            await self._owners.until_all_have_evaluated()
        best_lines = await self._joint_choice.conclude()
        await self._owners.enter(self._one_model.repeats)  # stores who has trained the run
        self._last_complete.on_end()  # enters that saved model into the outcome, or deletes it

        rounds = self._final_models.trained_rounds()
        end_text = reason or f"{rounds} of {job.training.rounds} rounds are done"
        if not job.training.rounds:
            end_text = ONLY_EVALUATED
        if differences := self._final_models.differences(job):
            end_text = f"{end_text}; {differences}"
        if progress.health.drops:  # metrics that have collapsed during training
            end_text = f"{end_text}; {collapse_warning(progress.health.drops).text}"
        report = TimeReport(self._local, job, has_plan=self._has_plan())
        lines = [*report.last_lines(), self._final_models.participation(), why_withheld]
        lines += best_lines
        if (outcome := self._local.run_table.outcome_of(self._run)) is not None:
            lines += self._warnings_of(outcome)
        commands = [TellScript("say", line) for line in lines if line]
        return [*commands, TellScript("finish", end_text)]

    def _has_entered_owners(self) -> bool:
        outcome = self._local.run_table.outcome_of(self._run)
        return outcome is not None and bool(outcome.owners)

    def _warnings_of(self, outcome: Outcome) -> list[str]:
        """Return the warnings that a script's owner must see before using the run's model."""
        local = self._local
        lines = []
        if outcome.absences:
            lines.append(f"this run is incomplete: {outcome.absences}")
        if outcome.last_complete_round is not None:
            # The export command takes the run's row in the table of runs, counted from 1.
            is_row_of_run = [self._run in row.versions for row in read_rows(local.run_table)]
            offer = LAST_COMPLETE.format(
                round=outcome.last_complete_round, row=is_row_of_run.index(True) + 1
            )
            lines.append(text_with_job(offer, local.added_name))
        if not outcome.is_saved:
            cause = local.progress.checkpoint.error.text
            lines.append(f"{NOT_SAVED}: {cause}" if cause else NOT_SAVED)
        return lines

    async def follow_prevailing_model(self) -> None:
        """Replace this peer's final model whenever another model prevails, until cancelled."""
        # There is nothing to follow without a merge, or if the models differ on purpose.
        if not (self._local.ends_with_merge(self._job) and self._one_model.is_expected):
            await trio.sleep_forever()
        while True:
            await self._one_model.until_outvoted()
            async with self._round_lock:
                has_arrived = await self._one_model.take()
            if has_arrived:
                # This peer has the others' model now, so it no longer counts as alone.
                self._counter.repeats = 0
                self._monitors.on_merged()
                await self.conclude(TAKEN, is_new_model=True)

    def _report_end(self, reason: str) -> None:
        local = self._local
        monitors = self._monitors
        number = self._local.progress.position.round
        if self._has_ended_alone:
            alone_reason = monitors.alone_warning or Message(
                "the other peers were away at the end", page="the other sites were away at the end"
            )
            local.progress.ending.may_resume = self.may_resume
            self._stage.change(Activity(State.FINISHED_ALONE, alone_reason))
            data = {
                "round": number,
                "rounds_alone": monitors.alone_rounds,
                "reason": str(alone_reason),
            }
            local.report("train.finished_alone", data)
        else:
            self._stage.change(Activity(State.FINISHED, reason))
            local.report("train.finished", {"round": number, "reason": reason})

    @property
    def may_resume(self) -> bool:
        """Whether training could go on if the other peers return. A job for scripts cannot, because
        its script has ended."""
        is_over = self._monitors.stop or self._ending.is_agreed or self._job.trains_script
        return not is_over and self._local.progress.position.round < self._job.training.rounds

    async def until_others_return(self) -> None:
        """After a job that this peer finished alone, wait until it can go on with others."""
        local = self._local
        known_finished_alone = self._finished_alone()
        # The wait ends with a partner, with a peer to follow, or when a further neighbour reports
        # that it has finished alone, because two such peers can train on together.
        while not self._counter.partners() and self._finished_alone() <= known_finished_alone:
            if self._counter.peers_to_follow():
                return
            await local.changed()

    def _finished_alone(self) -> set[str]:
        states = self._local.view.states().items()
        return {
            peer
            for peer, state in states
            if state.run == self._run and state.life is State.FINISHED_ALONE
        }
