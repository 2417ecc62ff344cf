"""Writes the calls of the control API into the audit log (`daemon.storage.audit`).

The method table does so for every method that is not read-only, and for those that give results.
Each method declares its own rule (`jsonrpc.Audit`).

Rules kept here:
- the entry is written before the call. If the call fails, a second entry says so;
- a call that cannot be recorded is refused, unless it stops something or frees the disk;
- reading is recorded before the reply, if that has results. If the entry fails, the owner still
  gets them, and the daemon's log says so;
- only the parameters that a rule names are recorded, so a new one cannot add records or secrets;
- entries are written in a thread, one at a time, because the event loop must not wait for the disk.
  A caller goes on only when its entry is on the disk, so entries keep the order of their causes.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import logging
import re
from collections.abc import AsyncIterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from operator import attrgetter
from pathlib import Path
from typing import Any

import trio

from daemon.config.settings import Config
from daemon.control.errors import Code, RpcError
from daemon.control.jsonrpc import Audit, Method
from daemon.storage import audit
from overlay.enrolment.tickets import is_ticket

log = logging.getLogger("gossipd.control")

WHO: ContextVar[str] = ContextVar("who", default="unknown")  # set for each request
# The settings that decide what others may do with this site's data.
POLICY = (
    *("learner.approve", "learner.allow", "learner.code", "learner.jobs_from"),
    *("share.metrics", "share.least_records", "control.tcp"),
    *("overlay.outbound_only", "overlay.listen"),
    *("privacy.require", "privacy.epsilon", "privacy.secure_aggregation", "data.source"),
)
MAX_CHARACTERS = 200
MAX_ITEMS = 64
# Equal calls of a repeated method get one entry in this time. Pages poll results, so a caller also
# gets one entry in this time for each method with results and each run.
REPEATS_S = 3600.0
RETRY_S = 60.0  # after a failed entry of a reading, so that a page does not flood the daemon's log


@dataclass(slots=True)
class Auditor:
    """Records calls in the audit log of a data directory. Unless it `is_strict`, a call goes on if
    its entry cannot be written."""

    data_dir: Path
    is_strict: bool = True
    _last: dict[tuple[str, str], tuple[object, float]] = field(default_factory=dict)
    _read_until: dict[tuple[str, str, str], float] = field(default_factory=dict)

    def around(self, method: Method, job: str) -> Method:
        """Wrap a method, so that each call gets an entry."""
        has_results = method.audit.has_results
        if method.read_only and has_results is None:
            return method

        @functools.wraps(method.handler)
        async def handler(**arguments: Any) -> Any:
            run = arguments.get("run")  # it may be an earlier one
            meant = f"{job.rpartition(' ')[0]} {_loggable(run)}" if job and run else job
            if has_results is not None:
                reply = await method.handler(**arguments)
                if has_results(reply):
                    await self._record_reading(method.name, meant)
                return reply
            async with self.recorded(method.name, meant, arguments, method.audit):
                return await method.handler(**arguments)

        return replace(method, handler=handler)

    @contextlib.asynccontextmanager
    async def recorded(
        self, action: str, job: str, arguments: Mapping[str, Any], rule: Audit
    ) -> AsyncIterator[None]:
        """Record the action of the block. Raises RpcError."""
        who = WHO.get()
        now = trio.current_time()
        number = 0
        details = {key: _loggable(value) for key, value in arguments.items() if key in rule.shows}
        last, at = self._last.get((who, action), (None, now))
        if not rule.is_repeated or last != (job, details) or now - at > REPEATS_S:
            is_needed = self.is_strict and not rule.is_always_possible
            number = await self._append(action, job, details, is_needed=is_needed)
            self._last[who, action] = (job, details), now
        try:
            yield
        except Exception as error:
            self._last.pop((who, action), None)
            if number:
                # Its message may quote records.
                kind = error.data["kind"] if isinstance(error, RpcError) else type(error).__name__
                await self._append("failed", job, {"entry": number, "error": kind}, is_needed=False)
            raise

    async def _record_reading(self, action: str, job: str) -> None:
        """Record that the caller gets results, unless a recent entry says so."""
        now = trio.current_time()
        self._read_until = {key: end for key, end in self._read_until.items() if end > now}
        reading = (WHO.get(), action, job)
        if reading in self._read_until:
            return
        self._read_until[reading] = now + RETRY_S
        with trio.CancelScope(shield=True):  # the caller's next calls rely on this entry
            if await self._append(action, job, {}, is_needed=False):
                self._read_until[reading] = now + REPEATS_S

    async def _append(
        self, action: str, job: str, details: Mapping[str, Any], *, is_needed: bool
    ) -> int:
        entry = WHO.get(), action, job, details
        try:
            return await trio.to_thread.run_sync(
                audit.append, self.data_dir, *entry, limiter=_writer()
            )
        except OSError as error:
            reason = f"the audit log cannot be written ({error.strerror or error})"
            if not is_needed:
                log.error("%s, so it lacks: %s", reason, entry)
                return 0
            is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
            remedy = "free some space" if is_full else f"check {self.data_dir / audit.FILE}"
            raise RpcError(
                Code.STORE_FAILED,
                f"{reason}, so nothing was done; {remedy}",
                kind="disk_full" if is_full else "store_failed",
            ) from None


_WRITER = trio.lowlevel.RunVar[trio.CapacityLimiter]("audit log")


def _writer() -> trio.CapacityLimiter:
    """Return the limiter that lets one thread write at a time, first come, first served."""
    limiter = _WRITER.get(trio.CapacityLimiter(1))
    _WRITER.set(limiter)
    return limiter


async def note(data_dir: Path, action: str, **details: Any) -> None:
    """Call `audit.note` in a thread. The entry is written also if the caller is cancelled, because
    its action may have taken place."""
    write = functools.partial(audit.note, data_dir, action, **details)
    with trio.CancelScope(shield=True):
        await trio.to_thread.run_sync(write, limiter=_writer())


async def note_run(data_dir: Path, name: str, run: str) -> None:
    """Record the run that a call has made; its own entry was written before that was known."""
    await note(data_dir, "submitted", who=WHO.get(), job=f"{name} {run}")


async def note_policy(config: Config, before: Config) -> None:
    """Record the settings of POLICY that differ from those `before`."""
    values = {key: attrgetter(key)(config) for key in POLICY}
    changed: dict[str, Any] = {
        key: _loggable(value) for key, value in values.items() if value != attrgetter(key)(before)
    }
    if changed:
        await note(config.data_dir, "settings", **changed)


def _loggable(value: object) -> object:
    """Shorten a value for the log, and hide tickets and temporary paths."""
    if isinstance(value, list | tuple):
        return [_loggable(str(element)) for element in value[:MAX_ITEMS]]
    if value is None or isinstance(value, int | float):
        return value
    if re.search(r"/transfer-[0-9a-f]+\.part(/|$)", str(value)):
        return "a file of the client"  # the daemon does not learn its path
    return "a ticket" if is_ticket(str(value)) else str(value)[:MAX_CHARACTERS]
