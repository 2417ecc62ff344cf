"""Downloads one base: decides which source to try next, and tracks the progress.

Theory of operation. An attempt first looks on this machine: in the peer's own directory of bases,
the owner's folders and Hugging Face's cache. Then it asks the neighbours. The Hugging Face Hub
comes last, after the neighbours have given nothing for NEIGHBOURS_S, because a lost link or a
neighbour that still fetches the base itself is usually back by then. For a gated base, no
neighbour is asked or waited for.
"""

from __future__ import annotations

import errno
import math
import shutil
from collections import deque
from functools import partial
from pathlib import Path

import trio

from daemon.config.settings import Config
from daemon.job.bases.from_hub import cache_of, from_hub
from daemon.job.bases.neighbours import FromNeighbours
from daemon.job.bases.pieces import COMING
from daemon.job.state.local_peer import LocalPeer
from gossipd.bases import hub, libraries, storage
from gossipd.bases.pin import Base, BaseError, megabytes
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy

NEIGHBOURS_S = 15.0  # how long the neighbours may give nothing before the Hub is tried
MACHINE_RETRY_S = 30.0  # a search on this machine may hash gigabytes
HUB_RETRY_S = 300.0  # the pause after a failed download from the Hub
SPARE_BYTES = 50_000_000  # this much disk space must stay free, for the database and checkpoints
SPEED_S = 20.0  # the remaining time is estimated from the speed in this many recent seconds
MAX_NAMED = 3  # a message names at most this many neighbours
HERE = "this machine"  # the `source` of a base that needed no download


