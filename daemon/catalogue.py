"""The jobs that were added to the network's first one: a session for each, as if it was alone.

Theory of operation. All members know all jobs, and pass them on. Those who train one tell it
(`participation`), and want links to their partners in its mixing graph. Everything else, from the
approval to the last round, is done by the same code as for the first job: it sees the network
through a `JobPeer`, and has its own folder, learner and values in the store.

Rules kept here:
- a job that is not known yet is kept only when its author may submit jobs;
- whoever changes the terms of its participation begins a new session, which goes on from the
  checkpoint;
- peers before protocol version 17 know the first job only.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field, replace
from typing import Any

import trio

from daemon.config.settings import Config, DataSettings
from daemon.job.added_peer import JobPeer
from daemon.job.local_job import Session
from daemon.job.posting.attachments import STREAM as ATTACHMENTS
from daemon.job.posting.board import JobRejected, PostedJob
from daemon.job.posting.participation import Part, Participation
from daemon.job.state.messages import JOBS_SINCE, NOTES, InJob, JobOffer, JobRequest, JobState, Note
from daemon.job.training.places import Places
from daemon.job.training.supervisor import StartLearner
from learner.job.settings import Job
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.codec import WireError
from overlay.wire.messages import Want

# Overflow rules: further jobs are not taken. Those that were removed are known for ever.
MAX_JOBS, MAX_KNOWN = 64, 256
STORED = "added_jobs"  # in the store: the owner's terms for each


@dataclass(frozen=True, slots=True)
class Terms:
    """What the owner has chosen for an added job: whether this peer trains it, on which `data`, and
    with which training `script`; '' as for the first job. Of jobs that cannot run at the same time,
    one with a higher `priority` goes first; that of the first job is 0."""

    joined: bool = False
    data: str = ""
    script: str = ""
    priority: int = 0


@dataclass(slots=True)
class Added:
    """An added job at this peer."""

    id: str
    terms: Terms
    config: Config
    local: JobPeer
    session: Session
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    ended: trio.Event = field(default_factory=trio.Event)
    met: set[str] = field(default_factory=set)  # linked peers that train it too

    @property
    def is_trained(self) -> bool:
        """Whether this peer trains it; trackers never do."""
        return self.config.learner.enabled

    @property
    def posted(self) -> PostedJob | None:
        """The job itself."""
        return self.session.jobs.board.posted

    @property
    def name(self) -> str:
        """The job's name."""
        return self.posted.job.name if self.posted is not None else ""

    @property
    def run(self) -> str:
        """The name of its current run."""
        return self.posted.run if self.posted is not None else ""


Task = Callable[[Added], Any]


