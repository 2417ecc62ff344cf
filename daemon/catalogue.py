"""Holds all jobs of this peer by their ids, runs them, and passes the overlay's messages to them.

Theory of operation. All members know all jobs, and pass them on. Members that train an added job
say so (`job.posting.participation`), and want links to their partners in its mixing graph.
Everything else, from the approval to the last round, is the same `LocalJob` for each.

This module and `daemon.job.added_group` handle how the first job differs. Its id is '', its
messages are not wrapped in an envelope with that id, and its keys in the store have no prefix. The
member table says who trains it, and its notices also carry the topics of the whole network.

Rules kept here:
- a job that is not known yet is kept only if its leader may submit jobs;
- new `Terms` for an added job begin a new `LocalJob`, which goes on from the checkpoint;
- an added job outlives its leader: if the leader is revoked, the job stays at the peers that have
  it, but is not passed on.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Any

import trio

from daemon.application import Application
from daemon.averaging.arithmetic import SCOPE
from daemon.averaging.averages import Averages
from daemon.averaging.partners import Partners
from daemon.averaging.policy import Policy
from daemon.config.chosen_data import read_chosen_data, write_chosen_data
from daemon.config.settings import Config, DataSettings
from daemon.events import EventLog
from daemon.job.added_group import AddedGroup, AddedPeer
from daemon.job.bases.directory import BaseDirectory
from daemon.job.bases.job_base import provide_piece
from daemon.job.bases.pieces import is_piece
from daemon.job.local_job import LocalJob
from daemon.job.posting.attachments import STREAM as ATTACHMENTS
from daemon.job.posting.attachments import DownloadLocks
from daemon.job.posting.board import JobRejected
from daemon.job.posting.member_versions import MemberVersions
from daemon.job.posting.participation import JobEntry, Participation
from daemon.job.processes.kept_learner import StartLearner
from daemon.job.state.average_notes import AverageNote
from daemon.job.state.local_peer import LocalPeer, ReservedSteps
from daemon.job.state.messages import NOTES, InJob, JobOffer, JobRequest, JobState
from daemon.job.state.timeline import Timeline
from daemon.job.training.places import Places
from daemon.member_names import MemberNames
from daemon.results.run_history import keep_history
from daemon.results.script_runs import adopt_earlier_runs
from daemon.snapshots import MARKED_EVENTS, Snapshots
from daemon.storage.sent import SentLog
from daemon.storage.store import Store
from learner.job.settings import Job
from overlay.runtime import Overlay
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.codec import WireError
from overlay.wire.messages import Want

# Overflow rules: further jobs are not accepted. MAX_KNOWN also counts removed jobs, which stay
# known for ever.
MAX_JOBS = 64
MAX_KNOWN = 256
STORED = "added_jobs"  # the store's key for the owner's terms for each added job
LEFT = "left_first_job"  # the store's key that says whether this peer has left the first job


@dataclass(frozen=True, slots=True)
class Terms:
    """What the owner has chosen for an added job."""

    joined: bool = False  # whether this peer trains the job
    data: str = ""  # its data source; '' for the same as in the first job
    script: str = ""  # the command of its training script, or ''
    # If jobs cannot run at the same time, a higher priority goes first. The first job has 0.
    priority: int = 0


@dataclass(slots=True)
class _Added:
    """An added job. Cancelling `scope` ends it, and `ended` is set afterwards."""

    job: LocalJob
    peer: AddedPeer  # this peer's state in the job
    terms: Terms
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    ended: trio.Event = field(default_factory=trio.Event)
    # The neighbours of whose link the job has been told (`dispatcher.linked`).
    met: set[str] = field(default_factory=set)


class Catalogue:
    """All jobs of the network, and the calls of `average`. Implements the overlay's `Listener`."""

    def __init__(
        self,
        overlay: Overlay,
        *,
        config: Config,
        store: Store,
        events: EventLog,
        application: Application,
        start_learner: Callable[[Config], StartLearner],
        clock: Callable[[], float],
    ) -> None:
        """`start_learner(config)` returns the function that starts learners for one job. `clock`
        gives the Unix time, by which jobs get their time slices.
        """
        self._overlay = overlay
        self._store = store
        self._config = config
        self._application = application
        self._start_learner = start_learner
        self._added: dict[str, _Added] = {}
        # Decides which jobs may run a learner now, if not all may run at the same time.
        self._places = Places(
            config.learner.jobs_at_once,
            clock,
            order=lambda: ["", *sorted(self._added)],
            touch=self._touch,
        )
        # All jobs share the log of sent data, and (through `timeline`) the check for a restore from
        # a snapshot.
        self.sent = SentLog(store, self.report)
        self.snapshots = Snapshots(
            store, config.data_dir, self.jobs, on_token_revoked=application.on_token_revoked
        )
        timeline = Timeline(
            self.snapshots.mark,
            self.snapshots.mark_soon,
            self.snapshots.on_unknown_signature,
            self.snapshots.on_unknown_notice,
        )
        # This peer's state in the first job.
        self._local = LocalPeer(overlay, store, events, self.sent, ReservedSteps(), timeline)
        self.bases = BaseDirectory(config.bases_dir)
        self._download_locks = DownloadLocks()
        self.first = LocalJob(
            self._local,
            config,
            start_learner(config),
            self._places,
            self.bases,
            self._download_locks,
            make_extension=self._application.extend,
        )
        self.notices = self.first.notices
        self.versions = MemberVersions(self._local, self.notices)
        self.name_of = self._local.name_of
        self.news = self._local.news
        partners = Partners(overlay, self._local, self.notices)
        self.averages = Averages(partners, start_learner(config), self._average_policy)
        # Knows which members train which added job.
        self._participation = Participation(self.notices, overlay.members)
        self._nursery: trio.Nursery | None = None  # runs the jobs; None until `run`
        self._lock = trio.Lock()  # one change of terms at a time

    def member_names(self, *, with_relays: bool = False, ids: Iterable[str] = ()) -> MemberNames:
        """Return the table that finds the member that a user's word means. It has the former
        members too.
        """
        table = self._overlay.table
        members = table.members() if with_relays else []
        relays = [member for member in members if member.entry.peer_id in table.relays]
        former = [entry.member for entry in table.former]
        return self._local.sites.names(others=[*former, *relays], ids=ids)

    def jobs(self) -> list[LocalJob]:
        """Return all known jobs. The first job comes first, even while nothing is posted for it."""
        return [self.first, *(added.job for added in self._added.values())]

    def shown(self) -> list[LocalJob]:
        """Return the jobs that are shown to the user: they are posted, were not removed, and belong
        to this network.
        """
        first = [self.first] if self.first.posted is not None else []
        return first + [added.job for added in self._added.values() if _is_shown(added.job)]

    def _average_policy(self) -> Policy:
        """Return what limits `average`: the owner's settings, and its jobs."""
        closed = [job.name for job in self.shown() if job.local.closed_group.is_closed]
        private = [job.name for job in self.shown() if _trains_private_script(job)]
        return Policy(self.first.config, closed, private)

    def trained(self) -> list[LocalJob]:
        """Return the shown jobs in which this peer takes part."""
        return [job for job in self.shown() if job.is_trained]

    def usual(self) -> LocalJob:
        """Return the job that a client means if it names none: the first job, unless this peer
        trains exactly one job, and that is an added one.
        """
        trained = self.trained()
        return trained[0] if len(trained) == 1 and not self.first.is_trained else self.first

    # Starting and running the jobs.

    async def restore(self) -> None:
        """Restore the jobs that were known before a restart."""
        await self.first.restore()
        stored = json.loads(await self._store.in_thread(self._store.get, STORED, "{}"))
        for job_id, terms in stored.items():
            added = self._added[job_id] = self._open(job_id, Terms(**terms))
            await added.job.restore()
            added.job.spreader.check_author()  # voids the job if its leader is no longer accepted

    async def run(self) -> None:
        """Run the jobs, until cancelled."""
        async with trio.open_nursery() as self._nursery:
            self._nursery.start_soon(self._work, self.first)
            for job_id, added in self._added.items():
                if added.job.config.learner.enabled and not added.job.is_trained:
                    # The owner has joined the job, but no notice under this peer's id says so,
                    # because the peer has changed its key. So announce again that it trains.
                    self._participation.announce(job_id, JobEntry())
                self._nursery.start_soon(self._run, added)
            for task in (
                self.sent.run,
                self.versions.announce,
                self._places.run,
                self.averages.run,
                self.snapshots.run,
            ):
                self._nursery.start_soon(task)
            while True:
                self._follow()
                await self.news()

    async def save(self) -> None:
        """Save checkpoints before the process ends."""
        async with trio.open_nursery() as nursery:
            for job in self.jobs():
                nursery.start_soon(job.save)

    async def _run(self, added: _Added) -> None:
        try:
            with added.scope:
                await self._work(added.job)
        finally:
            added.ended.set()

    async def _work(self, job: LocalJob) -> None:
        await adopt_earlier_runs(job)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(job.work)
            nursery.start_soon(keep_history, job, self._application)
            nursery.start_soon(self._application.follow, job)

    def _open(self, job_id: str, terms: Terms) -> _Added:
        """Build an added job, without running it yet."""
        group = AddedGroup(self._overlay, job_id, self._participation)
        peer = AddedPeer(group, self._store, self._local)
        config = _config_of(self._config, job_id, terms)
        start_learner = self._start_learner(config)
        local_job = LocalJob(
            peer,
            config,
            start_learner,
            self._places,
            self.bases,
            self._download_locks,
            make_extension=self._application.extend,
            first=self._local,
        )
        return _Added(local_job, peer, terms)

    def _touch(self) -> None:
        """Wake the waiting tasks of all jobs, so that they check their conditions again."""
        for job in self.jobs():
            job.local.touch()

    def _follow(self) -> None:
        """Request links to the partners in each added job, and tell the job of new partners."""
        for job_id, added in self._added.items():
            # Tell the members that this peer no longer trains a job that was removed.
            if added.job.is_removed:
                self._participation.announce(job_id, None)
            group = added.peer.group
            group.follow()  # requests the links
            linked_partners = set(filter(group.is_trained_with, group.links))
            for peer in linked_partners - added.met:
                added.job.dispatcher.linked(peer)
            added.met = linked_partners

    # The owner's commands.

    async def add(self, job: Job, terms: Terms) -> LocalJob:
        """Put a job beside the others, and train it. Raises as `LocalJob.submit`."""
        names_in_use = [
            added_job.name
            for added_job in self.shown()
            if added_job.id and not has_revoked_leader(added_job)
        ]
        if job.name in names_in_use:
            raise JobRejected(
                f"there is a job {job.name!r} already: give this one another name, or replace that"
                " one: gossipctl --job NAME job submit FILE"
            )
        if len(names_in_use) >= MAX_JOBS or len(self._added) >= MAX_KNOWN:
            raise JobRejected(f"the network has {len(names_in_use)} added jobs, and takes no more")
        async with self._lock:
            added = self._open(secrets.token_hex(8), replace(terms, joined=True))
            await added.job.restore()  # load the owner's decisions that hold for all jobs
            await added.job.submit(job)
            await self._begin(added)
        return added.job

    async def draft(self) -> LocalJob:
        """Return an added job for which nothing is posted yet, so that the page can prepare it.

        There is at most one. Raises JobRejected, StoreFailed."""
        async with self._lock:
            for added in self._added.values():
                if added.job.posted is None:
                    return added.job
            if len(self.shown()) > MAX_JOBS or len(self._added) >= MAX_KNOWN:
                raise JobRejected("these sites have too many studies for a further one")
            added = self._open(secrets.token_hex(8), Terms())
            await added.job.restore()
            await self._begin(added)
        return added.job

    async def use_data(self, job: LocalJob, data: DataSettings) -> None:
        """Train an added job on data that were chosen on the page. Raises OSError, StoreFailed."""
        write_chosen_data(job.config.data_dir, data)
        await self.join(job, replace(self._added[job.id].terms, joined=True, data=data.source))

    async def join(self, job: LocalJob, terms: Terms) -> LocalJob:
        """Change the terms for a job, which may also mean leaving it. Returns the job's new
        `LocalJob`. Raises StoreFailed.

        For the first job, only `terms.joined` counts: its data and script come from the
        configuration.
        """
        if job is self.first:
            await self._take_part_in_first(terms.joined)
            await job.stop(stopped=not terms.joined)
            return job
        async with self._lock:
            # The old `LocalJob` ends before the new one starts, so that they never run together.
            before = self._added[job.id]
            added = self._open(job.id, terms)
            await added.job.restore()
            added.job.spreader.check_author()
            await before.job.save()
            before.scope.cancel()
            await before.ended.wait()
            self._places.want(job.id, None)  # the old job no longer needs a time slice
            await self._begin(added)
        # Restoring an older snapshot of the data directory would undo the leaving. The mark lets
        # this peer detect such a restore.
        if not terms.joined:
            self.snapshots.mark()
        return added.job

    async def resume(self, job: LocalJob) -> None:
        """Start a job's learner again, also after this peer has left the first job. Raises
        StoreFailed."""
        if job is self.first:
            await self._take_part_in_first(joined=True)
        await job.stop(stopped=False)

    async def _take_part_in_first(self, joined: bool) -> None:
        if self._overlay.members.me.learner != joined:
            await self._store.in_thread(self._store.put, {LEFT: "" if joined else "yes"})
            self._overlay.describe_me(learner=joined)

    async def _begin(self, added: _Added) -> None:
        job = added.job
        self._added[job.id] = added
        self._participation.announce(job.id, JobEntry() if job.config.learner.enabled else None)
        assert self._nursery is not None
        self._nursery.start_soon(self._run, added)
        self._follow()
        await self._store.in_thread(self._store.put, self._terms_to_store())

    def _terms_to_store(self) -> dict[str, str]:
        terms = {job_id: asdict(added.terms) for job_id, added in self._added.items()}
        return {STORED: json.dumps(terms)}

    def reconfigure(self, config: Config) -> None:
        """Apply the settings that can change while running."""
        self._config = config
        self.first.reconfigure(config)
        for job_id, added in self._added.items():
            added.job.reconfigure(_config_of(config, job_id, added.terms))

    # The overlay's Listener.

    def report(self, kind: str, data: dict[str, Any]) -> None:
        """Record an event of the whole peer, such as a change of a member or a link, and pass it to
        all jobs. It is logged only once.
        """
        self._local.report(kind, data)
        if kind in MARKED_EVENTS:
            self.snapshots.mark_soon()
        for added in self._added.values():
            if added.terms.joined:
                added.peer.events.add(kind, data)
            added.peer.touch()
        for job in self.jobs():
            job.dispatcher.follow(kind, data)

    def note(self, peer: str, body: bytes) -> None:
        """Handle a note from a neighbour. Raises WireError if it is invalid."""
        note = NOTES.decode(body)
        if isinstance(note, AverageNote):
            self.averages.on_note(peer, note)
            return
        if not isinstance(note, InJob):
            self.first.dispatcher.on_note(peer, note)
            return
        inner = NOTES.decode(note.body)
        if isinstance(inner, InJob | AverageNote):
            raise WireError("a job or an average within a job")
        if (added := self._added.get(note.job)) is not None:
            added.job.dispatcher.on_note(peer, inner)
            if isinstance(inner, JobRequest) and not added.peer.trust.blocks(peer):
                # The neighbour ignored the job's notices while it lacked the job, so send them
                # again.
                added.job.notices.on_linked(peer)
        # The job is not known here. A `JobState` only names it, and a `JobOffer` has it.
        elif isinstance(inner, JobState):
            self._ask_for(peer, note.job)
        elif isinstance(inner, JobOffer):
            self._accept_new_job(peer, note.job, inner)

    def _ask_for(self, peer: str, job_id: str) -> None:
        self._overlay.send_note(peer, NOTES.encode(InJob(job_id, NOTES.encode(JobRequest()))))

    def _accept_new_job(self, peer: str, job_id: str, offer: JobOffer) -> None:
        if len(self._added) >= MAX_KNOWN:
            return
        added = self._open(job_id, Terms())
        # The job's own code checks the offer, and posts the job only if it is valid and authorised.
        added.job.dispatcher.on_note(peer, offer)
        if added.job.posted is None:
            return
        self._added[job_id] = added
        self._local.remember(self._terms_to_store())
        self._local.report("job.added", {"job": job_id, "name": added.job.name})
        if self._nursery is not None:
            self._nursery.start_soon(self._run, added)
        # This request makes the neighbour send the members' notices about the job.
        self._ask_for(peer, job_id)

    def linked(self, peer: str) -> None:
        """Tell all jobs that a link to a neighbour has come up."""
        self.first.dispatcher.linked(peer)
        self.averages.follow_links(peer)
        for added in self._added.values():
            if added.job.posted is not None:
                added.job.dispatcher.linked(peer)
                added.met.add(peer)

    def may_change_network(self) -> bool:
        """Whether this peer may join another network: it knows no other member and no job."""
        is_alone = len(self._overlay.table.entries()) == 1
        return is_alone and self.first.posted is None and not self._added

    def network_adopted(self, network_id: str) -> None:
        """Record that this peer has joined a network."""
        self._local.remember({"network": network_id})
        self.report("network.joined", {"network": network_id})

    async def provide(self, peer: str, want: Want) -> Blob:
        """The blob that a neighbour requests. Raises FetchFailed."""
        # `want.scope` says what the blob belongs to: a mean, a file of a pretrained model (which is
        # fetched in pieces), or a run. The first job answers for unknown runs, with an error.
        if want.scope.startswith(f"{SCOPE}#"):
            return await self.averages.provide(peer, want)
        jobs = self.jobs()
        if is_piece(want):
            return await provide_piece([job.base for job in self.shown()], peer, want)
        if want.stream != ATTACHMENTS:
            job_of_run = next((job for job in jobs if job.run == want.scope), self.first)
            return await job_of_run.provide(peer, want)
        # An attachment (a job's long column descriptions or code) is requested by its hash, so try
        # each job.
        for job in jobs[:-1]:
            with suppress(FetchFailed):
                return await job.provide(peer, want)
        return await jobs[-1].provide(peer, want)


