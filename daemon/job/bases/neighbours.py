"""Downloads a base from the neighbours, file by file and piece by piece.

Rules kept here:
- one neighbour is asked as long as it gives pieces in good time, so that a wrong file has only one
  sender to blame. Direct links are preferred to relayed links. Among equally good neighbours, each
  peer chooses in a different order, which spreads the load;
- a neighbour that has sent wrong bytes is reported, and not asked again for REFUSED_S: its user may
  repair a damaged copy.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import trio

from daemon.job.bases.partial_file import PartialFile
from daemon.job.bases.pieces import Asker
from daemon.job.state.local_peer import LocalPeer
from gossipd.bases.pin import Base
from gossipd.printable import printable
from overlay.transfer.data_link import FetchFailed

REFUSED_S = 3600.0
SLOW_S = 15.0  # after a piece that took longer than this, another neighbour is tried
WRONG = "it has sent other bytes than the job pins"


class FromNeighbours:
    """The download of one base into a folder. It goes on where it was interrupted."""

    def __init__(self, base: Base, folder: Path) -> None:
        self._base = base
        self._files = {
            file.name: PartialFile(folder / file.name, file.size, file.sha256)
            for file in base.files
        }
        # The names of the files that are complete and have the right hash.
        self._checked: set[str] = set()
        # By neighbour: how often it sent a slow piece, or some bytes of a wrong file that had
        # several senders. Neighbours with fewer setbacks are asked first.
        self._setbacks = Counter[str]()
        self.refused: dict[str, float] = {}  # when each neighbour was found to send wrong bytes
        self.answers: dict[str, str] = {}  # why each neighbour gave nothing in the last attempt

    @property
    def received(self) -> int:
        """The number of bytes that are on the disk."""
        return sum(file.received for file in self._files.values())

    async def scan_disk(self) -> None:
        """Find out how much of each file is already on the disk. Raises OSError."""
        for name, file in self._files.items():
            await trio.to_thread.run_sync(file.scan_disk)
            if file.received < file.size:
                self._checked.discard(name)

    async def attempt(self, local: LocalPeer, on_piece: Callable[[str], None]) -> bool:
        """Ask the neighbours for pieces until all files are complete and verified, or no neighbour
        gives more.

        Returns whether all files are verified. `on_piece` is called with the sender of each piece.
        Raises OSError.
        """
        self.answers = {}
        peer = ""  # the neighbour that is being asked; '' if the next piece needs a new choice
        askers: dict[str, Asker] = {}
        for name, file in self._files.items():
            while name not in self._checked:
                # The check empties a wrong file, so this loop fetches it again.
                if file.received == file.size:
                    await self._check(local, name)
                    # Even a right file can show that `peer` sent wrong bytes for an earlier copy.
                    if name not in self._checked or self._is_refused(peer):
                        peer = ""
                    continue
                peer = peer or self._next_neighbour(local)
                if not peer:
                    return False
                asker = askers.setdefault(peer, Asker(local.overlay, peer))
                began = trio.current_time()
                try:
                    data = await asker.piece(file.sha256, file.received, file.size - file.received)
                except FetchFailed as error:
                    self.answers[peer] = printable(str(error))
                    peer = ""
                    continue
                await trio.to_thread.run_sync(file.append, peer, data)
                on_piece(peer)
                if trio.current_time() - began > SLOW_S:
                    self._setbacks[peer] += 1
                    peer = ""
        return True

    async def _check(self, local: LocalPeer, name: str) -> None:
        """Verify a complete file, and report the neighbours that have sent wrong bytes."""
        result = await trio.to_thread.run_sync(self._files[name].check)
        if result.is_right:
            self._checked.add(name)
        self._setbacks.update(result.doubted)
        for peer in sorted(result.wrong):
            self.refused[peer] = trio.current_time()
            peer_name = local.name_of(peer)
            reason = (
                f"{peer_name} has sent other bytes for {name} of {self._base.name}"
                " than the job pins"
            )
            local.report("base.refused", {"peer": peer, "name": peer_name, "reason": reason})

    def _is_refused(self, peer: str) -> bool:
        return peer in self.refused and trio.current_time() < self.refused[peer] + REFUSED_S

    def _next_neighbour(self, local: LocalPeer) -> str:
        """Return the neighbour to ask next; '' if no neighbour is left."""
        overlay = local.overlay
        self.answers |= {peer: WRONG for peer in overlay.links if self._is_refused(peer)}
        candidates = [
            peer
            for peer in overlay.links
            if peer not in self.answers and not local.trust.blocks(peer)
        ]

        def rank(peer: str) -> tuple[int, bool, bytes]:
            tie_breaker = hashlib.sha256(f"{overlay.my_id} {peer}".encode()).digest()
            return self._setbacks[peer], overlay.links[peer].way == "relayed", tie_breaker

        return min(candidates, key=rank, default="")
