"""The audit log: who did what, as JSON Lines in which each entry has the hash of the one before.

It is a file of its own, so that commands can write it without a daemon, and a downgrade or a
damaged database leaves it whole.

Rules kept here:
- an entry is on the disk when `append` returns. Processes take turns by a lock on the file;
- the file HEAD names the newest entry, so a removed end is noticed too. It is written second, so
  after a crash or in a backup the log may be ahead of it;
- a new entry follows HEAD if the log does not, so it never hides damage.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import logging
import os
import threading
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from gossipd.system.files import open_no_link, sync_file
from gossipd.system.locks import locked
from gossipd.system.users import user_name

log = logging.getLogger("gossipd")

FILE = "audit.jsonl"
HEAD = "audit.head"
NO_HEAD = "head_was_missing"  # in the details of the next entry
VERSION = 1
KEYS = {"version", "number", "time", "who", "action", "job", "details", "previous", "hash"}
TAIL_BYTES = 1 << 20  # more than two entries
DAEMON = "gossipd"  # the `who` of what no caller has asked for

Entry = dict[str, Any]

_COMPARING = threading.Lock()  # of `append_if_changed`, which only the daemon calls


def user(uid: int | None = None) -> str:
    """The `who` of a system user; by default of this process's."""
    return f"user {user_name(uid)}"


def append(data_dir: Path, who: str, action: str, job: str, details: Mapping[str, Any]) -> int:
    """Add an entry, and return its number. Raises OSError."""
    with open(_open_for_writing(data_dir / FILE), "r+b") as file, locked(file.fileno()):
        file.seek(max(0, file.seek(0, os.SEEK_END) - TAIL_BYTES))
        *lines, torn = file.read().split(b"\n")
        number, previous = _read_head(data_dir)
        if lines and (last := _parse_entry(lines[-1])) and last["number"] > number:
            if not number:
                details = {**details, NO_HEAD: True}
            number = last["number"]
            previous = last["hash"]
        entry = {
            "version": VERSION,
            "number": number + 1,
            "time": datetime.now(UTC).isoformat(timespec="seconds"),
            "who": who,
            "action": action,
            "job": job,
            "details": dict(details),
            "previous": previous,
        }
        entry["hash"] = _hash(entry)
        # Remove a half-written entry: its action has not taken place.
        file.truncate(file.seek(-len(torn), os.SEEK_END))
        file.write(json.dumps(entry).encode() + b"\n")
        file.flush()
        sync_file(file.fileno())
        with open(
            _open_for_writing(data_dir / HEAD), "r+b"
        ) as head:  # in place, which a full disk allows
            head.write(f"{number + 1:12} {entry['hash']}\n".encode())
            head.truncate()
            if not number:  # an old one does no harm after a crash, but a missing one does
                sync_file(head.fileno())
    return number + 1


def append_if_changed(
    data_dir: Path, action: str, name: str, run: str, details: Mapping[str, Any]
) -> None:
    """Add an entry of the daemon about a job's run, unless it repeats the last. Raises OSError."""
    with _COMPARING:
        earlier = [entry for entry in about_run(data_dir, run) if entry["action"] == action]
        if not earlier or earlier[-1]["details"] != details:
            append(data_dir, DAEMON, action, f"{name} {run}", details)


def about_run(data_dir: Path, run: str) -> list[Entry]:
    """Return the entries about a run, without checking the chain. Raises OSError."""
    entries = []
    with contextlib.suppress(FileNotFoundError), (data_dir / FILE).open("rb") as file:
        for line in file:
            entry = _parse_entry(line) if run.encode() in line and line.endswith(b"\n") else None
            if entry is not None and str(entry["job"]).endswith(f" {run}"):
                entries.append(entry)
    return entries


def note(data_dir: Path, action: str, *, who: str = "", job: str = "", **details: Any) -> None:
    """Add an entry, by default of this process's user. If that fails, warn: a
    failing disk must not prevent a backup."""
    try:
        append(data_dir, who or user(), action, job, details)
    except OSError as error:
        log.warning("the audit log lacks this %s: %s", action, error.strerror or error)


def read(data_dir: Path) -> tuple[list[Entry], list[str]]:
    """All entries, and what is wrong with them. Raises OSError."""
    try:
        with (data_dir / FILE).open("rb") as file, locked(file.fileno(), shared=True):
            lines = file.read().split(b"\n")[:-1]
            head = _read_head(data_dir)
    except FileNotFoundError:
        lines = []
        head = _read_head(data_dir)
    entries: list[Entry] = []
    problems = []
    for at, line in enumerate(lines, 1):
        if (entry := _parse_entry(line)) is None:
            problems.append(f"line {at} is no entry")
            continue
        if entry["hash"] != _hash(entry):
            problems.append(f"entry {entry['number']} was changed")
        elif entry["previous"] != (entries[-1]["hash"] if entries else ""):
            problems.append(f"entries before {entry['number']} were removed or changed")
        elif NO_HEAD in entry["details"]:
            problems.append(f"{HEAD} was missing, so entries before {entry['number']} may be too")
        entries.append(entry)
    head_number, _ = head
    if head_number and not lines:
        problems.append(f"{FILE} is missing or empty; it had {head_number} entries")
    elif head_number and not any((entry["number"], entry["hash"]) == head for entry in entries):
        problems.append(f"entry {head_number}, the newest, was removed or changed")
    elif entries and not head_number:
        problems.append(f"{HEAD} is missing, so the newest entries may have been removed")
    return entries, problems


def _open_for_writing(path: Path) -> int:
    return open_no_link(path, os.O_RDWR | os.O_CREAT)


def _read_head(data_dir: Path) -> tuple[int, str]:
    try:
        number, digest = (data_dir / HEAD).read_text(encoding="utf-8").split()
        return int(number), digest
    except (FileNotFoundError, ValueError):
        return 0, ""


def _parse_entry(line: bytes) -> Entry | None:
    with contextlib.suppress(ValueError, RecursionError):
        match json.loads(line):
            case {"number": int(), "hash": str(), "details": dict()} as entry if {*entry} >= KEYS:
                return dict(entry)
    return None


def _hash(entry: Entry) -> str:
    rest = {key: value for key, value in entry.items() if key != "hash"}
    return hashlib.sha256(json.dumps(rest, sort_keys=True).encode()).hexdigest()