class Arrival:
    """The download of one base. All jobs with this base share it, and hold `lock` during an
    attempt.

    - `is_whole`: whether the base is complete on this peer's disk.
    - `source`: where bytes come from now, or where the complete base came from; '' if unknown.
    - `received`: the number of bytes so far.
    - `problem`: why no bytes arrive; empty if there is no problem.
    - `needs_owner`: true if waiting will not solve that problem.
    """

    def __init__(self, base: Base, folder: Path) -> None:
        """`folder` is the peer's directory of bases."""
        self.base = base
        self._folder = folder
        self.lock = trio.Lock()
        self.neighbours = FromNeighbours(base, storage.partial_of(folder, base))
        self.is_whole = False
        self.source = ""
        self.received = 0
        self.problem = NO_MESSAGE
        self.needs_owner = False
        # Recent pairs of a time and the value of `received` at that time.
        self._progress_samples: deque[tuple[float, int]] = deque()
        # When the wait of NEIGHBOURS_S last began.
        self._wait_began_at = trio.current_time()
        # When this machine and the Hub were last tried in vain.
        self._machine_at = -math.inf
        self._hub_at = -math.inf
        self._hub_error = ""

    @property
    def left_s(self) -> float | None:
        """The estimated time until the base is here, None while no bytes come."""
        if self.is_whole or len(self._progress_samples) < 2:
            return None
        (began, before) = self._progress_samples[0]
        (now, after) = self._progress_samples[-1]
        return (self.base.size - after) * (now - began) / max(1, after - before)

    @property
    def is_coming(self) -> bool:
        """Whether bytes arrive."""
        return bool(self._progress_samples)

    def retry_now(self) -> None:
        """Try all sources at the next attempt, because the owner has changed a setting."""
        self._machine_at = -math.inf
        self._hub_at = -math.inf

    async def attempt(self, local: LocalPeer, config: Config, *, is_own: bool) -> None:
        """Try the sources that are due, with the neighbours and the settings of one job.

        `is_own` is true if this peer has submitted that job. It then does not wait for neighbours.
        """
        # A peer that trains needs the libraries that load the base. The owner must install them.
        if config.learner.enabled and (lack := libraries.lacking(self.base)):
            self.problem = Message(lack)
            self.needs_owner = True
            return
        try:
            if await self._from_machine(config) or await self._from_others(local, config, is_own):
                # Delete the partial download and the Hub client's cache; `True` ignores errors.
                for leftover in (storage.partial_of, cache_of):
                    path = leftover(self._folder, self.base)
                    await trio.to_thread.run_sync(shutil.rmtree, path, True)
                self.is_whole = True
                self.received = self.base.size
                self.problem = NO_MESSAGE
            # This attempt found no missing library and no disk error, so an earlier problem of that
            # kind is solved.
            if self.needs_owner:
                self.problem = NO_MESSAGE
                self.needs_owner = False
        except OSError as error:
            self.problem = self._disk_problem(error)
            self.needs_owner = True
        finally:
            # No bytes arrive between two attempts.
            self._progress_samples.clear()
            self.source = self.source if self.is_whole else ""

    async def _from_machine(self, config: Config) -> bool:
        """Search this machine for a copy, if a search is due. Returns whether the base is here."""
        if trio.current_time() < self._machine_at + MACHINE_RETRY_S:
            return False
        if not storage.is_whole(self._folder, self.base):
            await self._scan_disk()
        # `storage.take` searches, and raises BaseError if it finds no complete copy.
        take = partial(storage.take, self._folder, self.base, map(Path, config.bases.folders))
        try:
            await trio.to_thread.run_sync(take, abandon_on_cancel=True)
        except BaseError:
            self._machine_at = trio.current_time()
            return False
        self.source = HERE
        return True

    async def _scan_disk(self) -> None:
        """Count the bytes that are on the disk already. Raises OSError if the rest does not fit."""
        await self.neighbours.scan_disk()
        self.received = self.neighbours.received
        self._check_space(self.base.size - self.received)

    async def _from_others(self, local: LocalPeer, config: Config, is_own: bool) -> bool:
        """Ask the neighbours, and then the hub. Returns whether the base is complete."""
        neighbours = self.neighbours
        await self._scan_disk()
        if self.base.gated:
            return await self._from_last_source(local, config)

        def on_piece(peer: str) -> None:
            self._wait_began_at = trio.current_time()
            self._on_progress(local.name_of(peer), neighbours.received)

        if await neighbours.attempt(local, on_piece):
            try:
                await trio.to_thread.run_sync(storage.finish, self._folder, self.base)
            except BaseError:  # a file was changed after its check; it will be fetched again
                return False
            self.source = self.source or HERE  # no source: all pieces were on the disk already
            return True
        # The base is still incomplete. A neighbour that answers COMING is fetching it, and will
        # have pieces soon. So that answer restarts the wait of NEIGHBOURS_S, as a piece does.
        self.source = ""
        self.received = neighbours.received
        self._progress_samples.clear()
        if COMING in neighbours.answers.values():
            self._wait_began_at = trio.current_time()
            self.problem = NO_MESSAGE
        if not is_own and trio.current_time() < self._wait_began_at + NEIGHBOURS_S:
            return False
        return await self._from_last_source(local, config)

    async def _from_last_source(self, local: LocalPeer, config: Config) -> bool:
        """Try the hub if that is allowed. If it fails, record that no source is left."""
        # Only a base with a `revision` is from the Hub.
        if config.bases.hub and self.base.revision and await self._from_hub():
            return True
        self.problem = self._no_source(local, config)
        self.needs_owner = False
        return False

    async def _from_hub(self) -> bool:
        """Return whether the Hub has given the base. Raises OSError if the disk is too full."""
        if trio.current_time() < self._hub_at + HUB_RETRY_S:
            return False
        # Twice the size, because the files are copied out of the Hub client's cache.
        self._check_space(2 * self.base.size)
        try:
            await from_hub(self._folder, self.base, partial(self._on_progress, hub.address()))
        except BaseError as error:
            self._hub_at = trio.current_time()
            self._hub_error = str(error)
            return False
        self.source = hub.address()
        return True

    def _on_progress(self, source: str, received: int) -> None:
        """Note that `received` bytes are here in total, and that the newest came from `source`."""
        now = trio.current_time()
        samples = self._progress_samples
        # The old samples say nothing about the speed of another source, or of a new start.
        if source != self.source or received < self.received:
            samples.clear()
        self.source = source
        self.received = received
        self.problem = NO_MESSAGE
        self.needs_owner = False
        samples.append((now, received))
        while len(samples) > 2 and samples[0][0] < now - SPEED_S:
            samples.popleft()

    def _check_space(self, needed: int) -> None:
        if needed and shutil.disk_usage(self._folder).free < needed + SPARE_BYTES:
            raise OSError(errno.ENOSPC, "")

    def _disk_problem(self, error: OSError) -> Message:
        base = f"the base {self.base.name} ({megabytes(self.base.size)})"
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            return Message(
                f"the disk of {self._folder} is too full for {base}",
                Remedy(
                    "free some space (gossipctl model list, model delete), and the download goes"
                    " on",
                    page="free some space, and the download goes on",
                ),
            )
        return Message(f"{base} cannot be stored: {error}", f"let gossipd write to {self._folder}")

    def _no_source(self, local: LocalPeer, config: Config) -> Message:
        answers = sorted(
            f"{local.name_of(peer)}: {why}" for peer, why in self.neighbours.answers.items()
        )
        if len(answers) > MAX_NAMED:
            answers[MAX_NAMED:] = [f"and {len(answers) - MAX_NAMED} more"]
        asked = ", ".join(answers) or "there is none"
        if not self.base.revision:
            hub_reason = "it is not from a hub"
        elif not config.bases.hub:
            hub_reason = "bases.hub forbids a download"
        else:
            hub_reason = f"its download failed ({self._hub_error})"
        if self.base.gated:
            advice = self.base.way_through_gate
            if self.base.revision:
                advice += " as the user that runs gossipd"
            return Message(
                f"the base {self.base.name} is gated, so no peer passes it on, and {hub_reason}",
                Remedy(
                    f"{advice}, or name the folder of your own copy in bases.folders"
                    f" in {config.file}",
                    page=f"{ASK_OPERATOR} to get access to it",
                ),
            )
        return Message(
            f"no neighbour gives the base {self.base.name} ({asked}), and {hub_reason}",
            Remedy(
                "wait for a peer that has it, or copy its files here and name their folder in"
                f" bases.folders in {config.file}",
                page=f"wait for a site that has it, or {ASK_OPERATOR} to copy it here",
            ),
        )