class Catalogue:
    """All jobs of the network. Implements the overlay's Listener."""

    def __init__(
        self,
        first: Session,
        config: Config,
        start_learner: Callable[[Config], StartLearner],
        places: Places,
    ) -> None:
        """`first` is the session of the first job, which shares the `places`. `start_learner` as in
        Supervisor, for the configuration of one job."""
        self._first, self._config, self._start_learner = first, config, start_learner
        self._places = places
        places.order = lambda: ["", *sorted(self.added)]
        places.touch = self._touch
        self._local = first.local
        self._participation = Participation(first.notices, first.local.overlay.members)
        self._nursery: trio.Nursery | None = None
        self._lock = trio.Lock()  # one change of terms at a time
        self.added: dict[str, Added] = {}
        self.beside: tuple[Task, ...] = ()  # run beside the session of each added job

    # The life of the sessions.

    async def restore(self) -> None:
        """Restore the jobs that were known before a restart."""
        stored = json.loads(await self._local.store.in_thread(self._local.store.get, STORED, "{}"))
        for job, terms in stored.items():
            added = self.added[job] = self._open(job, Terms(**terms))
            await added.session.restore()

    async def run(self) -> None:
        """Run the sessions, until cancelled."""
        async with trio.open_nursery() as self._nursery:
            for added in self.added.values():
                if added.is_trained and self._local.overlay.my_id not in self.trainers(added.id):
                    self._participation.tell(added.id, Part())  # under another key than before
                self._nursery.start_soon(self._run, added)
            self._nursery.start_soon(self._places.run)
            while True:
                self._follow()
                await self._local.changed()

    async def save(self) -> None:
        """Save checkpoints before the process ends."""
        async with trio.open_nursery() as nursery:
            for added in self.added.values():
                nursery.start_soon(added.session.save)

    async def _run(self, added: Added) -> None:
        try:
            with added.scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(added.session.run)
                    for task in self.beside:
                        nursery.start_soon(task, added)
        finally:
            added.ended.set()

    def _open(self, job: str, terms: Terms) -> Added:
        """A session that does not run yet."""
        local = JobPeer(self._local, job, self._participation)
        config = _config_of(self._config, job, terms)
        session = Session(local, config, self._start_learner(config), job, self._places)
        return Added(job, terms, config, local, session)

    def _touch(self) -> None:
        for session in self.sessions():
            session.local.touch()

    def _follow(self) -> None:
        """Want links to the partners in each job, and greet new ones."""
        for added in self.added.values():
            if added.local.is_removed:
                self._participation.tell(added.id, None)
            added.local.trainers_changed()
            now = {peer for peer in added.local.overlay.links if added.local.trains_with(peer)}
            for peer in now - added.met:
                added.session.linked(peer)
            added.met = now

    # The owner's commands.

    async def add(self, job: Job, terms: Terms) -> Added:
        """Put a job beside the others, and train it. Raises as `Session.submit`."""
        shown = [added.name for added in self.shown()]
        if job.name in shown:
            raise JobRejected(
                f"there is a job {job.name!r} already: give this one another name, or replace that"
                " one: gossipctl --job NAME job submit FILE"
            )
        if len(shown) >= MAX_JOBS or len(self.added) >= MAX_KNOWN:
            raise JobRejected(f"the network has {len(shown)} added jobs, and takes no more")
        async with self._lock:
            added = self._open(secrets.token_hex(8), replace(terms, joined=True))
            await added.session.restore()  # the owner's decisions that hold for all jobs
            await added.session.submit(job)
            self._begin(added)
            await self._store()
        return added

    async def join(self, job: str, terms: Terms) -> Added:
        """Train an added job on other terms, or not any more. Raises StoreFailed."""
        async with self._lock:
            before = self.added[job]
            added = self._open(job, terms)
            await added.session.restore()
            await before.session.save()
            before.scope.cancel()
            await before.ended.wait()
            self._places.want(job, None)
            self._begin(added)
            await self._store()
        return added

    async def _store(self) -> None:
        await self._local.store.in_thread(self._local.store.put, self._stored())

    def _begin(self, added: Added) -> None:
        self.added[added.id] = added
        self._participation.tell(added.id, Part() if added.is_trained else None)
        assert self._nursery is not None
        self._nursery.start_soon(self._run, added)
        self._follow()

    def _stored(self) -> dict[str, str]:
        terms = {job: asdict(added.terms) for job, added in self.added.items()}
        return {STORED: json.dumps(terms)}

    def shown(self) -> Iterator[Added]:
        """The added jobs that were not removed, and are of this network."""
        return (
            added
            for added in self.added.values()
            if not (added.local.is_removed or added.session.jobs.board.is_void)
        )

    def trainers(self, job: str) -> list[str]:
        """The ids of the live members that train an added job."""
        return sorted(self._participation.parts(job))

    def sessions(self) -> list[Session]:
        """Those of all jobs."""
        return [self._first, *(added.session for added in self.added.values())]

    def reconfigure(self, config: Config) -> None:
        """Apply the settings that can change while running."""
        for session in self.sessions():
            session.reconfigure(config)

    # The overlay's Listener.

    def report(self, kind: str, data: dict[str, Any]) -> None:
        """An event of a member or a link."""
        self._first.report(kind, data)
        for added in self.added.values():
            added.session.follow(kind, data)
            added.local.touch()

    def note(self, peer: str, body: bytes) -> None:
        """A message from a neighbour. Raises WireError if it is invalid."""
        note = NOTES.decode(body)
        if not isinstance(note, InJob):
            self._first.on_note(peer, note)
            return
        inner = NOTES.decode(note.body)
        if isinstance(inner, InJob):
            raise WireError("a job within a job")
        if (added := self.added.get(note.job)) is not None:
            added.session.on_note(peer, inner)
        elif isinstance(inner, JobState):
            self._ask_for(peer, note.job)
        elif isinstance(inner, JobOffer):
            self._take(peer, note.job, inner)

    def _ask_for(self, peer: str, job: str) -> None:
        request = NOTES.encode(InJob(job, NOTES.encode(JobRequest())))
        self._local.overlay.send_note(peer, request)

    def _take(self, peer: str, job: str, offer: Note) -> None:
        """Keep a new job, if its author may submit it."""
        if len(self.added) >= MAX_KNOWN:
            return
        added = self._open(job, Terms())
        added.session.on_note(peer, offer)
        if added.posted is None:
            return
        self.added[job] = added
        self._local.remember(self._stored())
        self._local.report("job.added", {"job": job, "name": added.name})
        if self._nursery is not None:
            self._nursery.start_soon(self._run, added)
        self._ask_for(peer, job)  # for what members have said about it

    def linked(self, peer: str) -> None:
        """A control link to `peer` is up."""
        self._first.linked(peer)
        if self._local.overlay.version_of(peer) >= JOBS_SINCE:
            for added in self.added.values():
                added.session.linked(peer)
                added.met.add(peer)

    def may_change_network(self) -> bool:
        """Whether this peer may join another network: it knows no other member and no job."""
        return self._first.may_change_network() and not self.added

    def network_adopted(self, network_id: str) -> None:
        """This peer has joined a network."""
        self._first.network_adopted(network_id)

    async def provide(self, peer: str, want: Want) -> Blob:
        """The blob that a neighbour requests. Raises FetchFailed."""
        for added in self.added.values():
            if added.run == want.scope:
                return await added.session.provide(peer, want)
        try:
            return await self._first.provide(peer, want)
        except FetchFailed:
            if want.stream != ATTACHMENTS:
                raise
        for added in self.added.values():
            try:
                return await added.session.provide(peer, want)
            except FetchFailed:
                continue
        raise FetchFailed("this peer does not have this attachment")


def _config_of(config: Config, job: str, terms: Terms) -> Config:
    """The configuration for one added job: a folder of its own, and the owner's terms."""
    folder = config.data_dir / "jobs" / job
    if terms.joined:
        folder.mkdir(parents=True, exist_ok=True)
    data = DataSettings(source=terms.data) if terms.data else config.data
    learner = replace(
        config.learner, enabled=terms.joined and config.learner.enabled, script=terms.script
    )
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
        job=job,
        priority=terms.priority,
    )
