"""Downloads the final model of a run that has ended without this peer, and serves such models.

A script goes through the runs of its experiment in order. So a script that joins late, or comes
back after a crash, asks for runs that the others have already finished.

Rules kept here:
- only runs of the current experiment are given. The caller of `provide` has checked that the member
  may get the current run's model;
- a donor gives what any member could fetch from it at that run's end: the common final model or, in
  a job without a merge, the donor's own model;
- the leader is asked first, because the peers' models may differ, and the leader's script has gone
  on with the leader's;
- in a job with a robust rule, no model is given or fetched, because its donor may be Byzantine;
- a donor never gives a model that its user has imported from a file, or a model that is not final.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import replace
from pathlib import Path

import trio

from daemon.job.exchange.downloads import SILENT_DONOR_S
from daemon.job.exchange.inbox import NEWEST
from daemon.job.posting.board import JobBoard
from daemon.job.posting.posted_job import PostedJob, digest_of
from daemon.job.scripts.experiments import Experiments
from daemon.job.state.contribution import read_tally
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.run_table import Outcome, job_key
from daemon.job.state.waiting import copying_s
from gossipd.system.files import remove
from learner.job.reading import job_from_json
from learner.job.settings import Experiment, Job
from learner.metadata.checkpoint_metadata import NoCheckpoint, checkpoint_files
from learner.metadata.final_weights import (
    RECEIVED,
    read_final_weights,
    sha256_of,
    write_received,
)
from overlay.identity.ids import short
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer, Want

log = logging.getLogger("gossipd.train")

# A model is requested under the stream name "earlier NAME", with the run's name.
STREAM = "earlier"


def why_not_shared(job: Job) -> str:
    """Say why no peer gives the model of an earlier run of this job; '' if they do."""
    return "with a robust rule no single neighbour is trusted" if job.robust.active else ""


class MissedRuns:
    """Gives and fetches the final models of the current experiment."""

    def __init__(
        self,
        local: LocalPeer,
        board: JobBoard,
        experiments: Experiments,
        path_of: Callable[[str], Path],
    ) -> None:
        """`path_of(name)` returns a path among the job's checkpoints. For a version's id, that is
        the folder of its checkpoints. Downloaded models lie beside these folders, under names that
        begin with RECEIVED.
        """
        self._local = local
        self._board = board
        self._experiments = experiments
        self._checkpoint_path = path_of
        self._experiment = 0  # the number of the last experiment that `on_posted` has seen

    async def provide(self, want: Want) -> tuple[str, Blob]:
        """Serve a neighbour's request for an earlier run. Returns the id of the run's version, and
        its model. Raises FetchFailed.
        """
        posted = self._board.posted
        if posted is None or why_not_shared(posted.job):
            raise FetchFailed("this peer gives no model of an earlier run")
        wanted = replace(posted.job.experiment, run=want.stream.partition(" ")[2])
        version = self._experiments.finished_version(wanted)
        if not version:
            raise FetchFailed("this run has not ended here")
        tally = read_tally(self._local.store, version)
        if tally is not None and tally.is_replaced:  # the owner has imported another model
            raise FetchFailed("this run's model was replaced here")
        folder = self._checkpoint_path(version)
        try:
            metadata, weights = await trio.to_thread.run_sync(read_final_weights, folder)
        except (OSError, NoCheckpoint):
            raise FetchFailed("this run's checkpoint cannot be read") from None
        if not _may_share(metadata.job, posted):
            raise FetchFailed("this run had other settings")
        outcome = self._local.run_table.final_outcome_of(version)
        if outcome is not None and not await _is_final(weights, outcome):
            raise FetchFailed("this run's final model is not stored here")
        return version, Blob(version=metadata.round, layout=metadata.layout, weight=0, data=weights)

    def received(self, wanted: Experiment) -> str:
        """Return the file name under which the learner finds a run's downloaded model; ''
        if it has not been downloaded.
        """
        path = self._download_path(wanted)
        return path.name if path.exists() else ""

    async def fetch(self, name: str, *, max_bytes: int) -> bool:
        """Ask the neighbours for the model of the run `name`, and store it. Returns whether it has
        arrived. Raises OSError."""
        posted = self._board.posted
        if posted is None:
            return False
        for peer in self._donors(posted):
            if (download := await self._download(peer, posted, name, max_bytes)) is not None:
                wanted = replace(posted.job.experiment, run=name)
                await trio.to_thread.run_sync(
                    write_received, self._download_path(wanted), *download
                )
                return True
        return False

    @contextlib.asynccontextmanager
    async def fetched_final(self, version: str, outcome: Outcome) -> AsyncIterator[Path | None]:
        """Download the final model of a run that has ended here, to repair its checkpoint, and
        yield the path of a temporary file with it.

        Yields None if no neighbour has given a model with the hash in `Outcome`. Raises OSError.
        """
        path = self._checkpoint_path(f"{RECEIVED}final")
        try:
            download = await self._download_final(version, outcome)
            if download is not None:
                await trio.to_thread.run_sync(write_received, path, *download)
            yield None if download is None else path
        finally:
            remove(path)

    async def _download_final(
        self, version: str, outcome: Outcome
    ) -> tuple[str, memoryview] | None:
        """Return the first result of `_download` that has the hash in `outcome`, or None."""
        posted = self._board.posted
        stored = self._local.run_table.get(job_key(version))
        if posted is None or not stored:
            return None
        experiment = job_from_json(stored, source="the run's job").experiment
        if experiment.number != posted.job.experiment.number:
            return None
        # The model cannot be larger than this peer's own checkpoint of that run.
        max_bytes = checkpoint_files(self._checkpoint_path(version))[0].stat().st_size
        for peer in self._donors(posted):
            download = await self._download(peer, posted, experiment.run, max_bytes)
            if download is None:
                continue
            _, weights = download
            if await _is_final(weights, outcome):
                return download
        return None

    def _donors(self, posted: PostedJob) -> Iterator[str]:
        """Yield the neighbours to ask. One that has lost its link meanwhile is skipped."""
        local = self._local
        if not posted.job.experiment.number or why_not_shared(posted.job):
            return
        leader = posted.brief()["author"]
        for peer in sorted(local.overlay.links, key=lambda peer: (peer != leader, peer)):
            if peer in local.overlay.links and not local.ignores(peer):
                yield peer

    async def _download(
        self, peer: str, posted: PostedJob, name: str, max_bytes: int
    ) -> tuple[str, memoryview] | None:
        """Download a run's model from a neighbour. Returns the digest of its tensors' layout and
        its weights; None if the neighbour gives no model, or sends nothing for SILENT_DONOR_S.
        """

        def check(offer: Offer) -> None:
            if offer.size_bytes > max_bytes:
                raise FetchFailed("its model is larger than the script's")

        def on_progress(received: int, size: int) -> None:
            silence.deadline = trio.current_time() + SILENT_DONOR_S

        with trio.move_on_after(SILENT_DONOR_S + copying_s(max_bytes)) as silence:
            try:
                offer, weights = await self._local.overlay.fetch(
                    peer, posted.run, f"{STREAM} {name}", NEWEST, check=check, progress=on_progress
                )
            except FetchFailed as error:
                log.debug("no model of the run %r from %s: %s", name, short(peer), error)
            else:
                return offer.layout, weights
        return None

    def on_posted(self, posted: PostedJob) -> None:
        """When an experiment begins, delete the downloaded models of all others."""
        number = posted.job.experiment.number
        if number in (0, self._experiment):
            return
        self._experiment = number
        for path in self._checkpoint_path(RECEIVED).parent.glob(f"{RECEIVED}*"):
            if not path.name.startswith(f"{RECEIVED}{number}-"):
                with contextlib.suppress(OSError):  # a leftover file only uses disk space
                    path.unlink()

    def _download_path(self, wanted: Experiment) -> Path:
        return self._checkpoint_path(f"{RECEIVED}{wanted.number}-{digest_of(str(wanted))}")


async def _is_final(weights: memoryview, outcome: Outcome) -> bool:
    """Only the tensors that the peers share are hashed."""
    sha256 = await trio.to_thread.run_sync(sha256_of, weights, outcome.shared_ranges)
    return sha256 == outcome.shared_sha256


def _may_share(text: str, posted: PostedJob) -> bool:
    """Whether the model of an earlier job, which `text` has as JSON, may be given now. It may not
    if that job had a robust rule, or if the current job gives its results to further members.
    """
    earlier = job_from_json(text, source="the checkpoint's job")
    new_recipients = posted.job.study.recipients_beyond(earlier.study.recipients)
    return not (new_recipients or why_not_shared(earlier))
