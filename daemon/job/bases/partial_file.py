"""Stores one file of a base during its download, and finds out who has sent wrong bytes.

Theory of operation. The job lists only the hash of each whole file, so wrong bytes are noticed only
when a file is complete. If one neighbour has sent the whole file, that neighbour is the cause.
Otherwise the hash of each sender's range is kept, and compared with the same range of the right
file once the right file has been downloaded.

Rules kept here:
- the file only grows at its end, so its length says where to go on, also after a restart;
- no neighbour is blamed for bytes from before a restart: a power cut may have damaged them.

All methods use the disk, so call them in a thread. They raise OSError.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace
from pathlib import Path

BLOCK_BYTES = 1 << 20
EARLIER = ""  # stands for the unknown sender of the bytes from before a restart
MAX_DOUBTED = 1000  # how many ranges of wrong copies are kept; overflow rule: forget the oldest


@dataclass(frozen=True, slots=True)
class _Range:
    """A range of the file's bytes, with the neighbour that sent it."""

    sender: str
    begin: int
    end: int
    sha256: str = ""


@dataclass(frozen=True, slots=True)
class Checked:
    """The result of a file's check.

    - `is_right`: whether the file has the expected hash.
    - `wrong`: the neighbours that have certainly sent wrong bytes.
    - `doubted`: the senders of a wrong file that had several, so that any of them may be the cause.
    """

    is_right: bool
    wrong: frozenset[str] = frozenset()
    doubted: frozenset[str] = frozenset()


class PartialFile:
    """A file that will have `size` bytes and the hash `sha256`, and has `received` bytes so far."""

    def __init__(self, path: Path, size: int, sha256: str) -> None:
        self.path = path
        self.size = size
        self.sha256 = sha256
        self.received = 0
        self._ranges: list[_Range] = []
        # The ranges of earlier, wrong copies of the file, with their hashes.
        self._doubted: list[_Range] = []

    def scan_disk(self) -> None:
        """Read the file's length from the disk, so that the download resumes there."""
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self.path.touch()
        if (size_on_disk := self.path.stat().st_size) > self.size:
            self._empty()
        elif size_on_disk != self.received:
            self.received = size_on_disk
            self._ranges = [_Range(EARLIER, 0, size_on_disk)]

    def append(self, sender: str, data: bytes | memoryview) -> None:
        """Add the next bytes."""
        with self.path.open("r+b") as file:
            file.seek(self.received)
            file.write(data)
        begin = self.received
        self.received = self.received + len(data)
        if self._ranges and self._ranges[-1].sender == sender:
            begin = self._ranges.pop().begin
        self._ranges.append(_Range(sender, begin, self.received))

    def check(self) -> Checked:
        """Compare the complete file with its hash. A wrong file is emptied, so that its download
        begins again.
        """
        if self._hash(0, self.size) == self.sha256:
            # The right file shows which ranges of the earlier, wrong copies differed from it.
            doubted = self._doubted
            self._doubted = []
            wrong = {
                sent.sender for sent in doubted if self._hash(sent.begin, sent.end) != sent.sha256
            }
            return Checked(True, frozenset(wrong))
        senders = frozenset(sent.sender for sent in self._ranges)
        if len(senders) <= 1:
            self._empty()
            return Checked(False, wrong=senders - {EARLIER})
        ranges_with_sender = [sent for sent in self._ranges if sent.sender != EARLIER]
        self._doubted += [
            replace(sent, sha256=self._hash(sent.begin, sent.end)) for sent in ranges_with_sender
        ]
        del self._doubted[:-MAX_DOUBTED]
        self._empty()
        return Checked(False, doubted=senders - {EARLIER})

    def _empty(self) -> None:
        self.path.write_bytes(b"")
        self.received = 0
        self._ranges = []

    def _hash(self, begin: int, end: int) -> str:
        digest = hashlib.sha256()
        with self.path.open("rb") as file:
            file.seek(begin)
            for at in range(begin, end, BLOCK_BYTES):
                digest.update(file.read(min(BLOCK_BYTES, end - at)))
        return digest.hexdigest()
