"""Builds a job's components, executes the owner's commands, and serves blobs to neighbours.

Every job of the network is a `LocalJob`, the first one too.

A data directory may be restored from an older snapshot. So each change that a restore would undo is
followed by `local.timeline.mark()`, which lets this peer notice the restore (`daemon.snapshots`).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from daemon.config.settings import Config
from daemon.job.bases.directory import BaseDirectory
from daemon.job.bases.job_base import JobBase
from daemon.job.best.candidate_files import STREAM as CANDIDATE
from daemon.job.dispatcher import Dispatcher
from daemon.job.exchange.mixing_graph import topology_of
from daemon.job.life import State, Status
from daemon.job.monitors.absences import watch_absences
from daemon.job.monitors.early_end import EarlyEnd
from daemon.job.posting import secret_keys
from daemon.job.posting.attachments import STREAM as ATTACHMENTS
from daemon.job.posting.attachments import Attachments, DownloadLocks
from daemon.job.posting.authors import Authors
from daemon.job.posting.board import JobBoard, JobRejected
from daemon.job.posting.consent import Intent
from daemon.job.posting.disclosures import GRADIENT
from daemon.job.posting.final_models import FinalModels
from daemon.job.posting.left_out import LeftOut
from daemon.job.posting.member_watch import MemberWatch
from daemon.job.posting.notices import Notices
from daemon.job.posting.orders import Orders
from daemon.job.posting.posted_job import PostedJob
from daemon.job.posting.provenance_keeper import ProvenanceKeeper
from daemon.job.posting.readiness import Readiness
from daemon.job.posting.sizes import share_sizes
from daemon.job.posting.spreading import JobSpreader
from daemon.job.posting.withdrawals import Withdrawals
from daemon.job.processes.kept_learner import StartLearner
from daemon.job.queue.runner import QueueRunner
from daemon.job.round.modes import exchange_of
from daemon.job.scripts.code_check import CodeCheck
from daemon.job.scripts.errors import ScriptErrors
from daemon.job.scripts.expected import ExpectedScript
from daemon.job.scripts.experiments import Experiments
from daemon.job.scripts.finding import RunFinder
from daemon.job.scripts.missed_runs import STREAM as EARLIER
from daemon.job.scripts.missed_runs import MissedRuns
from daemon.job.scripts.waits import ScriptWaits
from daemon.job.state.gate import ANY_JOB, AllowedMessages
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.spent import would_spend_again
from daemon.job.training import features
from daemon.job.training.checkpoint_folders import checkpoint_dir, saved_runs, why_not_continued
from daemon.job.training.defaults import Choice, Defaults
from daemon.job.training.earlier_best import set_ballot_aside
from daemon.job.training.extension import Extension
from daemon.job.training.places import Places
from daemon.job.training.supervisor import Supervisor
from daemon.job.training.templates import Templates
from gossipd.messages import Message, Remedy
from gossipd.tasks.directions import why_unclear
from learner.job.defaults import ScriptTraits
from learner.job.lengths import written_length
from learner.job.settings import Job
from learner.job.wires import with_wire
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Want

if TYPE_CHECKING:
    from daemon.job.training.run import Run

# How long a request for a blob waits for the neighbour's greeting. A neighbour greets before it
# asks for a blob, but over another connection, which may be slower.
GREETING_S = 10.0

MakeExtension = Callable[[LocalPeer, Notices, JobBoard, Config], Extension]


class NotTraining(Exception):
    """No learner is running; the message says why."""


class LocalJob:
    """One job while the daemon runs."""

    def __init__(
        self,
        local: LocalPeer,
        config: Config,
        start_learner: StartLearner,
        places: Places,
        bases: BaseDirectory,
        download_locks: DownloadLocks,
        make_extension: MakeExtension,
        first: LocalPeer | None = None,
    ) -> None:
        """Build the components of the job.

        - `config`: the owner's settings for this job, and its id.
        - `places`, `bases`, `download_locks`: the right to run a learner, the directory of bases,
          and the locks of attachments. All jobs of this peer share them.
        - `first`: for an added job, this peer's state in the network's first job.
        """
        self.local = local
        self.config = config
        self.id = config.job  # '' for the network's first job
        self.start_learner = start_learner
        self.checkpoint_reader = trio.Lock()  # one process at a time reads a stored run
        # Keeps a resubmitted copy of the job from overtaking a newer job.
        self._submitting = trio.Lock()
        # How the job, its attachments (column descriptions and code) and the orders get here.
        self.attachments = Attachments(
            local, config.data_dir, download_locks, needed=self._needed_offers
        )
        self.notices = Notices(local, self.id)
        authors = Authors(config.learner.jobs_from, local.overlay, self.id)
        self.authors = authors
        self.orders = Orders(local, self.notices, authors)
        self.spreader = JobSpreader(
            local,
            JobBoard(
                config.learner.allow,
                source=config.data.source,
                approve=config.learner.approve,
                only_private=config.privacy.requires_noise,
                only_masked=config.privacy.secure_aggregation,
                code=config.learner.code,
                file=config.file,
                max_base_gb=config.bases.max_gb,
                script=config.learner.script,
                is_outside=lambda: local.is_outside,
                last_group=lambda: self.extension.last_group(),
                spends_again=lambda run: (
                    not config.privacy.epsilon and would_spend_again(local.store, run)
                ),
            ),
            authors,
            self._on_posted,
            self.attachments,
            config.learner.allow,
            first,
        )
        self.board = self.spreader.board
        self.approval_keeper = self.spreader.approval_keeper
        self.defaults = Defaults(local, self.notices, self.board)
        self.extension: Extension = make_extension(local, self.notices, self.board, config)
        # What the members tell each other about a run.
        self.withdrawals = Withdrawals(
            local, self.notices, self.board, config.data_dir, first or local
        )
        self.left_out = LeftOut(local, self.notices, self.board)
        self.provenance = ProvenanceKeeper(local, self.notices, self.board)
        self.final_models = FinalModels(local, self.notices)
        self._member_watch = MemberWatch(
            local, self.notices, self.board, has_learner=config.learner.enabled
        )
        self._readiness = Readiness(local, self.notices, self.board, first or local)
        self._early_end = EarlyEnd(local, self.notices)
        # The supervisor, and what its learner needs.
        self.base = JobBase(local, self.board, config, bases)
        self.experiments = Experiments(local)
        self.templates = Templates(local, self.board, self.defaults, self.experiments)
        self._supervisor = Supervisor(
            local,
            self.board,
            config,
            start_learner,
            self.attachments,
            places,
            self.base,
            self.notices,
            self.extension,
            self.experiments,
        )
        # For training scripts.
        self.script = self._supervisor.script
        self.expected_script = ExpectedScript(
            local,
            self.notices,
            self.board,
            first or local,
            starts_script=bool(config.learner.script),
            is_occupied=lambda: self.run_finder.is_occupied(),
        )
        self.code_check = CodeCheck(local, self.notices, self.board)
        self.script_errors = ScriptErrors(local, self.notices, self.board, self.script)
        self.script_waits = ScriptWaits(
            local,
            self.notices,
            self.board,
            self.script_errors,
            is_stopped=lambda: self._supervisor.is_stopped,
        )
        self.run_finder = RunFinder(
            local,
            self.board,
            self.experiments,
            self.final_models,
            self.expected_script,
            self.script_waits,
            template=self.templates.current,
            has_script=self._supervisor.has_script,
            is_stopped=lambda: self._supervisor.is_stopped,
            why_interrupted=self._supervisor.why_interrupted,
        )
        self.queue = QueueRunner(
            local,
            config,
            self.board,
            self.notices,
            self.experiments,
            self.expected_script,
            why_halted=self._why_queue_waits,
            has_script=self._has_script,
        )
        self.script.gives_way = lambda: bool(self.queue.entries.open)
        self.missed_runs = MissedRuns(
            local, self.board, self.experiments, partial(checkpoint_dir, config.data_dir)
        )
        self.dispatcher = Dispatcher(
            local, self.spreader, self.notices, self.orders, self._supervisor
        )
        self._has_learner = config.learner.enabled
        local.sharing.limit(
            shares_metrics=config.share.metrics, min_records=config.share.least_records
        )
        self._supervises_script = bool(config.learner.script)  # the daemon starts the script itself
        if not self._has_learner:
            local.status.never_runs(Status(State.OFF))

    @property
    def posted(self) -> PostedJob | None:
        """The current job; None while there is no job."""
        return self.board.posted

    @property
    def name(self) -> str:
        """The job's name; '' while there is no job."""
        return self.posted.job.name if self.posted is not None else ""

    @property
    def run(self) -> str:
        """The id of the job's current version; '' while there is no job."""
        return self.posted.run if self.posted is not None else ""

    @property
    def is_trained(self) -> bool:
        """Whether this peer takes part in the job."""
        return self._has_learner and self.local.overlay.members.me.learner

    @property
    def is_removed(self) -> bool:
        """Whether an order has removed the job permanently."""
        return self.orders.is_removed

    @property
    def obstacle(self) -> str:
        """Why the current job may not run here, or ''."""
        if not self._has_learner:
            return "this peer takes part in no job (learner.enabled)"
        return self._supervisor.why_not_run()

    async def restore(self) -> None:
        """Restore the state of the previous start of the daemon."""
        await self.local.trust.restore()
        self.notices.restore()
        await self.spreader.restore()
        await self.templates.restore(self.config.peer_dir)
        await self._supervisor.restore()

    async def work(self) -> None:
        """Run all background tasks of the job, including its training, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.notices.run)
            nursery.start_soon(self.approval_keeper.keep)
            nursery.start_soon(self.withdrawals.keep)
            nursery.start_soon(self._member_watch.keep)
            nursery.start_soon(self._readiness.keep)
            nursery.start_soon(self.dispatcher.follow_sites)
            nursery.start_soon(watch_absences, self.local)
            nursery.start_soon(
                share_sizes, self.local, self.notices, self.board, self.defaults.has_weighting
            )
            nursery.start_soon(
                self.base.keep, lambda: self._has_learner and self._supervisor.may_run()
            )
            nursery.start_soon(self.attachments.keep_offers, self._offered_script)
            nursery.start_soon(features.tidy, self.config, self._trained_job)
            if self._has_learner:
                nursery.start_soon(self.local.rounds.run)
                nursery.start_soon(
                    self.left_out.announce, lambda: self.expected_script.has_launcher
                )
                nursery.start_soon(self.provenance.keep)
                nursery.start_soon(self._early_end.agree)
                nursery.start_soon(self._supervisor.obey)
                nursery.start_soon(self.extension.run, self._supervisor.open_table)
                nursery.start_soon(self._supervisor.supervise)
                nursery.start_soon(self.script.run)
                nursery.start_soon(self.queue.run)
                nursery.start_soon(self.expected_script.keep)
                nursery.start_soon(self.code_check.keep)
                nursery.start_soon(self.script_errors.keep)

    def _why_queue_waits(self) -> str:
        if not self.run_finder.leads(is_founder=False):
            return "another member leads the job now; to take over: gossipctl job repeat"
        withdrawal = self.board.unapproved if self.board.withdrawal else ""
        return withdrawal or self.script_waits.interruption()

    async def _has_script(self) -> bool:
        return self.script.is_running or await self._supervisor.has_script()

    def _offered_script(self) -> str:
        return "" if self.posted is None else self.posted.job.experiment.script

    def _needed_offers(self) -> set[str]:
        """The leader may have the only copy of the scripts that its job and its queue offer."""
        queued = {entry.start.get("offer", "") for entry in self.queue.entries.open}
        return {self._offered_script(), *queued}

    def _trained_job(self) -> Job | None:
        is_trained = self.is_trained and not self.is_removed
        return self.posted.job if self.posted is not None and is_trained else None

    async def save(self) -> None:
        """Save a checkpoint, also in the middle of a round, before the process ends. A training
        script that this daemon has started ends as well."""
        self.queue.is_closing = True
        await self._supervisor.save()
        self.provenance.update(at_once=True)
        if self._supervises_script or self.queue.running:
            await self._supervisor.finish_script("the daemon stops")
        await self.queue.wait_for_script()

    def delaying_end(self) -> AbstractAsyncContextManager[None]:
        """Return the context for a wait before the process ends: no round begins during it, and a
        checkpoint follows it."""
        return self._supervisor.delaying_end()

    # The owner's commands.

    async def submit(
        self,
        job: Job,
        *,
        intent: Intent = Intent.NEW,
        script: ScriptTraits | None = None,
        copy_of: str = "",
    ) -> PostedJob:
        """Make `job` the network's job. Raises the same errors as `JobSpreader.submit`.

        If the job leaves its wire format or its algorithm to gossipd, they are chosen here. A
        posted job does not show which settings were left open, so `defaults.announce` tells the
        members that separately, as a `Choice`.

        - `script`: given if this peer's script submits its fit of the template.
        - `copy_of`: the id of the version of which `job` is a copy. The copy is rejected if that
          version is no longer the current one.
        """
        async with self._submitting:
            if keys := self.unallowed_keys(job):
                raise JobRejected(secret_keys.why_not_sent(keys, self.config.file))
            related = self.experiments.related_versions(job)
            runs = await trio.to_thread.run_sync(saved_runs, self.config.data_dir, related)
            if copy_of and copy_of != self.run:
                raise JobRejected("another job was submitted meanwhile, and that one stays")
            is_by_script = script is not None or bool(copy_of)
            if not is_by_script:
                self._check_direction(job.training.best_by)
            template = self.templates.after(job, is_by_script=is_by_script)
            if not is_by_script:
                job = self.templates.with_last_fit(job)
            job = with_wire(job, self.spreader.wire_for(job).wire)
            job, choice = self.defaults.choose(job, runs, script)
            current = self.posted
            # A script's fit keeps the current run if it changes nothing, or if the run has already
            # trained, unless `run_finder` has told the script to replace that run.
            if script is not None and current and current.run != self.run_finder.replaced_run:
                if current.job == job:
                    # Announce the new `Choice`, but keep what the run has begun with.
                    last = self.defaults.current() or Choice()
                    kept = replace(
                        choice, length=last.length, fixes_statistics=last.fixes_statistics
                    )
                    self.defaults.announce(current, kept)
                    return current
                if self.templates.is_late_fit(job, runs):
                    return current
            if reason := why_not_continued(job, runs):
                raise JobRejected(reason)
            # `length_keys` says which settings of the run length the owner wrote. The members learn
            # that from the `Choice`, so the posted job goes without it.
            choice = replace(choice, length=written_length(template))
            posted = await self._post(replace(job, length_keys=None), choice, intent)
            self.templates.on_submitted(posted, template)
            return posted

    def _check_direction(self, best_by: str) -> None:
        """Raise JobRejected if a new job's metric needs a sign. The current job's has a meaning."""
        is_current = self.posted is not None and self.posted.job.training.best_by == best_by
        if not is_current and (question := why_unclear(best_by, "training.best_by = ")):
            raise JobRejected(question)

    def allowed_keys(self) -> set[str]:
        """Return the keys whose values may leave, although they might be credentials."""
        return {*self.config.share.keys, *secret_keys.stored_keys(self.local.store)}

    def unallowed_keys(self, job: Job) -> list[str]:
        """Return the keys that the owner has to allow before this peer submits `job`."""
        current = None if self.posted is None else self.posted.job
        return secret_keys.unallowed_keys(job, current, self.allowed_keys())

    async def submit_again(self, posted: PostedJob) -> PostedJob:
        """Submit another member's job again as this peer's own job. The settings that the leader
        left to gossipd or to a script stay open. Raises the same errors as `JobSpreader.submit`.
        """
        template = self.templates.current()
        choice = self.defaults.current()
        posted = await self.spreader.submit(posted.job)
        if choice is not None:
            self.defaults.announce(posted, choice)
        self.templates.on_submitted(posted, template)
        return posted

    async def _post(self, job: Job, choice: Choice, intent: Intent = Intent.NEW) -> PostedJob:
        posted = await self.spreader.submit(job, intent)
        self.defaults.announce(posted, choice)
        # If the exchange is all or nothing, all peers have the same model anyway.
        can_merge = job.trains and job.can_merge and not exchange_of(job).is_all_or_nothing
        # A sync job that sets `training.merge` follows that setting. All other jobs merge only if
        # they are ordered to (`LocalPeer.ends_with_merge`).
        if can_merge and (not job.training.merge or job.training.mode == "async"):
            self.orders.merge()
        return posted

    def pause(self, paused: bool) -> None:
        """Pause after the current batch, or continue."""
        self.local.paused = paused
        self.local.touch()

    async def stop(self, stopped: bool) -> None:
        """If `stopped`, save a checkpoint and end the learner. Otherwise let it start again.

        The choice is stored for the next start of the daemon. Raises StoreFailed.
        """
        await self._supervisor.stop(stopped)
        self.local.paused = False
        if stopped:
            self.local.timeline.mark()

    def on_script_asking(self) -> None:
        """Note that a script asks for its run, so the job no longer waits for its owner to start a
        script.
        """
        self._supervisor.people.try_again()

    async def withdraw(self, kind: str) -> None:
        """Decline the job or withdraw from it, and wait for the learner's end.

        Raises OSError if that cannot be stored; it then holds until the daemon stops."""
        # Send the rounds trained so far, which the others need for their lists of contributors.
        self.provenance.update(at_once=True)
        try:
            self.withdrawals.begin(kind)
        finally:
            self.spreader.end_approval()
            # After a restore, the neighbours return this peer's notices, and the withdrawal's
            # notice would reveal the restore too. But the mark does so sooner, because it is in the
            # first job, whose notices return before those of any added job.
            self.local.timeline.mark()
            self.local.report("job.withdrawn", {"run": self.run, "withdrawal": kind})
            await self._supervisor.end_learner(f"this peer's owner has {kind}")

    def on_set_back(self) -> None:
        """Stop at once and ask the owner again, because this peer was restored from a snapshot."""
        is_first_job = not self.id
        # With `waits`, the job needs a new approval, whatever the settings say.
        self.spreader.forget_decisions(waits=is_first_job or self._has_learner)
        self.withdrawals.cancel_requests()
        self.extension.on_set_back()
        self._supervisor.restart()

    async def load_again(self) -> None:
        """Save a checkpoint and start a new learner, which reads the data again."""
        with trio.CancelScope(shield=True):  # a client that disconnects must not interrupt this
            await self._supervisor.save()
            self.extension.try_again()
            self._supervisor.restart()

    async def block(self, peer: str, blocked: bool) -> None:
        """Exclude a peer from this peer's training, or include it again. Raises StoreFailed."""
        await self.local.trust.block(peer, blocked)
        if blocked:
            self.local.timeline.mark()
            for exchange in self.dispatcher.exchanges:
                exchange.on_lost(peer)
        self.local.touch()

    def reschedule(self) -> None:
        """Make a new noise schedule, because the owner has changed the privacy ledger."""
        if (run := self._supervisor.current) is not None:
            run.ledger.reschedule()

    def reconfigure(self, config: Config) -> None:
        """Apply the settings that can change while running: `learner.allow`, `jobs_from`,
        `approve` and `code`, `privacy.secure_aggregation`, and those of `share` and `bases`."""
        has_other_terms = config.learner.code != self.board.limits.code
        self.config = config
        self.board.approve = config.learner.approve
        self.board.limits.code = config.learner.code
        self.board.limits.only_masked = config.privacy.secure_aggregation
        self.board.limits.max_base_gb = config.bases.max_gb
        self.base.reconfigure(config)
        self.local.sharing.limit(
            shares_metrics=config.share.metrics, min_records=config.share.least_records
        )
        self.local.touch()
        self.spreader.allow(config.learner.allow, config.learner.jobs_from)
        if has_other_terms and self.posted and self.board.limits.runs_offer(self.posted.job):
            self._supervisor.restart()  # the offered script needs another approval
        self.orders.obey()

    def running(self) -> Run:
        """Return the current run. Raises NotTraining if no learner has loaded it."""
        if (run := self._supervisor.current) is None:
            progress = self.local.progress
            no_reason = "no learner is ready"
            if self.posted is not None and not self.posted.job.trains:
                raise NotTraining(
                    Message("this job has no model", Remedy("see: gossipctl results", page=""))
                )
            if progress.state is State.STARTING:
                no_reason = "the learner is loading its data and its model; try again in a minute"
            reason = progress.reason or Message(no_reason)
            raise NotTraining(reason.prefixed(f"{progress.state}: "))
        return run

    # What comes from the network.

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return the blob that a neighbour requests. Raises FetchFailed."""
        # Attachments are part of the job, which every member passes on, even after a withdrawal.
        if want.stream == ATTACHMENTS:
            return await self._provide(peer, want)
        with self.withdrawals.serving():  # raises FetchFailed if the owner withdraws
            await self._await_greeting(peer)
            return await self._provide(peer, want)

    async def _await_greeting(self, peer: str) -> None:
        """Wait for a new neighbour's greeting before serving it. The notices that come before the
        greeting may show that this peer was restored from a snapshot.
        """
        with trio.move_on_after(GREETING_S):
            while peer not in self.local.greeted_by:
                await self.local.changed()
        self.local.greeted_by.add(peer)  # after a timeout, do not wait again

    async def _provide(self, peer: str, want: Want) -> Blob:
        """Each blob that leaves is recorded, so that the owner can see what was sent to whom."""
        if self.local.trust.blocks(peer):
            raise FetchFailed("this peer's owner has blocked you")
        if not self.local.gate.may_fetch(peer, want.stream):
            raise FetchFailed("the study is closed, and only its sites exchange anything")
        # The gate passes only the streams that the current run allows. Say why it has refused.
        if not self.local.gate.passes_blob(want.scope, want.stream):
            if self._supervisor.current is None:
                raise FetchFailed("no learner is running")
            if want.scope != self.run:
                raise FetchFailed("another job is running here")
            raise FetchFailed(f"there is no stream {want.stream[:20]!r} in this job")
        # The study's statistics, the model of an earlier run and attachments need no learner.
        if want.stream in self.extension.streams:
            return await self.extension.provide(peer, want)
        if want.stream.partition(" ")[0] == EARLIER:
            if self.obstacle:
                raise FetchFailed("the job does not run here")
            version, blob = await self.missed_runs.provide(want)
            self.local.record_blob(peer, version, EARLIER, blob)
            return blob
        if want.stream == ATTACHMENTS:
            blob = await self.attachments.provide(want)
            self.local.record_blob(peer, self.local.progress.run, want.stream, blob)
            return blob
        if (run := self._supervisor.current) is None:
            raise FetchFailed("no learner is running")
        blob = await run.provide(peer, want)
        holds_trained_model = want.stream not in ANY_JOB.streams
        if run.run == self.run and holds_trained_model:
            self.provenance.on_model_leaves()  # sends this peer's statement before its model
        is_joint_model = want.stream.partition(" ")[0] == "model" and run.exchange.is_all_or_nothing
        self.local.record_blob(peer, run.run, "joint" if is_joint_model else want.stream, blob)
        # Some algorithms also send a mean gradient, which the owner sees as its own entry.
        if run.has_gradients(want.stream):
            self.local.sent.add(peer, run.run, GRADIENT, round=blob.version, size=0)
        return blob

    def _on_posted(self) -> None:
        self.base.on_posted()
        self.provenance.on_posted()
        if (posted := self.board.posted) is not None:
            self._begin_run(posted)
        self.local.trust.forget_run()
        self._supervisor.restart()

    def _begin_run(self, posted: PostedJob) -> None:
        local = self.local
        local.added_name = posted.job.name if self.id else ""
        local.closed_group.begin_run(posted.job.study)
        # The kinds of message that may leave this peer in this run, beside those of `ANY_JOB`.
        allowed_messages = (
            exchange_of(posted.job).allowed_messages if posted.job.trains else AllowedMessages()
        )
        # In an experiment, neighbours may fetch the models of earlier runs.
        if posted.job.experiment.number:
            allowed_messages += AllowedMessages(streams=(EARLIER,))
        if posted.job.trains_script:  # served only if this peer's script has the argument `best`
            allowed_messages += AllowedMessages(streams=(CANDIDATE,))
        self.templates.on_posted(leads=self.run_finder.leads(is_founder=False))
        self.experiments.on_posted(posted)
        self.missed_runs.on_posted(posted)
        local.gate.begin_run(posted.run, allowed_messages + self.extension.begin_run())
        # A topology may be the user's own code, which must not be called for a refused job.
        choice = topology_of(posted.job.gossip, may_call=not posted.refused)
        local.overlay.set_topology(choice)
        author = posted.brief()["author"]
        name = local.name_of(author) if author and author != local.overlay.my_id else ""
        local.progress.begin_run(posted.run, name)
        local.status.begin_run()
        self._member_watch.begin_run()
        self.approval_keeper.load()
        set_ballot_aside(local, self.notices, posted.run)
        self.notices.begin_run(posted.run)
        self.orders.obey()
