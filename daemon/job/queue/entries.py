"""Stores the entries of a job's queue, each with a copy of its code and a log.

The owner may edit the script for the next entry while earlier ones wait. So an entry runs the code
as it was when the entry was added: in its place if that is unchanged, and otherwise from the copy.
"""

from __future__ import annotations

import contextlib
import json
from pathlib import Path
from typing import Any, Literal

import msgspec

from daemon.storage.job_store import JobStore
from gossipd.script.runs.code import ScriptCode, read_code
from gossipd.script.runs.config_values import FRESH, QUEUED, SET, START
from gossipd.system.files import remove_tree

KEY = "queue"
FORMAT = 1
MAX_WAITING = 200  # Overflow rule: a further entry is refused
MAX_ENDED = 100  # Overflow rule: the oldest is forgotten, with its log

Ending = Literal["finished", "failed", "cancelled"]


class Entry(msgspec.Struct, kw_only=True):
    """One experiment in the queue."""

    number: int = 0
    command: list[str]
    folder: str  # in which the command runs
    script: str  # the word of the command that is the script's file
    digest: str = ""  # of its code when it was added
    main: str = ""  # the script's name in the copy
    values: dict[str, str | None] = {}  # as with --set
    start: dict[str, Any] = {}  # as from script.prepare
    is_fresh: bool = False
    # With `is_fresh`: the job's version at the first start, so that a second start continues.
    fresh_after: int | None = None
    runs: list[str] = []  # the ids of those to which its script has attached
    ending: Ending | None = None
    reason: str = ""  # why it has failed

    def variables(self) -> dict[str, str]:
        """Return the variables in which the script gets the flags of `gossipd run`."""
        variables = {SET: json.dumps(self.values), START: json.dumps(self.start), QUEUED: "1"}
        if self.fresh_after is not None:
            variables[FRESH] = str(self.fresh_after)
        return variables


class _Stored(msgspec.Struct, kw_only=True):
    format: int = FORMAT
    last_number: int = 0
    entries: list[Entry] = []


class Entries:
    """The entries of one job, the oldest first."""

    def __init__(self, store: JobStore, data_dir: Path) -> None:
        self._store = store
        self._folder = data_dir.absolute() / "queue"
        self._stored = msgspec.json.decode(store.get(KEY, "{}"), type=_Stored)

    @property
    def all(self) -> list[Entry]:
        """The ended entries that are remembered, and the open ones."""
        return self._stored.entries

    @property
    def open(self) -> list[Entry]:
        """The entries that have not ended. Only the first can be running."""
        return [entry for entry in self.all if entry.ending is None]

    def add(self, entry: Entry, code: ScriptCode) -> None:
        """Give an entry its number, and store it. Raises OSError or StoreFailed."""
        entry.number = self._stored.last_number + 1
        entry.digest = code.digest
        entry.main = code.main
        _remove(self._folder_of(entry))  # left by an attempt that has failed
        self._folder.mkdir(mode=0o700, exist_ok=True)
        for name, data in code.files.items():
            file = self._copy_of(entry) / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(data)
        stored = _Stored(last_number=entry.number, entries=[*self.all, entry])
        self._store.put({KEY: msgspec.json.encode(stored).decode()}, durable=True)
        self._stored = stored

    def end(self, entry: Entry, ending: Ending, reason: str = "") -> None:
        """Mark an entry as ended, and delete what is no longer needed. Call `as_stored` then."""
        entry.ending = ending
        entry.reason = reason
        _remove(self._copy_of(entry))
        for old in [other for other in self.all if other.ending is not None][:-MAX_ENDED]:
            self.all.remove(old)
            _remove(self._folder_of(old))

    def as_stored(self) -> dict[str, str]:
        """Return the values for the store, after an entry has changed."""
        return {KEY: msgspec.json.encode(self._stored).decode()}

    def command_of(self, entry: Entry) -> list[str]:
        """Return the command that runs an entry's code. This reads files."""
        with contextlib.suppress(OSError):
            if read_code(Path(entry.folder, entry.script)).digest == entry.digest:
                return entry.command
        copy = str(self._copy_of(entry) / entry.main)
        return [copy if word == entry.script else word for word in entry.command]

    def log_of(self, entry: Entry) -> Path:
        """Return the file with the output of an entry's script."""
        return self._folder_of(entry) / "script.log"

    def _copy_of(self, entry: Entry) -> Path:
        return self._folder_of(entry) / "code"

    def _folder_of(self, entry: Entry) -> Path:
        return self._folder / str(entry.number)


def _remove(folder: Path) -> None:
    with contextlib.suppress(OSError):
        remove_tree(folder)
