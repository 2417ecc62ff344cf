"""Fetches a job's base before the learner starts, and serves it to neighbours.

Rules kept here:
- nothing is fetched or given for a job that waits for approval or is refused;
- only members that take part in the job get its base;
- a gated base is given to no peer, not even for another job that does not mark it as gated.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import trio

from daemon.config.settings import Config
from daemon.job.bases.arrival import Arrival
from daemon.job.bases.directory import BaseDirectory
from daemon.job.bases.pieces import COMING, GATED, LACKS, read_piece
from daemon.job.life import State, Status
from daemon.job.posting.board import JobBoard
from daemon.job.state.local_peer import LocalPeer
from gossipd.api.approval import BaseDescription
from gossipd.api.node import BaseArrival
from gossipd.bases import hub, libraries, storage
from gossipd.bases.pin import Base, BaseError, megabytes
from gossipd.messages import Message
from gossipd.quantities import duration
from learner.job import reasons
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Want

RETRY_S = 2.0  # between two attempts to get the base
SHOW_S = 1.0  # between two updates of the progress


class JobBase:
    """Fetches and serves the base of one job. `base` is None if the current job has no base."""

    def __init__(
        self, local: LocalPeer, board: JobBoard, config: Config, directory: BaseDirectory
    ) -> None:
        self._local = local
        self._board = board
        self._config = config
        self._directory = directory
        self.base: Base | None = None
        self.digest = ""  # identifies the base; '' without a base

    def on_posted(self) -> None:
        """Switch to the base of the new current job."""
        posted = self._board.posted
        self.base = None if posted is None else posted.job.base
        self.digest = "" if self.base is None else self.base.digest

    def reconfigure(self, config: Config) -> None:
        """Apply the settings of [bases]."""
        self._config = config
        if self.arrival is not None:
            self.arrival.retry_now()

    @property
    def arrival(self) -> Arrival | None:
        """The state of the base's download; None if no job has asked for the base."""
        return self._directory.known(self.digest)

    @property
    def is_own(self) -> bool:
        """Whether this peer's owner has submitted the job."""
        return self._board.posted is not None and self._board.posted.run == self._board.own_run

    @property
    def _is_accepted(self) -> bool:
        posted = self._board.posted
        if posted is None or self._local.is_outside:
            return False
        return not posted.refused and not self._board.unapproved

    # Fetching the base.

    def obstacle(self) -> Status | None:
        """Return the job's status while its base is missing, and otherwise None."""
        if (base := self.base) is None:
            return None
        arrival = self._directory.arrival(base)
        if arrival.is_whole:
            if storage.is_whole(self._directory.folder, base):
                return None
            self._directory.forget(self.digest)  # the owner has deleted the base from the disk
            self._local.touch()
            arrival = self._directory.arrival(base)
        if arrival.problem:
            state = State.FAILED if arrival.needs_owner else State.STARTING
            return Status(state, arrival.problem, reasons.NO_BASE)
        return Status(State.STARTING, Message.of(progress_of(arrival)))

    async def keep(self, may_run: Callable[[], bool]) -> None:
        """Download the base of each new job, until cancelled. `may_run` returns whether only the
        missing base keeps this peer from training.
        """

        def missing() -> Arrival | None:
            """Return the download that should run now, or None if no download is needed."""
            if self.base is None or (self.arrival is not None and self.arrival.is_whole):
                return None
            # The leader gets the base even if it does not train, because it may be the only source
            # for the others.
            is_needed = may_run() or (self.is_own and self._is_accepted)
            return self._directory.arrival(self.base) if is_needed else None

        while True:
            if (arrival := missing()) is None:
                await self._local.news()
                continue
            # Download until the base is complete, or is no longer needed. Meanwhile, wake the other
            # tasks every SHOW_S, so that the status shows the progress.
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._fetch, arrival)
                while missing() is arrival:
                    with trio.move_on_after(SHOW_S) as refresh_timeout:
                        while missing() is arrival:
                            await self._local.news()
                    if refresh_timeout.cancelled_caught:
                        self._local.touch()
                nursery.cancel_scope.cancel()
            self._local.touch()

    async def _fetch(self, arrival: Arrival) -> None:
        local = self._local
        began = trio.current_time()
        had_problem = False
        event_data = {"name": arrival.base.name, "size_bytes": arrival.base.size}
        while True:
            # Another job with the same base may complete it while this task waits for the lock.
            async with arrival.lock:
                if not arrival.is_whole:
                    await arrival.attempt(local, self._config, is_own=self.is_own)
            if arrival.is_whole:
                seconds = round(trio.current_time() - began, 1)
                local.report(
                    "base.ready", {**event_data, "source": arrival.source, "seconds": seconds}
                )
                return
            if arrival.problem and not had_problem:
                local.report("base.missing", {**event_data, "reason": str(arrival.problem)})
            had_problem = bool(arrival.problem)
            await trio.sleep(RETRY_S)

    def to_json(self) -> BaseArrival | None:
        """Describe the base and its download for the control API; None without a base."""
        if self.base is None:
            return None
        arrival = self.arrival or Arrival(self.base, self._directory.folder)
        return {
            "name": self.base.name,
            "size_bytes": self.base.size,
            "is_here": arrival.is_whole,
            "received_bytes": arrival.received,
            "source": arrival.source,
            "left_s": arrival.left_s,
            "problem": str(arrival.problem),
            "refused": sorted(map(self._local.name_of, arrival.neighbours.refused)),
        }

    # Serving the base.

    @property
    def is_training(self) -> bool:
        """Whether the job is training, so that its rounds need the bandwidth."""
        return self._local.progress.state is State.TRAINING

    def pins(self, sha256: str) -> bool:
        """Whether the base has a file with this hash."""
        return self.base is not None and any(pinned.sha256 == sha256 for pinned in self.base.files)

    @property
    def is_gated(self) -> bool:
        """Whether the base is gated, according to this job or to the job for which it was
        stored."""
        if self.base is None:
            return False
        try:
            # The pin that was saved beside the base's files.
            stored = storage.pin_in(storage.folder_of(self._directory.folder, self.base))
        except BaseError:
            stored = None
        return self.base.gated or (stored is not None and stored.gated)

    async def provide(self, peer: str, want: Want, *, is_queued: bool) -> Blob:
        """Return a piece of one of the base's files. Raises FetchFailed.

        `want.scope` is the file's hash. If `is_queued` is true, first wait until the earlier
        requests of other neighbours are served.
        """
        base = self.base
        local = self._local
        folder = self._directory.folder
        if base is None or not self.pins(want.scope):  # another job has arrived
            raise FetchFailed(LACKS)
        # The caller, `provide_piece`, has already refused gated bases.
        member_entry = local.overlay.members.get(peer)
        if local.trust.blocks(peer):
            raise FetchFailed("this peer's owner has blocked you")
        if member_entry is None or not member_entry.learner:
            raise FetchFailed("it gives the base only to those who take part in the job")
        if not self._is_accepted:
            raise FetchFailed(LACKS)
        if (arrival := self.arrival) is not None and not arrival.is_whole:
            raise FetchFailed(COMING if arrival.is_coming else LACKS)
        # Without an arrival, the base may still be on the disk from an earlier start.
        if arrival is None and not storage.is_whole(folder, base):
            raise FetchFailed(LACKS)
        run = local.progress.run
        file = next(pinned for pinned in base.files if pinned.sha256 == want.scope)
        if is_queued:
            await self._directory.piece_queue.wait(peer)
        blob = await read_piece(storage.folder_of(folder, base) / file.name, file.size, want)
        local.record_blob(peer, run, want.stream, blob)
        return blob


