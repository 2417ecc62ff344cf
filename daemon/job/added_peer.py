"""The network, the store and the events as one added job sees them: as if it was alone there."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, cast

from daemon.events import EventLog
from daemon.job.posting.orders import FOR_GOOD
from daemon.job.posting.participation import JobMembers, Participation, Parts
from daemon.job.posting.spreading import PERMITTED
from daemon.job.privacy.ledger import DECLARED
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import (
    JOBS_SINCE,
    NOTES,
    InJob,
    JobOffer,
    JobRequest,
    JobState,
    Note,
    Notice,
)
from daemon.job.state.trust import BLOCKED
from daemon.job.training.round import TOGETHER
from daemon.storage.backup import RESTORED
from daemon.storage.store import Store
from overlay.links.link import Link
from overlay.membership.job_graph import JobGraph
from overlay.runtime import Overlay
from overlay.topology.mixing_graph import Choice

# What everybody passes on, so that all members know all jobs.
FOR_ALL = (JobState, JobRequest, JobOffer, Notice)
# Values in the store that are the owner's, whatever is trained.
COMMON = (PERMITTED, BLOCKED, DECLARED, RESTORED, TOGETHER, "device", "private_runs")


class JobPeer(LocalPeer):
    """This peer in one added job."""

    told_within_s = 2.0  # notices wait a little at each hop

    def __init__(self, whole: LocalPeer, job: str, participation: Participation) -> None:
        """`whole`: this peer in the first job."""
        self._trainers = JobOverlay(whole.overlay, job, participation)
        store = cast("Store", JobStore(whole.store, job))
        super().__init__(cast("Overlay", self._trainers), store, EventLog(job=job))
        self.sent, self.planned_steps = whole.sent, whole.planned_steps  # the owner's, for all jobs

    def send(self, peer: str, note: Note) -> None:
        """What is about training goes only to those who train this job too."""
        if isinstance(note, FOR_ALL) or self.trains_with(peer):
            super().send(peer, note)

    def trains_with(self, peer: str) -> bool:
        """Whether this peer and another one train the job."""
        return self._trainers.has_both(peer)

    def trainers_changed(self) -> None:
        """Want links to those who train the job now."""
        self._trainers.follow()

    @property
    def is_removed(self) -> bool:
        """Whether the job was taken out of the catalogue."""
        return self.stopped_for_all.startswith(FOR_GOOD)


class JobOverlay:
    """The overlay with the mixing graph of a job, whose learners are those who train it."""

    def __init__(self, overlay: Overlay, job: str, participation: Participation) -> None:
        self._overlay, self._job, self._participation = overlay, job, participation
        self._choice = Choice()
        self._wanted: tuple[Choice, frozenset[str]] = Choice(), frozenset()
        self.members = JobMembers(overlay.members, self._parts)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._overlay, name)

    def _parts(self) -> Parts:
        return self._participation.parts(self._job)

    @property
    def links(self) -> dict[str, Link]:
        """Those to peers that know of several jobs."""
        links = self._overlay.links.items()
        return {peer: link for peer, link in links if link.version >= JOBS_SINCE}

    @property
    def graph(self) -> JobGraph:
        """The mixing graph."""
        return self._overlay.graph.graph(self._job)

    def has_both(self, peer: str) -> bool:
        """Whether this peer and another one train the job."""
        return {peer, self._overlay.my_id} <= self._parts().keys()

    def send_note(self, peer: str, body: bytes) -> None:
        """Send a message about this job."""
        self._overlay.send_note(peer, NOTES.encode(InJob(self._job, body)))

    def set_topology(self, choice: Choice) -> None:
        """Use the job's mixing graph."""
        self._choice = choice
        self.follow()

    def follow(self) -> None:
        """Want links to those who train the job now, if this peer does."""
        members = frozenset(self._parts())
        wanted = self._choice, members if self._overlay.my_id in members else frozenset()
        if wanted != self._wanted:
            self._wanted = wanted
            self._overlay.set_job(self._job, *wanted)

    def average_exactly(self, but: frozenset[str] | None) -> None:
        """See `Overlay.average_exactly`."""
        self._overlay.average_exactly(but, self._job)

    def describe_me(self, part: int | None = None) -> None:
        """Tell all members this peer's part of the data, or that it begins anew."""
        mine = self._parts().get(self._overlay.my_id)
        if mine is not None:
            changed = replace(mine, anew=mine.anew + 1)
            self._participation.tell(
                self._job, changed if part is None else replace(changed, number=part)
            )


class JobStore:
    """The store with values of the job's own. Rounds, steps and what was sent have the run's name,
    so they stay together."""

    def __init__(self, store: Store, job: str) -> None:
        self._store, self._prefix = store, f"job {job} "

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def _named(self, key: str) -> str:
        is_common = key in COMMON or key.startswith("record ")  # which are by run
        return key if is_common else self._prefix + key

    def get(self, key: str, default: str = "") -> str:
        """The value of a key."""
        return self._store.get(self._named(key), default)

    def put(self, values: dict[str, str]) -> None:
        """Store the values of several keys, atomically."""
        self._store.put({self._named(key): value for key, value in values.items()})
