"""The files with the hashes of a site's records, for each state that its owner has approved.

A state has a file for its rows, and one for its cells. It lacks the second if release 0.4.0 has
stored it, or if it is from a backup of 0.5.0. All jobs of a peer share them. Only learners
understand their content (`gossipd_study.statistics.repeats.record_hashes`). All methods may raise
OSError.
"""

from __future__ import annotations

import re
import time
from dataclasses import dataclass
from pathlib import Path

from daemon.storage.record_hashes import APPROVED_RECORDS
from gossipd.system.files import remove, whole_file
from gossipd.system.private import make_private_folder

FOLDER = APPROVED_RECORDS
CELLS = ".cells"
NAME = re.compile(r"(?P<at_ns>[0-9]+)-(?P<job>[0-9a-f]*)-(?P<digest>[0-9a-f]+)\.npz")
# Overflow rule: the oldest states go, but not the newest of a job. They pass through the daemon's
# memory, and a row takes about 12 bytes and one for each column.
MAX_STATES = 64
MAX_BYTES = 16 << 20


@dataclass(frozen=True, slots=True)
class State:
    """One approved state of the records."""

    path: Path  # the file of its rows
    approved_at: float
    job: str
    digest: str
    is_own: bool  # whether the job that asks has stored it

    @property
    def cells_path(self) -> Path:
        return self.path.with_suffix(CELLS)

    def read(self) -> tuple[bytes, bytes]:
        """Return both files; the second is empty if it is missing."""
        of_cells = self.cells_path.read_bytes() if self.cells_path.exists() else b""
        return self.path.read_bytes(), of_cells


class RecordStates:
    """The approved states, as the job with this id uses them."""

    def __init__(self, peer_dir: Path, job: str) -> None:
        self._folder = peer_dir / FOLDER
        self._job = job

    def newest_first(self) -> list[State]:
        """List the states of all jobs."""
        states = []
        for path in sorted(self._folder.glob("*.npz"), reverse=True):
            if name := NAME.fullmatch(path.name):
                job = name["job"]
                approved_at = int(name["at_ns"]) / 1e9
                states.append(State(path, approved_at, job, name["digest"], job == self._job))
        return states

    def has_own(self) -> bool:
        """Whether this job has stored a state."""
        return any(state.is_own for state in self.newest_first())

    def add(self, digest: str, of_rows: bytes, of_cells: bytes) -> None:
        """Store each file of a state atomically, unless this job has it already."""
        make_private_folder(self._folder)
        paths = [
            state.path for state in self.newest_first() if state.is_own and state.digest == digest
        ]
        if paths and paths[0].with_suffix(CELLS).exists():
            return
        at_ns = time.time_ns()
        while any(self._folder.glob(f"{at_ns:020}-*")):  # Windows' clock ticks every 16 ms
            at_ns += 1
        path = paths[0] if paths else self._folder / f"{at_ns:020}-{self._job}-{digest}.npz"
        # Equal digests do not mean an equal order of rows, so both files are of one reading.
        for target, content in ((path, of_rows), (path.with_suffix(CELLS), of_cells)):
            partial = self._folder / f"{self._job}.part"
            with whole_file(target, sync="contents", unfinished=partial) as file:
                file.write(content)
        self._drop_oldest()

    def _drop_oldest(self) -> None:
        size_bytes = 0
        jobs_kept = set()
        for count, state in enumerate(self.newest_first(), 1):
            paths = [path for path in (state.cells_path, state.path) if path.exists()]
            size_bytes += sum(path.stat().st_size for path in paths)
            if state.job in jobs_kept and (count > MAX_STATES or size_bytes > MAX_BYTES):
                for path in paths:
                    remove(path)
            jobs_kept.add(state.job)
