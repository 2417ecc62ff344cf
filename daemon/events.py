"""The event log: numbered events in memory, which API clients poll or subscribe to.

A reader's *cursor* is the number of the last event that it has seen, or 0 before the first event.

Rules kept here:
- the numbers increase by one from event to event. They begin at the Unix time in microseconds, so
  that the numbers after a restart are above the old numbers, even after a crash or a restore from a
  backup;
- the newest KEPT events of each kind are kept, so that a thousand rounds do not remove the one
  crash among them;
- a reader with a cursor above 0 gets every later event, or else an event of the kind `gap` in place
  of the lost ones. The log never waits for a slow subscriber, which may therefore get a gap too.
"""

from __future__ import annotations

import logging
import math
import time
from bisect import insort
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import takewhile
from typing import Any
from weakref import WeakValueDictionary

import trio

from gossipd.api.events import WARNINGS
from gossipd.api.events import Event as EventJson
from overlay.identity.ids import is_id, short

log = logging.getLogger("gossipd.session")

KEPT = 500  # the number of events that are kept of each kind
# Whatever the clock says, numbers stay below 2**53, so that JavaScript reads them exactly.
MAX_START_SEQ = 2**52
# The kinds of warning that are reported again and again while their cause lasts. A repetition is
# written to the log file only if its text has changed, or if the warning has not been reported for
# PAUSE_S.
LASTING = ("disk.full", "store.failed", "checkpoint.failed")
PAUSE_S = 600.0


@dataclass(frozen=True, slots=True)
class Event:
    """`seq` numbers the events of a log; `at` is Unix time in seconds."""

    seq: int
    at: float
    kind: str
    data: dict[str, Any]

    def to_json(self) -> EventJson:
        """The event as returned by the control API."""
        return {"seq": self.seq, "at": self.at, "kind": self.kind, "data": self.data}


class Subscription:
    """The events for one subscriber, as an endless asynchronous iterator."""

    def __init__(self, events: EventLog, prefix: str, since: int) -> None:
        self._events = events
        self._prefix = prefix
        # The events that were taken from the log, and not yet given to the subscriber. `_cursor` is
        # the number up to which they were taken.
        self._unread = deque(events.since(since, prefix=prefix))
        self._cursor = events.newest_seq
        self._added = trio.Event()

    def on_added(self, event: Event) -> None:
        """Wake the subscriber if it wants this event."""
        if event.kind.startswith(self._prefix):
            self._added.set()

    def __aiter__(self) -> Subscription:
        return self

    async def __anext__(self) -> Event:
        if self._unread:
            await trio.lowlevel.checkpoint()
        while not self._unread:
            await self._added.wait()
            self._added = trio.Event()
            self._unread.extend(self._events.since(self._cursor, prefix=self._prefix))
            self._cursor = self._events.newest_seq
        return self._unread.popleft()