async def provide_piece(jobs: Sequence[JobBase], peer: str, want: Want) -> Blob:
    """Return the piece that a neighbour requests, from any of this peer's `jobs` that may give it.
    Raises FetchFailed.
    """
    # While any job trains, serve one neighbour after the other, to leave bandwidth for rounds.
    is_queued = any(job.is_training for job in jobs)
    refusal = FetchFailed(LACKS)
    jobs_with_file = [job for job in jobs if job.pins(want.scope)]
    if any(job.is_gated for job in jobs_with_file):
        raise FetchFailed(GATED)
    for job in jobs_with_file:
        try:
            return await job.provide(peer, want, is_queued=is_queued)
        except FetchFailed as error:
            refusal = error
    raise refusal


def described(base: Base | None, config: Config) -> BaseDescription | None:
    """Describe a base for an owner who is asked to approve its job; None without a base."""
    if base is None:
        return None
    # Only a base with a `revision` is from the Hub.
    hub_addresses = [hub.address()] if config.bases.hub and base.revision else []
    others = ["your neighbours", *hub_addresses]
    if base.gated:
        others = [
            f"{address} with your own token, because it is gated" for address in hub_addresses
        ]
    is_here = storage.is_whole(config.bases_dir, base)
    return {
        "name": base.name,
        "size_bytes": base.size,
        "licence": base.licence,
        "origin": base.origin,
        "digest": base.digest,
        "sources": [] if is_here else ["a copy on this machine", *others],
        "lacks": libraries.lacking(base),
    }


def progress_of(arrival: Arrival) -> str:
    """Describe the progress of a download, as the reason why training has not started."""
    name = arrival.base.name
    size = megabytes(arrival.base.size)
    done = f"{100 * arrival.received // max(1, arrival.base.size)} % of {size}"
    if not arrival.source:
        so_far = f"{done} are here" if arrival.received else size
        return f"looking for a source of the base {name} ({so_far})"
    left = "" if (left_s := arrival.left_s) is None else f", about {duration(max(1, left_s))} left"
    return f"fetching the base {name} from {arrival.source}: {done}{left}"
