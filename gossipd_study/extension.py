"""Attach a study's totals to a job: one `StudyRun` for each of the job's runs that has totals.

Every job has this extension. So the modules that compute and word totals are imported only when a
run needs them.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import TYPE_CHECKING

from daemon.advice.consent_summary import ADDED
from daemon.config.settings import Config
from daemon.installation import Upgraded
from daemon.job.local_job import LocalJob
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import Learner
from daemon.job.state.gate import AllowedMessages
from daemon.job.state.local_peer import LocalPeer
from daemon.job.training.data_use import record_change
from daemon.job.training.extension import (
    NO_TOTALS,
    Extension,
    OpenTable,
    Stage,
    StudyApproval,
    Verdict,
)
from daemon.storage.store import Store
from gossipd.api.approval import DataChange, LowerThreshold
from gossipd.messages import Message
from gossipd_study.totals.journal import Journal, remove_journals
from gossipd_study.totals.other_groups import LAST_GROUP, is_added, note_version, sites_that_differ
from gossipd_study.totals.record_states import RecordStates
from gossipd_study.unapproved_versions import (
    changes_since_versions,
    forget_earlier_versions,
    remember_version,
)
from learner.job.reading import job_from_json
from learner.metadata.totals import asked_threshold, has_totals
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Want

if TYPE_CHECKING:
    from gossipd_study.totals.study_run import StudyRun

LAST_APPROVED_JOB = "totals_plan"  # in the store: the last job whose records were approved, as JSON


class StudyExtension(Extension):
    """The study's part of one job. `Extension` documents the inherited methods."""

    def __init__(self, local: LocalPeer, notices: Notices, board: JobBoard, config: Config) -> None:
        self._local = local
        self._notices = notices
        self._board = board
        self._config = config
        self._record_states = RecordStates(config.peer_dir, config.job)
        self._study: StudyRun | None = None

    def current(self) -> StudyRun | None:
        """Return the totals of the posted run, None if it has none. Closes an earlier run's."""
        posted = self._board.posted
        if posted is None:
            return None
        if self._study is not None and self._study.run != posted.run:
            self._study.close()
            self._study = None
        if self._study is None and has_totals(posted.job):
            self._study = self._open(posted)
        return self._study

    def _open(self, posted: PostedJob) -> StudyRun:
        from gossipd_study.totals.approved_records import ApprovedRecords
        from gossipd_study.totals.study_run import StudyRun

        records = ApprovedRecords(self._local, self._board, posted, self._record_states)
        return StudyRun(self._local, self._notices, posted, self._config.data_dir, records)

    # For the job's tasks.

    @property
    def streams(self) -> Collection[str]:
        study = self.current()
        return study.ways.streams if study else ()

    @property
    def needs_learner(self) -> bool:
        study = self.current()
        return study is not None and study.needs_learner

    @property
    def is_complete(self) -> bool:
        study = self.current()
        return study is not None and bool(study.answer)

    def begin_run(self) -> AllowedMessages:
        if (posted := self._board.posted) is not None:
            note_version(self._local, posted)
            self._remember_version()
        study = self.current()
        if study is None:
            return AllowedMessages()
        if study.follows_earlier_totals:
            study.records.after_earlier_totals()
        return study.ways

    def _remember_version(self) -> None:
        posted = self._board.posted
        if posted is None or not posted.job.study.sites:
            return
        if posted.run == self._board.approval.run:
            forget_earlier_versions(self._local, posted.text)
        else:
            remember_version(self._local, posted.text)

    def on_set_back(self) -> None:
        if self._study is not None:
            self._study.close()
            self._study = None
        self._board.changed_records = {}
        remove_journals(self._config.data_dir)
        if (study := self.current()) is not None and study.follows_earlier_totals:
            study.records.after_earlier_totals()

    def last_group(self) -> str:
        return self._local.store.get(LAST_GROUP)

    def try_again(self) -> bool:
        study = self.current()
        return study is not None and study.try_again()

    async def provide(self, peer: str, want: Want) -> Blob:
        study = self.current()
        if study is None:
            raise FetchFailed("this job has no totals")
        blob = await study.totals.provide(peer, want)
        self._local.record_blob(peer, study.run, want.stream, replace(blob, version=0))
        return blob

    async def run(self, open_table: OpenTable) -> None:
        tidied_run = ""
        while True:
            study = self.current()
            posted = self._board.posted
            if study is not None:
                await study.keep(open_table)
            elif posted is not None and posted.run != tidied_run:
                tidied_run = posted.run
                # Earlier runs may have had totals.
                await Journal(self._config.data_dir, posted.run).tidy(is_needed=False)
            else:
                await self._local.news()

    async def check_records(self, learner: Learner) -> None:
        study = self.current()
        posted = self._board.posted
        if study is not None and posted is not None and study.will_compute:
            try:
                await study.records.check(learner)
                self._local.remember({LAST_APPROVED_JOB: posted.text})
            finally:  # also if the run has to wait for its owner
                decision = study.records.decision
                await record_change(self._local, self._board, self._config, posted, decision)

    async def compute(self, learner: Learner) -> None:
        study = self.current()
        if study is not None:
            await study.compute(learner)

    # For the status and the doctor.

    @property
    def has_fixed_group(self) -> bool:
        study = self.current()
        return study is not None and bool(study.group.keys)

    def stage(self) -> Stage:
        study = self.current()
        return study.stage() if study else NO_TOTALS

    def verdict(self) -> Verdict | None:
        study = self.current()
        return study.verdict() if study else None

    def own_figure(self) -> list[str]:
        try:
            from gossipd_study.answer.in_short import of_one_site
        except Upgraded:  # the daemon's own tasks ask for the headline too
            return []

        progress = self._local.progress
        return of_one_site(progress.results.last or {}, progress.standing).sentences[:2]

    def warnings(self) -> dict[str, Message]:
        study = self.current()
        if study is None:
            return {}
        warnings = {}
        # The warning says that a change is covered, which does not hold while the job waits.
        if study.records.warning and not self._board.unapproved:
            warnings["privacy"] = Message(study.records.warning)
        posted = self._board.posted
        if posted and is_added(self._local, posted) and self._board.is_standing(posted):
            warnings["sites"] = Message(ADDED)  # the owner may have read no approval
        if warning := study.regression_warning():
            warnings["regression"] = warning
        return warnings

    # For the approval.

    def approval_details(self, store: Store) -> StudyApproval:
        posted = self._board.posted
        if posted is None:
            return StudyApproval()
        return StudyApproval(
            tuple(self._amendments(posted)),
            other_group=tuple(sites_that_differ(store, posted.job)),
            is_added=is_added(self._local, posted),
        )

    def _amendments(self, posted: PostedJob) -> list[str]:
        """Say how a study differs from the one that the owner approved last, or without an approval
        from those that the owner may have read.

        The leader, or an owner who is not asked about jobs, may be asked only about the records.
        They read how it differs from the study of their last totals."""
        if not posted.job.study.sites:
            return []
        from gossipd_study.changes import changes_in_words

        approved = self._board.approval.job
        if approved is None and self._board.unapproved:
            changes = changes_since_versions(self._local, posted.job)
        else:
            changes = changes_in_words(approved, posted.job) if approved else []
        if changes:
            return changes
        last_job = self._local.store.get(LAST_APPROVED_JOB)
        if last_job and self._board.waits_only_for_records:
            return changes_in_words(job_from_json(last_job, source="the last study"), posted.job)
        return []

    @property
    def lower_threshold(self) -> LowerThreshold | None:
        posted = self._board.posted
        if posted is None or not asked_threshold(posted.job):
            return None
        from gossipd_study.totals import threshold

        return threshold.request(self._local, posted)

    @property
    def data_change(self) -> DataChange | None:
        study = self.current()
        return study.records.question() if study else None

    @property
    def may_find_change(self) -> bool:
        study = self.current()
        return study is not None and study.will_compute and study.records.is_undecided

    async def wait_for_comparison(self) -> None:
        study = self.current()
        if study is not None:
            await study.records.wait_for_preview()

    def approve_change(self, digest: str | None) -> None:
        self._remember_version()
        study = self.current()
        if study is not None:
            study.records.approve(digest)


def study_run(job: LocalJob) -> StudyRun | None:
    """Return the totals and the answer of a job's current run; None if it has no totals."""
    assert isinstance(job.extension, StudyExtension)
    return job.extension.current()
