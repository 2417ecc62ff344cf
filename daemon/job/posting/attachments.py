"""Attachments: the description of a job's columns and its code, if they are too long for a message.

The job's text then contains only their SHA-256 hashes (`data.attached`, `model.attached`), and its
signature covers them too. Each peer keeps them in files, fetches them from a neighbour before it
needs them, and serves them to other peers.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import trio

from daemon.job.state.local_peer import LocalPeer
from learner.job.reading import MAX_JOB_BYTES, job_from_table
from learner.job.settings import Job
from learner.schema import Problem, SchemaError, as_table
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer, Want

STREAM = "columns"
MAX_BYTES = 1 << 23
MAX_KEPT = 20  # files; overflow rule: the oldest is deleted
RETRY_S = 5.0
FIRST_VERSION = 13  # the first protocol version with attachments


class Attachments:
    """The attachments that are stored in a data directory."""

    def __init__(self, local: LocalPeer, data_dir: Path) -> None:
        self._local = local
        self._folder = data_dir / "columns"

    async def detached(self, job: Job) -> Job:
        """The job as it is posted: unchanged, or with hashes in place of what is too long. Raises
        OSError."""
        if not (job.data.columns or job.model.code):
            return job
        return await trio.to_thread.run_sync(self._detached, job)

    def _detached(self, job: Job) -> Job:
        if job.data.columns and _is_too_long(job):
            name = self._keep(job.data.columns)
            job = replace(job, data=replace(job.data, columns={}, attached=name))
        if job.model.code and _is_too_long(job):
            name = self._keep(job.model.code)
            job = replace(job, model=replace(job.model, code="", attached=name))
        return job

    def _keep(self, value: dict[str, Any] | str) -> str:
        """Write an attachment; returns its hash."""
        raw = json.dumps(value, sort_keys=True, separators=(",", ":")).encode()
        name = hashlib.sha256(raw).hexdigest()
        self._write(name, raw)
        return name

    async def whole(self, job: Job, waiting: Callable[[str], None]) -> Job:
        """The job with its columns and its code, as soon as they have been fetched from a
        neighbour. `waiting` is called with the reason for the delay. Raises SchemaError if they are
        invalid."""
        if not (names := [name for name in (job.data.attached, job.model.attached) if name]):
            return job
        while (found := await trio.to_thread.run_sync(self._whole, job)) is None:
            if not all([await self._has(name) for name in names]):
                waiting(f"no neighbour has given {_missing(job)} yet")
                await trio.sleep(RETRY_S)
        return found

    async def code(self, job: Job) -> str | None:
        """The text of the code that a job brings; None if no neighbour can provide it yet."""
        if job.model.attached and not await self._has(job.model.attached):
            return None
        found = await trio.to_thread.run_sync(self._value, job.model.attached)
        return found if isinstance(found, str) else job.model.code

    def _whole(self, job: Job) -> Job | None:
        """The job with its attachments; None if one is missing. This can take seconds, so it runs
        in a thread."""
        table = as_table(job)
        for part, key in (("data", "columns"), ("model", "code")):
            if name := table[part]["attached"]:
                if (value := self._value(name)) is None:
                    return None
                table[part] |= {key: value, "attached": ""}
        return job_from_table(table, source="the job with its attachments", is_posted=True)

    def _value(self, name: str) -> Any:
        """The content of an attachment, None if it is not here. Raises SchemaError."""
        if not name or (raw := self._read(name)) is None:
            return None
        try:
            if (value := json.loads(raw)) is not None:
                return value
            reason = "is empty"
        except (ValueError, RecursionError) as error:  # a signed hash does not prove valid JSON
            reason = f"is not valid JSON: {error}"
        raise SchemaError([Problem("an attachment of the job", "", reason)])

    async def provide(self, want: Want) -> Blob:
        """The attachment that a neighbour requests by its hash. Raises FetchFailed."""
        raw = None
        if len(want.scope) == 64 and want.scope.isalnum():
            raw = await trio.to_thread.run_sync(self._read, want.scope)
        if raw is None:
            raise FetchFailed("this peer does not have this attachment")
        return Blob(0, "", 0, raw)

    async def _has(self, name: str) -> bool:
        """Fetch a missing attachment, asking one neighbour after the other. Returns whether this
        peer has it now."""
        if await trio.to_thread.run_sync(self._read, name) is not None:
            return True
        overlay = self._local.overlay
        for peer in sorted(overlay.links):
            if overlay.version_of(peer) < FIRST_VERSION:
                continue
            try:
                _, data = await overlay.fetch(peer, name, STREAM, 0, check=_check_size)
            except FetchFailed:
                continue
            raw = bytes(data)
            if hashlib.sha256(raw).hexdigest() == name:
                await trio.to_thread.run_sync(self._write, name, raw)
                return True
        return False

    def _read(self, name: str) -> bytes | None:
        try:
            raw = (self._folder / f"{name}.json").read_bytes()
        except OSError:
            return None
        return raw if hashlib.sha256(raw).hexdigest() == name else None

    def _write(self, name: str, raw: bytes) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        temporary = self._folder / f".{name}.tmp"
        temporary.write_bytes(raw)
        temporary.replace(self._folder / f"{name}.json")
        newest_last = sorted(self._folder.glob("*.json"), key=lambda path: path.stat().st_mtime)
        for path in newest_last[:-MAX_KEPT]:
            path.unlink(missing_ok=True)


def _is_too_long(job: Job) -> bool:
    return len(job.to_json().encode()) > MAX_JOB_BYTES


def _missing(job: Job) -> str:
    names = {"the meaning of the columns": job.data.attached, "the job's code": job.model.attached}
    return " or ".join(what for what, name in names.items() if name)


def _check_size(offer: Offer) -> None:
    if offer.size_bytes > MAX_BYTES:
        raise FetchFailed(f"an attachment with {offer.size_bytes} bytes")
