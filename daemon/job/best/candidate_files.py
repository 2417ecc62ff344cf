"""Gives, fetches and deletes the files of a run's candidates (`learner.protocol.candidates`).

A file has only a joint model's weights, and no metric. It is checked against its name on arrival.
"""

from __future__ import annotations

import contextlib
import hashlib
import logging
import re
from collections.abc import Container, Iterable
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import trio

from daemon.job.exchange.downloads import SILENT_DONOR_S
from daemon.job.exchange.inbox import NEWEST
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.waiting import copying_s
from gossipd.system.files import remove, whole_file
from gossipd.system.scratch import Scratch
from learner.protocol.candidates import FOLDER
from overlay.identity.ids import short
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer

log = logging.getLogger("gossipd.train")

STREAM = "candidate"  # a file is requested as "candidate SHA256"


class CandidateFiles:
    """The candidates' files of one run at this peer."""

    def __init__(self, local: LocalPeer, folder: Path, *, layout: str, size_bytes: int) -> None:
        """`folder` holds the run's checkpoints. `size_bytes` is the size of each file."""
        self.active_at = trio.current_time()
        """The Trio time at which a transfer was last asked for, or has made progress."""
        self._local = local
        self._run = folder.name
        self._folder = folder / FOLDER
        self._scratch = Scratch(folder.parent)
        self._layout = layout
        self._size_bytes = size_bytes
        # The learner could shrink a file, so a copy is sent (`gossipd.system.scratch`). All
        # transfers of a file share one, which ends with the last of them.
        self._copies: WeakValueDictionary[str, Any] = WeakValueDictionary()
        self._copying = trio.Lock()
        for unfinished in self._folder.glob(".*"):  # of a learner or a daemon that was killed
            self.delete(unfinished.name)

    def has(self, sha256: str) -> bool:
        return (self._folder / sha256).is_file()

    def delete(self, name: str) -> None:
        with contextlib.suppress(OSError):  # a leftover file only uses disk space
            remove(self._folder / name)

    def keep_only(self, kept: Container[str]) -> None:
        for path in self._folder.glob("*"):
            if re.fullmatch("[0-9a-f]{64}", path.name) and path.name not in kept:
                self.delete(path.name)

    async def provide(self, sha256: str, *, round: int) -> Blob:
        """Serve a file that this peer's ballot lists. Raises FetchFailed."""
        self.active_at = trio.current_time()
        async with self._copying:
            if (copy := self._copies.get(sha256)) is None:
                try:
                    # A slice of a view keeps only the object behind it alive.
                    copy = (await trio.to_thread.run_sync(self._read, sha256)).obj
                except OSError:
                    raise FetchFailed("this candidate cannot be read") from None
                self._copies[sha256] = copy
        return Blob(version=round, layout=self._layout, weight=0, data=memoryview(copy))

    def _read(self, sha256: str) -> memoryview:
        with (self._folder / sha256).open("rb") as file:
            return self._scratch.read(file, self._size_bytes)

    async def fetch(self, sha256: str, donors: Iterable[str]) -> bool:
        """Download a file from a neighbour among `donors`. Returns whether it has arrived. Raises
        OSError."""
        overlay = self._local.overlay
        for peer in donors:
            if peer not in overlay.links:
                continue
            data = await self._download(peer, sha256)
            if data is not None and await trio.to_thread.run_sync(self._store, sha256, data):
                return True
        return False

    async def _download(self, peer: str, sha256: str) -> memoryview | None:
        def check(offer: Offer) -> None:
            if offer.size_bytes != self._size_bytes:
                raise FetchFailed("its model has another size")

        def on_progress(received: int, size: int) -> None:
            self.active_at = trio.current_time()
            silence.deadline = self.active_at + SILENT_DONOR_S

        with trio.move_on_after(SILENT_DONOR_S + copying_s(self._size_bytes)) as silence:
            try:
                _, data = await self._local.overlay.fetch(
                    peer, self._run, f"{STREAM} {sha256}", NEWEST, check=check, progress=on_progress
                )
            except FetchFailed as error:
                log.info("no candidate for the best model from %s: %s", short(peer), error)
            else:
                return data
        return None

    def _store(self, sha256: str, data: memoryview) -> bool:
        if hashlib.sha256(data).hexdigest() != sha256:
            return False
        self._folder.mkdir(parents=True, exist_ok=True)
        # The learner may be writing the same model, with the default name for an unfinished file.
        with whole_file(
            self._folder / sha256, private=True, unfinished=self._folder / ".fetched"
        ) as file:
            file.write(data)
        return True
