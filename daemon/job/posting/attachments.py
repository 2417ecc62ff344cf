"""Stores and transfers a job's *attachments*, which would make it too long for one message.

These are the description of its data columns, and its model code. The job's text then contains only
their SHA-256 hashes (`data.attached`, `model.attached`), so its signature covers them too. A peer
fetches them from a neighbour before it needs them. An offered script (`experiment.script`) always
travels in this way.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections.abc import Callable, Container
from dataclasses import replace
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import msgspec
import trio

from daemon.job.offers.files import BadOffer, checked_offer
from daemon.job.offers.files import Offer as ScriptOffer
from daemon.job.state.local_peer import LocalPeer
from gossipd.system.files import remove, write_whole
from learner.job.reading import MAX_JOB_BYTES, job_from_table
from learner.job.settings import Job
from learner.schema import Problem, SchemaError, as_table
from overlay.transfer.data_link import Blob, FetchFailed
from overlay.wire.messages import Offer, Want

STREAM = "columns"  # the name under which peers request any attachment, also code
MAX_BYTES = 1 << 23  # 8 MiB; a larger attachment is not fetched
MAX_KEPT = 20  # files; overflow rule: the oldest is deleted, unless it is still needed
RETRY_S = 5.0
SILENT_S = 60.0  # a neighbour that sends nothing of an attachment for this long is given up

DownloadLocks = WeakValueDictionary[str, trio.Lock]
"""A lock for each hash that is being downloaded, because a second request would replace the first.
All jobs of a peer share the locks, because they share its links."""


class Attachments:
    """The attachments that are stored in a data directory."""

    def __init__(
        self,
        local: LocalPeer,
        data_dir: Path,
        locks: DownloadLocks,
        *,
        needed: Callable[[], Container[str]] = tuple,
    ) -> None:
        """`needed` returns the hashes of those that must stay. Any thread may call it."""
        self._needed = needed
        self._local = local
        self._folder = data_dir / "columns"  # also holds code
        self._locks = locks

    async def detached(self, job: Job) -> Job:
        """Store the parts of a job that are too long, and return it with their hashes instead.

        Raises OSError."""
        if not (job.data.columns or job.model.code):
            return job
        return await trio.to_thread.run_sync(self._detach, job)

    def _detach(self, job: Job) -> Job:
        if job.data.columns and _is_too_long(job):
            digest = self._store(job.data.columns)
            job = replace(job, data=replace(job.data, columns={}, attached=digest))
        if job.model.code and _is_too_long(job):
            digest = self._store(job.model.code)
            job = replace(job, model=replace(job.model, code="", attached=digest))
        return job

    def _store(self, value: dict[str, Any] | str) -> str:
        """Write an attachment; returns its hash."""
        raw = json.dumps(value, sort_keys=True, separators=(",", ":")).encode()
        digest = hashlib.sha256(raw).hexdigest()
        self._write(digest, raw)
        return digest

    async def whole(self, job: Job, waiting: Callable[[str], None]) -> Job:
        """Return the job with its columns and code in place of their hashes.

        Retries until a neighbour has provided them, and calls `waiting` with the reason for each
        delay. Raises SchemaError if they are invalid."""
        digests = [digest for digest in (job.data.attached, job.model.attached) if digest]
        if not digests:
            return job
        while True:
            whole_job = await trio.to_thread.run_sync(self._reattach, job)
            if whole_job is not None:
                return whole_job
            fetched = [await self._fetch_if_missing(digest) for digest in digests]
            if not all(fetched):
                waiting(f"no neighbour has given {_describe_attachments(job)} yet")
                await trio.sleep(RETRY_S)

    async def code(self, job: Job) -> str | None:
        """Return the text of a job's code; None if no neighbour can provide it yet."""
        if job.model.attached and not await self._fetch_if_missing(job.model.attached):
            return None
        # This is None if the code is short, and so is in the job itself.
        attached_code = await trio.to_thread.run_sync(self._load_json, job.model.attached)
        return attached_code if isinstance(attached_code, str) else job.model.code

    async def store_offer(self, offer: ScriptOffer) -> str:
        """Store a script that this peer is to offer, and return its hash. Raises OSError."""
        return await trio.to_thread.run_sync(self._store, msgspec.to_builtins(offer))

    async def offer(self, digest: str, *, may_fetch: bool = True) -> ScriptOffer | None:
        """Return the offered script with this hash; None if it is not here, and no neighbour has
        given it. Raises BadOffer."""
        if may_fetch and not await self._fetch_if_missing(digest):
            return None
        try:
            table = await trio.to_thread.run_sync(self._load_json, digest)
        except SchemaError:
            raise BadOffer("is not valid JSON") from None
        return None if table is None else await trio.to_thread.run_sync(checked_offer, table)

    async def keep_offers(self, current: Callable[[], str]) -> None:
        """Fetch the offered script whose hash is `current`, until cancelled. A peer that does not
        run it may be the only neighbour of one that does."""
        fetched = ""
        while True:
            if (digest := current()) in ("", fetched):
                await self._local.news()
                continue
            with contextlib.suppress(OSError):  # the disk is full
                if await self._fetch_if_missing(digest):
                    fetched = digest
                    continue
            await trio.sleep(RETRY_S)

    def _reattach(self, job: Job) -> Job | None:
        """Put the stored attachments back into a job; return None if one is missing.

        This can take seconds, so call it in a thread."""
        table = as_table(job)
        for section, key in (("data", "columns"), ("model", "code")):
            digest = table[section]["attached"]
            if not digest:
                continue
            content = self._load_json(digest)
            if content is None:
                return None
            table[section] |= {key: content, "attached": ""}
        return job_from_table(table, source="the job with its attachments", is_posted=True)

    def _load_json(self, digest: str) -> Any:
        """Return an attachment's content; None if it is not here. Raises SchemaError."""
        raw = self._read_verified(digest) if digest else None
        if raw is None:
            return None
        try:
            value = json.loads(raw)
            if value is not None:
                return value
            reason = "is empty"
        except (ValueError, RecursionError) as error:  # a signed hash does not prove valid JSON
            reason = f"is not valid JSON: {error}"
        raise SchemaError([Problem("an attachment of the job", "", reason)])

    async def provide(self, want: Want) -> Blob:
        """Return the attachment that a neighbour requests by its hash. Raises FetchFailed."""
        raw = None
        # `want.scope` is the hash. It becomes a file name, so it must not contain a path.
        if len(want.scope) == 64 and want.scope.isalnum():
            raw = await trio.to_thread.run_sync(self._read_verified, want.scope)
        if raw is None:
            raise FetchFailed("this peer does not have this attachment")
        return Blob(version=0, layout="", weight=0, data=raw)  # only `data` applies here

    async def _fetch_if_missing(self, digest: str) -> bool:
        """Return whether this peer has the attachment afterwards."""
        if await self._is_stored(digest):
            return True
        async with self._locks.setdefault(digest, trio.Lock()):
            # The caller that had the lock may have downloaded it.
            return await self._is_stored(digest) or await self._download(digest)

    async def _is_stored(self, digest: str) -> bool:
        return await trio.to_thread.run_sync(self._read_verified, digest) is not None

    async def _download(self, digest: str) -> bool:
        """Ask one neighbour after the other, and return whether one has given the attachment."""
        for peer in sorted(self._local.overlay.links):
            try:
                raw = await self._fetch_from(peer, digest)
            except FetchFailed:
                continue
            if hashlib.sha256(raw).hexdigest() == digest:
                await trio.to_thread.run_sync(self._write, digest, raw)
                return True
        return False

    async def _fetch_from(self, peer: str, digest: str) -> bytes:
        """Return what a neighbour sends for a hash. Raises FetchFailed."""

        def keep_waiting(received_bytes: int, size_bytes: int) -> None:
            waiting.deadline = trio.current_time() + SILENT_S

        with trio.move_on_after(SILENT_S) as waiting:
            # The hash is the request's scope. Attachments have no versions, so ask for 0.
            _, data = await self._local.overlay.fetch(
                peer, digest, STREAM, 0, check=_check_size, progress=keep_waiting
            )
            return bytes(data)
        raise FetchFailed(f"it has sent nothing for {SILENT_S:.0f} s")

    def _read_verified(self, digest: str) -> bytes | None:
        """Return an attachment's bytes; None if its file is missing or damaged."""
        try:
            raw = (self._folder / f"{digest}.json").read_bytes()
        except OSError:
            return None
        return raw if hashlib.sha256(raw).hexdigest() == digest else None

    def _write(self, digest: str, raw: bytes) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        write_whole(self._folder / f"{digest}.json", raw, sync="nothing")  # reads check the hash
        newest_last = sorted(self._folder.glob("*.json"), key=lambda path: path.stat().st_mtime)
        needed = self._needed()
        for path in newest_last[:-MAX_KEPT]:
            if path.stem not in needed:
                remove(path)


def _is_too_long(job: Job) -> bool:
    return len(job.to_json().encode()) > MAX_JOB_BYTES


def _describe_attachments(job: Job) -> str:
    parts = []
    if job.data.attached:
        parts.append("the meaning of the columns")
    if job.model.attached:
        parts.append("the job's code")
    return " or ".join(parts)


def _check_size(offer: Offer) -> None:
    if offer.size_bytes > MAX_BYTES:
        raise FetchFailed(f"an attachment with {offer.size_bytes} bytes")
