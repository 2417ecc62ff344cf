"""Writes the calls of the control API into the audit log (`daemon.storage.audit`).

The method table (`daemon.api.methods`) wraps each method in an `Auditor`. It records every method
that is not read-only, and the read-only methods that return results of a training. Each method
declares what is recorded about it (`jsonrpc.Audit`).

Rules kept here:
- a call that changes something is recorded before it runs. If the call fails, a second entry says
  so;
- a call that cannot be recorded is refused, unless it stops something or frees disk space
  (`Audit.is_always_possible`). On a full disk, an export's entry waits in memory instead, and is
  written as soon as there is room, before any later call's;
- a read-only call is recorded after it has run, because only its reply shows whether it has
  results. The entry is written before that reply is sent. If that entry cannot be written, the
  caller still gets the results, and the daemon's log says so;
- only the parameters in `Audit.shows` are recorded. So a new parameter cannot put
  training data or secrets into the log by accident;
- entries are written in a thread, one at a time, because the event loop must not wait for the disk.
  A caller goes on only when its entry is on the disk, so a cause is always listed before its
  effect.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import re
from collections.abc import AsyncIterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from operator import attrgetter
from pathlib import Path
from typing import Any

import trio

from daemon.config.settings import Config
from daemon.control.errors import Code, RpcError
from daemon.control.jsonrpc import Audit, Method
from daemon.storage import audit
from gossipd.system.files import is_disk_full
from overlay.enrolment.tickets import is_ticket

log = logging.getLogger("gossipd.control")

# The name of the current request's caller.
WHO: ContextVar[str] = ContextVar("who", default="unknown")
# The settings that decide what others may do with this site's data.
POLICY = (
    *("learner.approve", "learner.allow", "learner.code", "learner.jobs_from"),
    *("share.metrics", "share.keys", "share.least_records", "control.tcp"),
    *("overlay.outbound_only", "overlay.listen"),
    *("privacy.require", "privacy.epsilon", "privacy.secure_aggregation", "data.source"),
)
# The limits for a recorded text and a recorded list.
MAX_CHARACTERS = 200
MAX_ITEMS = 64
# Within this time, equal calls of a method with `Audit.is_repeated` share one entry. So do a
# caller's read-only calls of one method and run, because the page polls its results.
REPEATS_S = 3600.0
# The pause after the entry of a read-only call could not be written. Without it, a polling page
# would flood the daemon's log with errors.
RETRY_S = 60.0
NO_ENTRY = 0  # in place of an entry's number: nothing was written
MAX_WAITING = 100  # entries that wait for room on the disk. Overflow rule: the call is refused
WAITING_POLL_S = 5.0  # between two attempts to write them

# The arguments of `audit.append`: the caller, the action, the job and the details.
NewEntry = tuple[str, str, str, Mapping[str, Any]]


@dataclass(slots=True)
class Pending:
    """An entry on its way into the log."""

    entry: NewEntry
    failed_call: Pending | None = None  # for an entry "failed": the call, which is written first
    number: int = NO_ENTRY  # once it is written

    def write(self, data_dir: Path) -> None:
        """Raises OSError."""
        who, action, job, details = self.entry
        if self.failed_call is not None:
            details = {"entry": self.failed_call.number, **details}
        self.number = audit.append(data_dir, who, action, job, details)

    def __str__(self) -> str:
        who, action, job, details = self.entry
        words = {"by": who, "job": job, **details}
        listed = ", ".join(f"{key} {value}" for key, value in words.items() if value)
        return f"{action} ({listed})"


@dataclass(slots=True)
class Auditor:
    """Records calls in the audit log of a data directory. If `is_strict` is false, a call goes on
    even if its entry cannot be written.
    """

    data_dir: Path
    is_strict: bool = True
    # By (caller, action): the job and details of the last entry, and its time.
    _last: dict[tuple[str, str], tuple[object, float]] = field(default_factory=dict)
    # By (caller, action, job): the time until which further reading needs no new entry.
    _read_until: dict[tuple[str, str, str], float] = field(default_factory=dict)
    # The entries that wait for room on the disk, oldest first.
    _waiting: list[Pending] = field(default_factory=list)

    def around(self, method: Method, job: str) -> Method:
        """Wrap a method, so that its calls are recorded. `job` is 'NAME RUN' of the job that the
        calls are about, or ''.
        """
        has_results = method.audit.has_results
        if method.read_only and has_results is None:
            return method

        @functools.wraps(method.handler)
        async def handler(**arguments: Any) -> Any:
            run = arguments.get("run")  # the call may be about an earlier run than the current one
            job_and_run = f"{job.rpartition(' ')[0]} {_loggable(run)}" if job and run else job
            if has_results is not None:  # a read-only method
                reply = await method.handler(**arguments)
                if has_results(reply):
                    await self._record_reading(method.name, job_and_run)
                return reply
            async with self.recorded(method.name, job_and_run, arguments, method.audit):
                return await method.handler(**arguments)

        return replace(method, handler=handler)

    @contextlib.asynccontextmanager
    async def recorded(
        self, action: str, job: str, arguments: Mapping[str, Any], rule: Audit
    ) -> AsyncIterator[None]:
        """Record an action before the block runs, and record its failure if the block raises.

        Raises RpcError if the action must be recorded and cannot be.
        """
        who = WHO.get()
        now = trio.current_time()
        call = None
        details = {key: _loggable(value) for key, value in arguments.items() if key in rule.shows}
        last_call, last_at = self._last.get((who, action), (None, now))
        is_recent = now - last_at <= REPEATS_S
        shares_last_entry = rule.is_repeated and last_call == (job, details) and is_recent
        if not shares_last_entry:
            is_needed = self.is_strict and not rule.is_always_possible
            call = await self._append(
                action, job, details, is_needed=is_needed, may_wait=rule.is_possible_on_full_disk
            )
            self._last[who, action] = (job, details), now
        try:
            yield
        except Exception as error:
            self._last.pop((who, action), None)  # the next try gets an entry of its own
            if call is not None:
                # Record only the error's kind, because its message may quote training data.
                kind = error.data["kind"] if isinstance(error, RpcError) else type(error).__name__
                if call.number == NO_ENTRY:  # the call's entry waits, so this one follows it
                    self._waiting.append(Pending((who, "failed", job, {"error": kind}), call))
                else:
                    failure = {"entry": call.number, "error": kind}
                    await self._append("failed", job, failure, is_needed=False)
            raise

    async def _record_reading(self, action: str, job: str) -> None:
        """Record that the caller gets results, unless a recent entry says so."""
        now = trio.current_time()
        self._read_until = {key: end for key, end in self._read_until.items() if end > now}
        reading = (WHO.get(), action, job)
        if reading in self._read_until:
            return
        self._read_until[reading] = now + RETRY_S
        # Shielded: the caller's next calls write no entry, so this one must not be cancelled.
        with trio.CancelScope(shield=True):
            if await self._append(action, job, {}, is_needed=False):
                self._read_until[reading] = now + REPEATS_S

    async def keep_writing(self) -> None:
        """Write the waiting entries once the disk has room, and try a last time when cancelled."""
        try:
            while True:
                await trio.sleep(WAITING_POLL_S)
                await self._try_waiting()
        finally:
            with trio.CancelScope(shield=True):
                await self._try_waiting()
            if self._waiting:
                entries = ", ".join(map(str, self._waiting))
                log.error("the audit log cannot be written, so it lacks: %s", entries)

    async def _try_waiting(self) -> None:
        if self._waiting:
            with contextlib.suppress(OSError):
                await trio.to_thread.run_sync(self._write_waiting, limiter=_writer())

    async def _append(
        self,
        action: str,
        job: str,
        details: Mapping[str, Any],
        *,
        is_needed: bool,
        may_wait: bool = False,
    ) -> Pending | None:
        """Write an entry, and return it. If that fails, raise RpcError if the entry
        `is_needed`, and otherwise return None. With `may_wait`, a full disk is no failure.
        """
        entry = Pending((WHO.get(), action, job, details))
        try:
            await trio.to_thread.run_sync(self._write, entry, limiter=_writer())
        except OSError as error:
            reason = f"the audit log cannot be written ({error.strerror or error})"
            is_full = is_disk_full(error)
            if not is_needed:
                log.error("%s, so it lacks: %s", reason, entry)
                return None
            if is_full and may_wait and len(self._waiting) < MAX_WAITING:
                log.warning("%s, so this entry waits: %s", reason, entry)
                called_at = datetime.now(UTC).isoformat(timespec="seconds")
                waiting = Pending((WHO.get(), action, job, {**details, "called_at": called_at}))
                self._waiting.append(waiting)
                return waiting
            remedy = "free some space" if is_full else f"check {self.data_dir / audit.FILE}"
            raise RpcError(
                Code.STORE_FAILED,
                f"{reason}, so nothing was done; {remedy}",
                kind="disk_full" if is_full else "store_failed",
            ) from None
        return entry

    def _write(self, entry: Pending) -> None:
        """Write the waiting entries, and then this one. Raises OSError."""
        self._write_waiting()
        entry.write(self.data_dir)

    def _write_waiting(self) -> None:
        while self._waiting:
            self._waiting[0].write(self.data_dir)
            del self._waiting[0]


_WRITER = trio.lowlevel.RunVar[trio.CapacityLimiter]("audit log")


def _writer() -> trio.CapacityLimiter:
    """Return the limiter that lets one thread write at a time, first come, first served."""
    limiter = _WRITER.get(trio.CapacityLimiter(1))
    _WRITER.set(limiter)
    return limiter


async def note(data_dir: Path, action: str, **details: Any) -> None:
    """Write an entry, also if the caller is cancelled, because its action may have taken place."""
    write = functools.partial(audit.note, data_dir, action, **details)
    with trio.CancelScope(shield=True):
        await trio.to_thread.run_sync(write, limiter=_writer())


async def note_run(data_dir: Path, name: str, run: str) -> None:
    """Record the run that a call has started. The call's own entry cannot name the run, because it
    was written before the run existed.
    """
    await note(data_dir, "submitted", who=WHO.get(), job=f"{name} {run}")


async def note_policy(config: Config, before: Config) -> None:
    """Record the settings of POLICY whose values differ from those in `before`."""
    values = {key: attrgetter(key)(config) for key in POLICY}
    changed: dict[str, Any] = {
        key: _loggable(value) for key, value in values.items() if value != attrgetter(key)(before)
    }
    if changed:
        await note(config.data_dir, "settings", **changed)


def _loggable(value: object) -> object:
    """Shorten a value for the log, and hide temporary paths and tickets."""
    if isinstance(value, list | tuple):
        return [_loggable(str(element)) for element in value[:MAX_ITEMS]]
    if value is None or isinstance(value, int | float):
        return value
    if re.search(r"[/\\]transfer-[0-9a-f]+\.part([/\\]|$)", str(value)):
        # The daemon has only a temporary copy, and does not know the client's path.
        return "a file of the client"
    return "a ticket" if is_ticket(str(value)) else str(value)[:MAX_CHARACTERS]
