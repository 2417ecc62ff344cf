"""The interface through which the daemon uses the package `gossipd_study`, if that is installed."""

from __future__ import annotations

import pkgutil
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path

import trio

from daemon.config.settings import Config
from daemon.control.app import Service
from daemon.control.auditing import Auditor
from daemon.control.errors import refused
from daemon.control.refusals import Refusals
from daemon.control.transfers import Transfers
from daemon.control.websocket import OpenWebsockets
from daemon.events import EventLog
from daemon.job.local_job import LocalJob
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.training.checkpoint_folders import SavedRun
from daemon.job.training.extension import Extension
from gossipd.api.runs import DescribedRun
from gossipd.api.sites import SiteFigures, SitesTotal
from gossipd.launch import NO_STUDY, has_study

STUDY_APPLICATION = "gossipd_study.application:StudyApplication"
# This package is searched for functions with @method, like daemon.api.
STUDY_API = "gossipd_study.api"


@dataclass(frozen=True, slots=True)
class ControlServer:
    """The parts of the control API that a further HTTP listener, such as the page's, can share."""

    service: Service
    events: EventLog
    transfers: Transfers
    auditor: Auditor
    refusals: Refusals
    websockets: OpenWebsockets
    nursery: trio.Nursery


@dataclass(frozen=True, slots=True)
class Upload:
    """An upload's folder, and the jobs that use it."""

    folder: Path
    needed_by: frozenset[str]  # the ids of the jobs that will need it
    chosen_for: frozenset[str]  # the ids of the jobs for which the owner is choosing it right now


class Application:
    """What runs on top of a daemon. It lives as long as the process, so it outlives each `Node`.

    This base class adds nothing to the daemon. The study package overrides its methods.
    """

    def __init__(self, config: Config) -> None:
        self.config = config

    # Jobs.

    def extend(
        self, local: LocalPeer, notices: Notices, board: JobBoard, config: Config
    ) -> Extension:
        """Return the object that does a job's extra work beside training."""
        return Extension()

    async def follow(self, job: LocalJob) -> None:
        """Run the application's own tasks for a job, until cancelled."""

    def site_figures(self, job: LocalJob) -> tuple[list[SiteFigures], SitesTotal | None]:
        """Return the metrics that the sites of the current run show each other, and their total."""
        return [], None

    async def check_approval(self, job: LocalJob, least_records: int) -> None:
        """Raise RpcError if the owner cannot approve the job. `least_records` is a lower threshold
        for small cells that is approved with it, or 0.
        """

    async def describe_runs(
        self, job: LocalJob, trained: list[SavedRun], *, with_current: bool
    ) -> list[DescribedRun]:
        """Describe the `trained` runs and those that have a study's answer. With `with_current`,
        include the current run; only the study can describe it. Raises RpcError.
        """
        if with_current and job.posted is not None:
            raise refused(NO_STUDY)
        return []

    # The control API.

    def serve(self, server: ControlServer) -> None:
        """Receive the parts of the control API, for the application's own listeners."""

    @contextmanager
    def calling(self, job: LocalJob) -> Iterator[None]:
        """Wrap a call of the control API, so that the study's methods know which job it means."""
        yield

    def on_token_revoked(self, holder: str) -> None:
        """End all access that was granted with an API token that is now revoked. `holder` is the
        token's name in the audit log.
        """

    # The owner's data.

    def uploads(self, jobs: list[LocalJob]) -> list[Upload]:
        """List the uploads of the data directory, with their use by these jobs."""
        return []

    @asynccontextmanager
    async def deleting_uploads(self, job: LocalJob) -> AsyncIterator[None]:
        """Keep the page from choosing data during the block. Afterwards, let it forget the job's
        data. Raises OSError.
        """
        yield

    async def delete_unused_uploads(self, source: str) -> None:
        """Delete the uploads that are no longer needed, when a daemon starts. `source` is the
        daemon's data source.
        """

    async def erase(self, config: Config) -> Config:
        """Empty the data directory of a node that has ended (`Node.erase`).

        Returns the configuration with which the daemon goes on. Raises OSError and SchemaError."""
        raise NotImplementedError("only the study erases a directory")


def find_application(config: Config) -> Application:
    """Return the study, or the empty application if its package is not installed."""
    kind: type[Application] = (
        pkgutil.resolve_name(STUDY_APPLICATION) if has_study() else Application
    )
    return kind(config)
