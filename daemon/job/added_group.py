"""Gives an added job its own view of the overlay, the store and the events.

The network's first job uses these directly. The classes here hide the other jobs from an added one,
so that all code in `daemon.job` works for both kinds. `posting.participation` knows which members
have joined an added job.
"""

from __future__ import annotations

from dataclasses import replace

from daemon.job.posting.participation import JobEntries, JobMembers, Participation
from daemon.job.posting.spreading import PERMITTED
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import (
    NOTES,
    InJob,
    JobOffer,
    JobRequest,
    JobState,
    Note,
    Notice,
    NoticeOffer,
    NoticePage,
    NoticeRequest,
)
from daemon.job.state.network_splits import TOGETHER
from daemon.job.state.spent import DECLARED
from daemon.job.state.trust import BLOCKED
from daemon.storage.job_store import PrefixedStore
from daemon.storage.stale_state import DELETED_AT, EPSILON_UNKNOWN, STALE_AT
from daemon.storage.store import Store
from overlay.links.link import Link
from overlay.membership.job_graph import JobGraph
from overlay.runtime import Overlay
from overlay.topology.mixing_graph import Choice

# The messages that every member passes on, so that all members know all jobs.
FOR_ALL = (JobState, JobRequest, JobOffer, Notice, NoticeOffer, NoticeRequest, NoticePage)
# The store's keys that all jobs share, because they belong to the owner, and not to one job.
COMMON = (
    PERMITTED,  # the code and files that jobs may use
    BLOCKED,  # the blocked members
    DECLARED,  # the ε that the owner has declared as spent
    EPSILON_UNKNOWN,  # set after a restore, until the owner declares it
    STALE_AT,  # when the data directory was last set back
    DELETED_AT,  # when the hashes of records were last deleted
    TOGETHER,  # the last runs that this peer has trained with others
    "device",  # the learner's last device
    "private_runs",  # the runs that have trained on private data
)


class AddedPeer(LocalPeer):
    """This peer's state in one added job. It stores its values under a prefix for that job."""

    # The time until all members know which part of the data this peer has claimed. It is longer
    # than in the first job, because here the claim is a notice, which waits a little at each hop.
    claim_spread_s = 2.0

    def __init__(self, group: AddedGroup, store: Store, first: LocalPeer) -> None:
        """Share with the `first` job what exists once for the whole peer."""
        self.group = group
        own_store = PrefixedStore(store, group.job, COMMON)
        events = first.events.of_job(group.job)
        super().__init__(group, own_store, events, first.sent, first.reserved_steps, first.timeline)
        self.sites = first.sites
        self.next_offer_at = first.next_offer_at
        self.greeted_by = first.greeted_by

    def send(self, peer: str, note: Note) -> None:
        """Send a note. Notes about training go only to members that train this job too."""
        if isinstance(note, FOR_ALL) or self.group.is_trained_with(peer):
            super().send(peer, note)


class AddedGroup:
    """Stands in for the overlay in an added job. It has the same interface (`Group`), but that
    job's mixing graph and training members.
    """

    def __init__(self, overlay: Overlay, job: str, participation: Participation) -> None:
        self._overlay = overlay
        self.job = job
        self._participation = participation
        self._choice = Choice()  # the job's topology
        # The topology and the members for which `follow` has last asked the overlay.
        self._wanted: tuple[Choice, frozenset[str]] = Choice(), frozenset()
        self.members = JobMembers(overlay.members, lambda: participation.announced(job))
        self.my_id = overlay.my_id
        self.signer = overlay.signer
        self.version_of = overlay.version_of
        self.version_conflicts = overlay.version_conflicts
        self.fetch = overlay.fetch

    def _job_entries(self) -> JobEntries:
        """Return the live members that train this job, each with its entry for the job."""
        return self._participation.job_entries(self.job)

    @property
    def links(self) -> dict[str, Link]:
        """The links to all neighbours, also to those that do not train this job."""
        return dict(self._overlay.links)

    @property
    def graph(self) -> JobGraph:
        """The mixing graph."""
        return self._overlay.graph.graph(self.job)

    def is_trained_with(self, peer: str) -> bool:
        """Return whether both this peer and `peer` train the job."""
        return {peer, self._overlay.my_id} <= self._job_entries().keys()

    def send_note(self, peer: str, body: bytes) -> None:
        """Send an encoded note, wrapped in an envelope that names this job."""
        self._overlay.send_note(peer, NOTES.encode(InJob(self.job, body)))

    def set_topology(self, choice: Choice) -> None:
        """Set the job's topology, and ask for the links that it needs."""
        self._choice = choice
        self.follow()

    def follow(self) -> None:
        """Ask the overlay for links to the job's current members, if this peer trains the job."""
        members = frozenset(self._job_entries())
        wanted = self._choice, members if self._overlay.my_id in members else frozenset()
        if wanted != self._wanted:
            self._wanted = wanted
            self._overlay.set_job(self.job, *wanted)

    def limit_job(self, members: frozenset[str] | None) -> None:
        """Limit this job's mixing graph to `members`; None lifts the limit."""
        self._overlay.limit_job(members, self.job)

    def average_exactly(self, but: frozenset[str] | None) -> None:
        """Keep the links of a second graph, on which the merge computes the exact average. `but`
        has the members to leave out; None removes that graph.
        """
        self._overlay.average_exactly(but, self.job)

    def describe_me(self, *, part: int | None = None) -> None:
        """Tell all members that this peer has restarted in this job, and which `part` of the data
        it now has, if one is given. No-op if this peer does not train the job.
        """
        own_entry = self._job_entries().get(self._overlay.my_id)
        if own_entry is not None:
            changed = replace(own_entry, restarts=own_entry.restarts + 1)
            self._participation.announce(
                self.job, changed if part is None else replace(changed, number=part)
            )
