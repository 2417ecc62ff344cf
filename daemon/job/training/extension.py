"""The interface through which the study package adds its own work to a job.

The code in `daemon.job` only trains models. The study package also computes totals, and from them a
study's answer, with the job's learner and links. `daemon.application` gives each job an extension.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Literal

from daemon.job.posting.posted_job import PostedJob
from daemon.job.processes.learner_process import Learner
from daemon.job.state.gate import AllowedMessages
from daemon.storage.store import Store
from gossipd.api.approval import DataChange, LowerThreshold
from gossipd.messages import NO_MESSAGE, Message, Remedy, Tone
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Want

# Opens a learner that has read the owner's data table for a job, and has no model.
OpenTable = Callable[[PostedJob], AbstractAsyncContextManager[Learner]]


@dataclass(frozen=True, slots=True)
class Stage:
    """How far the computation of a study's answer has got. The API method job.results returns this.

    `reason` explains the state. `waits_for` lists the sites that the computation waits for.
    """

    state: Literal["none", "not yet", "waiting", "computing", "done", "failed"]
    reason: Message = NO_MESSAGE
    waits_for: tuple[str, ...] = ()


NO_TOTALS = Stage(
    "none",
    Message(
        "the job asks for no evaluation or statistics",
        Remedy("gossipd init --sites drafts them", page=""),
    ),
)


@dataclass(frozen=True, slots=True)
class Verdict:
    """A study's answer in a few sentences.

    `tone` says whether it is good or bad news. `judges_model` is true if the answer includes
    metrics of the model.
    """

    tone: Tone
    message: Message
    judges_model: bool


@dataclass(frozen=True, slots=True)
class StudyApproval:
    """How a study differs from the last one. The owner sees this before approving it.

    - `amendments`: its changed settings, in words.
    - `other_group`: the sites by which its totals differ from the last totals.
    - `is_added`: true if it has totals, and its last version may have lacked this site.
    """

    amendments: tuple[str, ...] = ()
    other_group: tuple[str, ...] = ()
    is_added: bool = False


class Extension:
    """The extra work of a job, beside training. Each method refers to the job's current run.

    This base class does no work, which is right for a job without totals.
    """

    # For the job's tasks.

    @property
    def streams(self) -> Collection[str]:
        """The names of the streams that `provide` serves."""
        return ()

    @property
    def needs_learner(self) -> bool:
        """Whether the extension still needs the learner, even if training has ended."""
        return False

    @property
    def is_complete(self) -> bool:
        """Whether this peer has the totals."""
        return False

    def begin_run(self) -> AllowedMessages:
        """End the work for the previous run. Returns the messages that the new run's work
        may send.
        """
        return AllowedMessages()

    def on_set_back(self) -> None:
        """Called when this peer finds that its data directory was set back to a snapshot of the
        disk. Discard the saved work on the totals, which may be outdated.
        """

    def last_group(self) -> str:
        """Return the sites with which this peer last computed totals, separated by commas."""
        return ""

    def try_again(self) -> bool:
        """Forget a failure, so that the work is tried again. Returns whether there was a
        failure.
        """
        return False

    async def provide(self, peer: str, want: Want) -> Blob:
        """Return the blob that a neighbour requests from one of the `streams`. Raises FetchFailed.

        An implementation must log that the blob was sent.
        """
        raise FetchFailed("this job has no totals")

    async def run(self, open_table: OpenTable) -> None:
        """Do the background work of one run after the other, until cancelled."""

    async def check_records(self, learner: Learner) -> None:
        """Check that the owner's approval covers the records that a new learner has read.

        Raises LearnerDied or LearnerFailed. If the owner has to approve changed records, the
        error's kind is "anew", which ends the learner without counting as a failure.
        """

    async def compute(self, learner: Learner) -> None:
        """Wait until the totals are due, and compute them with this learner. Raises LearnerDied."""

    # For the status and the doctor.

    @property
    def has_fixed_group(self) -> bool:
        """Whether the sites have exchanged the keys for masking their totals. From then on, the
        totals need every one of these sites."""
        return False

    def stage(self) -> Stage:
        """Say how far the answer is."""
        return NO_TOTALS

    def verdict(self) -> Verdict | None:
        """Return the answer in words; None until there is one."""
        return None

    def own_figure(self) -> list[str]:
        """Return sentences on how the finished model does on this site's held-out records."""
        return []

    def warnings(self) -> dict[str, Message]:
        """Return the warnings that do not stop the job, by the subject under which the doctor lists
        them.
        """
        return {}

    # For the approval.

    def approval_details(self, store: Store) -> StudyApproval:
        """Compare the study with the last study that the owner approved. `store` is the database of
        all jobs.
        """
        return StudyApproval()

    @property
    def lower_threshold(self) -> LowerThreshold | None:
        """Return the study's request to share statistics of fewer records than this site normally
        allows; None if there is no such request.
        """
        return None

    @property
    def data_change(self) -> DataChange | None:
        """The change of this site's records that waits for the owner's approval."""
        return None

    @property
    def may_find_change(self) -> bool:
        """Whether the records are not checked yet, so that `check_records` may still find a
        `data_change`."""
        return False

    async def wait_for_comparison(self) -> None:
        """If this site's records are being compared with those that the owner last approved, wait a
        limited time for the result."""

    def approve_change(self, digest: str | None) -> None:
        """Approve the `data_change` with this digest. If `digest` is None, approve whichever change
        is waiting.
        """
