"""Implement `daemon.application` for studies, and hold the study's state that outlives a job.

Every daemon loads this module. So the page, the home page and the checks of an approval are
imported only when they are used.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

import trio

from daemon.application import Application, ControlServer, Upload
from daemon.config.settings import Config
from daemon.job.local_job import LocalJob
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.training.checkpoint_folders import SavedRun
from daemon.node import Node
from gossipd.api.runs import DescribedRun
from gossipd.api.sites import SiteFigures, SitesTotal
from gossipd_study.extension import StudyExtension
from gossipd_study.page.steps.uploads import ID, Uploads
from gossipd_study.site_figures import comparisons, sites
from gossipd_study.totals.journal import TIMES_KEY
from learner.job.data_sources import path_of, upload_with

if TYPE_CHECKING:
    from gossipd_study.page.server import PageServer
    from gossipd_study.page.steps.state import Steps

# The id of the job that the current call is about. A step of the page outlives its Node and its
# LocalJob, since new data replace them, so it cannot hold on to either.
MEANT_JOB: ContextVar[str] = ContextVar("meant job", default="")


class StudyApplication(Application):
    """The study's part of a daemon. `Application` documents the inherited methods."""

    def __init__(self, config: Config) -> None:
        super().__init__(config)
        self._steps: dict[str, Steps] = {}  # by the id of their job
        self._server: ControlServer | None = None
        self._page: PageServer | None = None

    def steps(self, job_id: str) -> Steps:
        """Return what the owner has entered on the page for a job."""
        if job_id not in self._steps:
            from gossipd_study.page.steps.state import Steps

            self._steps[job_id] = Steps(self.config.data_dir, job_id)
        return self._steps[job_id]

    @property
    def page(self) -> PageServer:
        """The server of the page. Only a daemon with a control API has one."""
        if self._page is None:
            from gossipd_study.page.server import PageServer

            assert self._server is not None
            self._page = PageServer(self.config, self._server)
        return self._page

    # Jobs.

    def extend(
        self, local: LocalPeer, notices: Notices, board: JobBoard, config: Config
    ) -> StudyExtension:
        return StudyExtension(local, notices, board, config)

    async def follow(self, job: LocalJob) -> None:
        await comparisons.follow_changes(job)

    def site_figures(self, job: LocalJob) -> tuple[list[SiteFigures], SitesTotal | None]:
        return sites.table(job), sites.all_together(job)

    async def check_approval(self, job: LocalJob, least_records: int) -> None:
        from gossipd_study.amended_columns import check_matched
        from gossipd_study.totals import threshold

        posted = job.posted
        await check_matched(self.steps(job.id).state, job)
        if least_records and posted is not None:
            threshold.check_approval(job.local, posted, least_records)

    async def describe_runs(
        self, job: LocalJob, trained: list[SavedRun], *, with_current: bool
    ) -> list[DescribedRun]:
        store = job.local.store
        answer_times = await store.in_thread(store.get, TIMES_KEY)
        if not (with_current or trained or answer_times):
            return []
        from gossipd_study.described_runs import describe_runs

        return await describe_runs(job, trained, with_current=with_current)

    # The control API.

    def serve(self, server: ControlServer) -> None:
        self._server = server

    @contextmanager
    def calling(self, job: LocalJob) -> Iterator[None]:
        token = MEANT_JOB.set(job.id)
        try:
            yield
        finally:
            MEANT_JOB.reset(token)

    def on_token_revoked(self, holder: str) -> None:
        if self._page is not None:
            self._page.sessions.end(holder)

    # The owner's data.

    def uploads(self, jobs: list[LocalJob]) -> list[Upload]:
        states = {job.id: self.steps(job.id).state for job in jobs}
        uploads = []
        for folder in sorted(Uploads(self.config.data_dir).folder.glob("*/")):
            if not ID.fullmatch(folder.name):
                continue
            needed_by = set()
            chosen_for = set()
            for job_id, state in states.items():
                if folder.name in state.uploads:
                    needed_by.add(job_id)
                if state.chosen is not None and state.chosen.upload == folder.name:
                    chosen_for.add(job_id)
            uploads.append(Upload(folder, frozenset(needed_by), frozenset(chosen_for)))
        return uploads

    @asynccontextmanager
    async def deleting_uploads(self, job: LocalJob) -> AsyncIterator[None]:
        steps = self.steps(job.id)
        async with steps.lock:
            yield
            if steps.state.chosen or steps.state.draft:
                steps.drafted = None
                steps.change(chosen=None, draft=None)  # they have rows and values

    async def delete_unused_uploads(self, source: str) -> None:
        if not (Uploads(self.config.data_dir).folder.exists() or upload_with(path_of(source))):
            return  # the page was never used
        steps = self.steps("")
        async with steps.lock:  # in a thread, because each deletion waits for the audit log
            await trio.to_thread.run_sync(steps.tidy, source)

    async def erase(self, config: Config) -> Config:
        from gossipd_study.home.erasing import begin_anew

        if self._page is not None:
            self._page.sessions.end_study()
        try:
            return await trio.to_thread.run_sync(begin_anew, config)
        finally:
            self._steps.clear()


def study_of(node: Node) -> StudyApplication:
    """Return the application of a node whose study method is being called."""
    assert isinstance(node.application, StudyApplication)
    return node.application


def meant_job(node: Node) -> LocalJob:
    """Return the job that the current call is about; outside of calls, the first one."""
    return next(job for job in node.catalogue.jobs() if job.id == MEANT_JOB.get())


def steps_of(node: Node) -> Steps:
    """Return what the owner has entered on the page for the `meant_job`."""
    return study_of(node).steps(MEANT_JOB.get())


def first_steps(node: Node) -> Steps:
    """Return the first job's steps, which also have the network's address and invitations."""
    return study_of(node).steps("")
