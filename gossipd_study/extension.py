"""Attach a study's totals to a job: one `StudyRun` for each of the job's runs."""

from __future__ import annotations

from dataclasses import replace

from daemon.config.settings import Config
from daemon.job.local_job import LocalJob
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.processes.learner_process import Learner
from daemon.job.state.gate import AllowedMessages
from daemon.job.state.local_peer import LocalPeer
from daemon.job.training.data_use import record_change
from daemon.job.training.extension import OpenTable
from gossipd_study.totals.approved_records import ApprovedRecords
from gossipd_study.totals.exchange import WAYS
from gossipd_study.totals.group import LAST_GROUP
from gossipd_study.totals.record_states import RecordStates
from gossipd_study.totals.study_run import StudyRun
from learner.metadata.answer import has_totals
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Want


class StudyExtension:
    """Implements `daemon.job.training.extension.Extension`, which documents the methods."""

    streams = WAYS.streams

    def __init__(self, local: LocalPeer, notices: Notices, board: JobBoard, config: Config) -> None:
        self._local = local
        self._notices = notices
        self._board = board
        self._config = config
        self._folder = config.data_dir
        self._record_states = RecordStates(config.peer_dir, config.job)
        self._study: StudyRun | None = None

    def current(self) -> StudyRun | None:
        """Return the totals of the posted run, and close those of an earlier one."""
        posted = self._board.posted
        if posted is None:
            return None
        if self._study is None or self._study.run != posted.run:
            if self._study is not None:
                self._study.close()
            records = ApprovedRecords(self._local, self._board, posted, self._record_states)
            self._study = StudyRun(self._local, self._notices, posted, self._folder, records)
        return self._study

    @property
    def needs_learner(self) -> bool:
        study = self.current()
        return study is not None and study.needs_learner

    @property
    def is_complete(self) -> bool:
        study = self.current()
        return study is not None and bool(study.answer)

    def begin_run(self) -> AllowedMessages:
        study = self.current()
        if study is not None and has_totals(study.job):
            if study.follows_earlier_totals:
                study.records.after_earlier_totals()
            return WAYS
        return AllowedMessages()

    def last_group(self) -> str:
        return self._local.store.get(LAST_GROUP)

    def try_again(self) -> bool:
        study = self.current()
        return study is not None and study.try_again()

    async def provide(self, peer: str, want: Want) -> Blob:
        study = self.current()
        if study is None:
            raise FetchFailed("there is no job here")
        blob = await study.totals.provide(peer, want)
        self._local.record_blob(peer, study.run, want.stream, replace(blob, version=0))
        return blob

    async def run(self, open_table: OpenTable) -> None:
        while True:
            study = self.current()
            if study is None:
                await self._local.news()
            else:
                await study.keep(open_table)

    async def check_records(self, learner: Learner) -> None:
        study = self.current()
        posted = self._board.posted
        if study is not None and posted is not None and study.will_compute:
            try:
                await study.records.check(learner)
            finally:  # also if the run has to wait for its owner
                decision = study.records.decision
                await record_change(self._local, self._board, self._config, posted, decision)

    async def compute(self, learner: Learner) -> None:
        study = self.current()
        if study is not None:
            await study.compute(learner)


def study_run(job: LocalJob) -> StudyRun | None:
    """Return the totals and the answer of a job's current run; None while nothing is posted."""
    assert isinstance(job.extension, StudyExtension)
    return job.extension.current()
