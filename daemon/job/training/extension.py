"""The interface through which a study adds its own work to a job.

A job knows rounds, exchanges and sums. A study (`daemon.study`) stands above it: it computes totals
with the job's learner, over the job's links. The catalogue gives each job such an extension.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from daemon.config.settings import Config
from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import Learner
from daemon.job.state.gate import AllowedMessages
from daemon.job.state.local_peer import LocalPeer
from overlay.transfer.data_link import Blob
from overlay.wire.messages import Want

# Opens a learner that has read a job's table, and has no model.
OpenTable = Callable[[PostedJob], AbstractAsyncContextManager[Learner]]


class Extension(Protocol):
    """Work beside training. Each method is about the run that is posted now."""

    @property
    def streams(self) -> Collection[str]:
        """The names of the streams that `provide` serves."""

    @property
    def needs_learner(self) -> bool:
        """Whether the learner must stay, even if training has ended."""

    @property
    def is_complete(self) -> bool:
        """Whether this peer has the result of the work."""

    def begin_run(self) -> AllowedMessages:
        """End the work for the last run. Returns what the new run's work may send."""

    def last_group(self) -> str:
        """Return the sites with which this peer last computed totals, separated by commas."""

    def try_again(self) -> bool:
        """Forget a failure. Returns whether there was one."""

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return the blob that a neighbour requests, and record it. Raises FetchFailed."""

    async def run(self, open_table: OpenTable) -> None:
        """Do the background work of one run after the other, until cancelled."""

    async def check_records(self, learner: Learner) -> None:
        """Check that the owner's approval covers the records that a new learner has read.

        Raises LearnerDied, or LearnerFailed: of the kind anew if the owner has to be asked."""

    async def compute(self, learner: Learner) -> None:
        """Wait until the work is due, and do it with this learner. Raises LearnerDied."""


MakeExtension = Callable[[LocalPeer, Notices, JobBoard, Config], Extension]
