"""Stores one file of a base (a pretrained model) during its download. If the file's hash is wrong
at the end, this module finds the neighbour that sent the wrong bytes.

Theory of operation. The job pins whole files, so wrong bytes show only at a file's end. If one
neighbour has sent all of it, that neighbour is the cause. Otherwise the hash of each sender's range
is kept, and compared with the same range of the right file once that has arrived.

Rules kept here:
- the file only grows at its end, so its length says where to go on, also after a restart;
- no neighbour is blamed for bytes from before a restart: a power cut may have damaged them.

All methods use the disk, and so belong into a thread. They raise OSError.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace
from pathlib import Path

BLOCK_BYTES = 1 << 20
EARLIER = ""  # in place of a sender
MAX_DOUBTED = 1000  # ranges; overflow rule: the oldest are forgotten


@dataclass(frozen=True, slots=True)
class _Range:
    sender: str
    begin: int
    end: int
    sha256: str = ""


@dataclass(frozen=True, slots=True)
class Checked:
    """The result of a file's check. The neighbours in `wrong` have certainly sent wrong bytes.
    Those in `doubted` have sent parts of a wrong file, so they may have."""

    is_right: bool
    wrong: frozenset[str] = frozenset()
    doubted: frozenset[str] = frozenset()


class PartialFile:
    """A file that will have `size` bytes with the hash `sha256`; `received` of them are here."""

    def __init__(self, path: Path, size: int, sha256: str) -> None:
        self.path = path
        self.size = size
        self.sha256 = sha256
        self.received = 0
        self._ranges: list[_Range] = []
        self._doubted: list[_Range] = []  # of copies that were wrong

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
        """Compare the complete file with its hash. A wrong one begins again."""
        if self._hash(0, self.size) == self.sha256:
            doubted = self._doubted
            self._doubted = []
            wrong = {
                part.sender for part in doubted if self._hash(part.begin, part.end) != part.sha256
            }
            return Checked(True, frozenset(wrong))
        senders = frozenset(part.sender for part in self._ranges)
        if len(senders) > 1:
            known = [part for part in self._ranges if part.sender != EARLIER]
            self._doubted += [
                replace(part, sha256=self._hash(part.begin, part.end)) for part in known
            ]
            del self._doubted[:-MAX_DOUBTED]
        self._empty()
        if len(senders) > 1:
            return Checked(False, doubted=senders - {EARLIER})
        return Checked(False, wrong=senders - {EARLIER})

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
