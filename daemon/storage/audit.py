"""Writes and verifies the audit log.

The log is a file of JSON Lines. Each entry contains the hash of the previous entry, so a changed or
removed entry is noticed.

The log is not in the database, so that commands can write it without a daemon, and a downgrade or a
damaged database leaves it intact.

Rules kept here:
- an entry is on the disk when `append` returns. A lock on the file lets one process write at a
  time;
- a second file, HEAD, has the number and hash of the newest entry, so entries that were removed
  from the end are noticed too. HEAD is written after the log, so after a crash or in a backup the
  log may be ahead of HEAD;
- if the log ends before the entry that HEAD names, a new entry continues from HEAD and not from the
  log. So the missing entries stay detectable.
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
# A key in the details of an entry that was added to a log whose HEAD was missing.
NO_HEAD = "head_was_missing"
VERSION = 1
KEYS = {"version", "number", "time", "who", "action", "job", "details", "previous", "hash"}
# This much is read from the log's end. It holds the last entry and a half-written one after it.
TAIL_BYTES = 1 << 20
DAEMON = "gossipd"  # the value of `who` for actions that the daemon takes without any caller

Entry = dict[str, Any]

# Serializes the calls of `append_if_changed`, which only the daemon uses.
_COMPARING = threading.Lock()


def user(uid: int | None = None) -> str:
    """Return the value of `who` for a system user; by default for the user of this process."""
    return f"user {user_name(uid)}"


def append(data_dir: Path, who: str, action: str, job: str, details: Mapping[str, Any]) -> int:
    """Add an entry, and return its number. Raises OSError."""
    with open(_open_for_writing(data_dir / FILE), "r+b") as file, locked(file.fileno()):
        # Find the previous entry: the one that HEAD names, unless the log has a later one.
        file.seek(max(0, file.seek(0, os.SEEK_END) - TAIL_BYTES))
        *lines, unfinished_line = file.read().split(b"\n")
        number, previous_hash = _read_head(data_dir)
        lacks_head = not number
        if lines and (last := _parse_entry(lines[-1])) and last["number"] > number:
            if lacks_head:
                details = {**details, NO_HEAD: True}
            number = last["number"]
            previous_hash = last["hash"]
        entry = {
            "version": VERSION,
            "number": number + 1,
            "time": datetime.now(UTC).isoformat(timespec="seconds"),
            "who": who,
            "action": action,
            "job": job,
            "details": dict(details),
            "previous": previous_hash,
        }
        entry["hash"] = _hash(entry)
        # Remove an entry that a crash has left half written. Its `append` has never returned.
        file.truncate(file.seek(-len(unfinished_line), os.SEEK_END))
        file.write(json.dumps(entry).encode() + b"\n")
        file.flush()
        sync_file(file.fileno())
        # Overwrite HEAD in place, with a text of fixed length. That works even on a full disk.
        with open(_open_for_writing(data_dir / HEAD), "r+b") as head:
            head.write(f"{number + 1:12} {entry['hash']}\n".encode())
            head.truncate()
            # Sync HEAD only if it is new. After a crash, a stale HEAD does no harm,
            # but a missing HEAD looks like tampering.
            if lacks_head:
                sync_file(head.fileno())
    return number + 1


def append_if_changed(
    data_dir: Path, action: str, name: str, run: str, details: Mapping[str, Any]
) -> None:
    """Add an entry by the daemon about a job's run, unless the run's last entry for this action has
    the same details. `name` is the job's name. Raises OSError.
    """
    with _COMPARING:
        earlier = [entry for entry in about_run(data_dir, run) if entry["action"] == action]
        if not earlier or earlier[-1]["details"] != details:
            append(data_dir, DAEMON, action, f"{name} {run}", details)


def about_run(data_dir: Path, run: str) -> list[Entry]:
    """Return the entries about a run, without checking their hashes. Their field `job` is the job's
    name, a space, and the run's. Raises OSError."""
    entries = []
    with contextlib.suppress(FileNotFoundError), (data_dir / FILE).open("rb") as file:
        for line in file:
            # Parse only complete lines that mention the run, to save time.
            entry = _parse_entry(line) if run.encode() in line and line.endswith(b"\n") else None
            if entry is not None and str(entry["job"]).endswith(f" {run}"):
                entries.append(entry)
    return entries


def note(data_dir: Path, action: str, *, who: str = "", job: str = "", **details: Any) -> None:
    """Add an entry, by default in the name of this process's user.

    If that fails, only log a warning: a failing disk must not prevent a backup.
    """
    try:
        append(data_dir, who or user(), action, job, details)
    except OSError as error:
        log.warning("the audit log lacks this %s: %s", action, error.strerror or error)


def read(data_dir: Path) -> tuple[list[Entry], list[str]]:
    """Read and verify the log. Returns all entries, and a sentence for each problem. Raises
    OSError.
    """
    try:
        with (data_dir / FILE).open("rb") as file, locked(file.fileno(), shared=True):
            lines = file.read().split(b"\n")[:-1]  # without a half-written last line
            head = _read_head(data_dir)
    except FileNotFoundError:
        lines = []
        head = _read_head(data_dir)
    entries: list[Entry] = []
    problems = []
    for line_number, line in enumerate(lines, 1):
        if (entry := _parse_entry(line)) is None:
            problems.append(f"line {line_number} is no entry")
            continue
        if entry["hash"] != _hash(entry):
            problems.append(f"entry {entry['number']} was changed")
        elif entry["previous"] != (entries[-1]["hash"] if entries else ""):
            problems.append(f"entries before {entry['number']} were removed or changed")
        # HEAD was missing when this entry was written. So entries may have been cut off the log's
        # end just before, and the chain of hashes would not show it.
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
    """Return the number and the hash in HEAD; (0, '') if HEAD is missing or damaged."""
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
    fields_without_hash = {key: value for key, value in entry.items() if key != "hash"}
    return hashlib.sha256(json.dumps(fields_without_hash, sort_keys=True).encode()).hexdigest()