def has_revoked_leader(job: LocalJob) -> bool:
    """Whether the member that submitted a job was revoked."""
    leader = job.posted and job.posted.brief()["author"]
    return bool(leader and leader in job.local.overlay.members.revocations)


def _trains_private_script(job: LocalJob) -> bool:
    """Whether the owner's script may take part in a private job. Nothing tells its calls of
    `average` from those of other programs.
    """
    posted = job.posted
    if posted is None or posted.refused or job.board.withdrawal or job.local.is_outside:
        return False
    return posted.job.trains_script and posted.job.privacy.active


def _is_shown(job: LocalJob) -> bool:
    """Whether an added job is listed.

    A job is *void* if this peer no longer accepts its leader, and is then not listed. But if the
    reason is a revocation, the job stays listed unless it was removed. `is_removed` ignores the
    orders of revoked members, so their order to remove the job is checked separately.
    """
    if job.posted is None:
        return False
    if has_revoked_leader(job):
        return not (job.is_removed or job.orders.was_removed_by_revoked())
    return not (job.is_removed or job.board.is_void)


def _config_of(config: Config, job_id: str, terms: Terms) -> Config:
    """The configuration for one added job: a folder of its own, and the owner's terms."""
    folder = config.data_dir / "jobs" / job_id
    if terms.joined:
        folder.mkdir(parents=True, exist_ok=True)
    # The data come from the terms, or else from the first job's settings. Settings that were chosen
    # on the page replace them, unless the terms name another source.
    data_of_terms = DataSettings(source=terms.data, matchings=config.data.matchings)
    data = data_of_terms if terms.data else config.data
    chosen = read_chosen_data(folder)
    if chosen is not None and (terms.data in ("", chosen.source) or not chosen.source):
        data = chosen
    learner = replace(
        config.learner, enabled=terms.joined and config.learner.enabled, script=terms.script
    )
    # By default these paths are relative to the data directory, which changes below. Write them
    # out, so that all jobs have the same control socket and tokens.
    control = replace(
        config.control,
        socket=str(config.control_socket),
        token_file=str(config.token_file),
        read_token_file=str(config.read_token_file),
    )
    return replace(
        config,
        node=replace(config.node, data_dir=str(folder)),
        control=control,
        learner=learner,
        data=replace(data, dir=str(config.datasets)),
        job=job_id,
        priority=terms.priority,
    )