class EventLog:
    """The events of one job in this process.

    The log of the first job also has the events that belong to no job, such as lost links.
    """

    def __init__(self, clock: Callable[[], float] = time.time, *, job: str = "") -> None:
        """`job` is the id of an added job, or ''. It is named in the log file with each event."""
        self.start_seq = 1 + int(clock() * 1e6) % MAX_START_SEQ
        """The cursor before the first event of this process."""
        self.newest_seq = self.start_seq
        """The cursor after the newest event."""
        self._clock = clock
        self._about = {"in_job": job} if job else {}  # appended to each line of the log file
        self._events: dict[str, deque[Event]] = {}  # by kind, oldest first
        # By kind: the number of the newest event that is no longer kept.
        self._dropped: dict[str, int] = {}
        self._subscriptions: set[Subscription] = set()
        # By LASTING kind: the last line for the log file, and when it was reported.
        self._logged: dict[str, tuple[str, float]] = {}
        self._of_jobs = WeakValueDictionary[str, EventLog]()  # the logs of added jobs, by job id

    def of_job(self, job: str) -> EventLog:
        """Return the event log of an added job.

        It exists as long as the job or a subscriber refers to it. So a subscription goes on when
        the job is built anew, as after the owner has joined it.
        """
        return self._of_jobs.setdefault(job, EventLog(self._clock, job=job))

    def add(self, kind: str, data: dict[str, Any] | None = None) -> Event:
        """Record an event and send it to the subscribers."""
        self.newest_seq += 1
        event = Event(self.newest_seq, self._clock(), kind, _finite(data or {}))
        kept = self._events.setdefault(kind, deque())
        kept.append(event)
        if len(kept) > KEPT:
            self._dropped[kind] = kept.popleft().seq
        for subscription in self._subscriptions:
            subscription.on_added(event)
        return event

    def report(self, kind: str, data: dict[str, Any]) -> None:
        """Record an event, and also write it to the log file."""
        event = self.add(kind, data)
        line = _line({**data, **self._about})
        if kind in LASTING:
            last_line, last_reported_at = self._logged.get(kind, ("", 0.0))
            self._logged[kind] = line, event.at
            if line == last_line and event.at - last_reported_at < PAUSE_S:
                return
        level = logging.WARNING if kind in WARNINGS else logging.INFO
        log.log(level, "%s %s", kind, line)

    def clear(self) -> None:
        """Forget all events, also those of added jobs. The numbers go on."""
        self._dropped |= {kind: kept[-1].seq for kind, kept in self._events.items()}
        self._events.clear()
        self._logged.clear()
        for events in self._of_jobs.values():
            events.clear()

    def since(self, cursor: int, *, prefix: str = "") -> list[Event]:
        """Return the kept events after `cursor` whose kind begins with `prefix`.

        Unless `cursor` is 0, lost events are replaced by a gap, whatever `prefix` is. A gap has the
        number of the last event that it stands for, so the next call does not repeat it.
        """
        # A cursor outside this process's range of numbers is from before a restart of the daemon.
        # It is not known how many events were lost then.
        if cursor > 0 and not self.start_seq <= cursor <= self.newest_seq:
            restart = self._gap(self.start_seq, "restart", lost=0)
            return [restart, *self.since(self.start_seq, prefix=prefix)]
        events: list[Event] = []
        for kind, kept in self._events.items():
            if kept[-1].seq > cursor and kind.startswith(prefix):
                events += takewhile(lambda event: event.seq > cursor, reversed(kept))
        events.sort(key=_number)
        if cursor <= 0:
            return events

        dropped = [
            seq for kind, seq in self._dropped.items() if seq > cursor and kind.startswith(prefix)
        ]
        if dropped:
            # Without a prefix, the count is exact: the events since the cursor, minus those that
            # are kept. With a prefix, it is a lower bound: one for each kind that has lost any.
            lost = len(dropped) if prefix else self.newest_seq - cursor - len(events)
            gap = self._gap(max(dropped), "overflow", lost=lost)
            insort(events, gap, key=_number)
        return events

    def _gap(self, seq: int, cause: str, *, lost: int) -> Event:
        return Event(seq, self._clock(), "gap", {"lost": lost, "cause": cause})

    @contextmanager
    def subscribe(self, prefix: str = "", *, since: int | None = None) -> Iterator[Subscription]:
        """Subscribe to the events whose kind begins with `prefix`, for the duration of the block.

        The subscription starts after the cursor `since`. If that is None, it has only new events.
        """
        subscription = Subscription(self, prefix, self.newest_seq if since is None else since)
        self._subscriptions.add(subscription)
        try:
            yield subscription
        finally:
            self._subscriptions.remove(subscription)


def newest(events: list[Event], limit: int) -> list[Event]:
    """Return the newest `limit` of these events, plus all gaps, so that a limit hides no loss.

    The events that are left out are not lost, so they cause no new gap.
    """
    numbers = [event.seq for event in events if event.kind != "gap"]
    left_out = set(numbers[: max(0, len(numbers) - limit)])
    return [event for event in events if event.seq not in left_out]


def _number(event: Event) -> int:
    return event.seq


def _finite(data: dict[str, Any]) -> dict[str, Any]:
    """Replace NaN and infinity, which JSON does not have, by null."""
    return {
        key: None if isinstance(value, float) and not math.isfinite(value) else value
        for key, value in data.items()
    }


def _line(data: dict[str, Any]) -> str:
    return " ".join(
        f"{key}={_shown(value)}" for key, value in data.items() if value not in (None, "", [])
    )


def _shown(value: Any) -> Any:
    if isinstance(value, list):
        return ",".join(str(_shown(item)) for item in value)
    if isinstance(value, float):
        return f"{value:.4g}"
    return short(value) if isinstance(value, str) and is_id(value) else value
