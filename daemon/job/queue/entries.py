"""Stores the entries of a job's queue, each with a copy of its code and a log.

The owner may edit the script for the next entry while earlier ones wait. So an entry runs the code
as it was when the entry was added: in its place if that is unchanged, and otherwise from the copy.

Rules kept here:
- a failed entry keeps its copy, so that it can be queued again;
- files are deleted only after the store has the change that outdates them. So an entry that a
  restarted daemon finds open still has its code.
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
    """The entries of one job, in the order in which they were queued."""

    def __init__(self, store: JobStore, data_dir: Path) -> None:
        self._store = store
        self._folder = data_dir.absolute() / "queue"
        self._stored = msgspec.json.decode(store.get(KEY, "{}"), type=_Stored)
        self._saved = msgspec.json.encode(self._stored)
        self._outdated: list[Path] = []  # the folders that the next `save` deletes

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
        self._write_copy(entry, code)
        self._put(_Stored(last_number=entry.number, entries=[*self.all, entry]))

    def reopen(self, entry: Entry, code: ScriptCode) -> Entry:
        """Put a failed entry at the end of the queue, and return it. `code` is from `script_of`.
        Raises OSError or StoreFailed."""
        if not self._copy_of(entry).exists():
            self._write_copy(entry, code)
        again = msgspec.structs.replace(entry, ending=None, reason="")
        others = [other for other in self.all if other is not entry]
        self._put(_Stored(last_number=self._stored.last_number, entries=[*others, again]))
        return again

    def end(self, entry: Entry, ending: Ending, reason: str = "") -> None:
        """Mark an entry as ended. Call `save` then."""
        entry.ending = ending
        entry.reason = reason
        if ending != "failed":
            self._outdated.append(self._copy_of(entry))
        for old in [other for other in self.all if other.ending is not None][:-MAX_ENDED]:
            self.all.remove(old)
            self._outdated.append(self._folder_of(old))

    def save(self) -> None:
        """Store the entries, if one has changed. Raises StoreFailed."""
        self._put(self._stored)

    def _put(self, stored: _Stored) -> None:
        if (encoded := msgspec.json.encode(stored)) != self._saved:
            self._store.put({KEY: encoded.decode()}, durable=True)
        self._saved = encoded
        self._stored = stored
        while self._outdated:
            _remove(self._outdated.pop())

    def script_of(self, entry: Entry) -> Path:
        """Return the script with an entry's code: in its place, or the copy. This reads files."""
        in_place = Path(entry.folder, entry.script)
        with contextlib.suppress(OSError):
            if read_code(in_place).digest == entry.digest:
                return in_place
        return self._copy_of(entry) / entry.main

    def command_of(self, entry: Entry) -> list[str]:
        """Return the command that runs an entry's code. This reads files."""
        script = self.script_of(entry)
        if script == Path(entry.folder, entry.script):
            return entry.command
        return [str(script) if word == entry.script else word for word in entry.command]

    def log_of(self, entry: Entry) -> Path:
        """Return the file with the output of an entry's script."""
        return self._folder_of(entry) / "script.log"

    def _write_copy(self, entry: Entry, code: ScriptCode) -> None:
        self._folder.mkdir(mode=0o700, exist_ok=True)
        try:
            for name, data in code.files.items():
                file = self._copy_of(entry) / name
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(data)
        except OSError:
            _remove(self._copy_of(entry))
            raise

    def _copy_of(self, entry: Entry) -> Path:
        return self._folder_of(entry) / "code"

    def _folder_of(self, entry: Entry) -> Path:
        return self._folder / str(entry.number)


def _remove(folder: Path) -> None:
    with contextlib.suppress(OSError):
        remove_tree(folder)
