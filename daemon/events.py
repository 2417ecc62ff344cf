"""The event log: numbered events, kept for some time and sent to subscribers.

Rules kept here:
- the numbers increase by one from event to event while the process runs;
- the newest KEPT events of each kind are kept, so that a thousand rounds do not remove the one
  crash among them;
- a subscriber that is too slow loses events. An event of kind `gap` tells it how many. The daemon
  never waits for a subscriber.
"""

from __future__ import annotations

import logging
import math
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import trio

from gossipd.api.events import WARNINGS
from gossipd.api.events import Event as EventJson
from overlay.identity.ids import is_id, short

log = logging.getLogger("gossipd.session")

KEPT = 500
# Overflow rule: if a subscriber has this many waiting events, new ones are lost and become a gap.
SUBSCRIBER_BUFFER = 256
# Warnings that are reported at each attempt, as long as their cause lasts. The log has each once,
# unless it changes or pauses for PAUSE_S.
LASTING = ("disk.full", "store.failed", "checkpoint.failed")
PAUSE_S = 600.0


@dataclass(frozen=True, slots=True)
class Event:
    """`seq` numbers the process's events from 1; `at` is Unix time in seconds."""

    seq: int
    at: float
    kind: str
    data: dict[str, Any]

    def to_json(self) -> EventJson:
        """The event as returned by the control API."""
        return {"seq": self.seq, "at": self.at, "kind": self.kind, "data": self.data}


class Subscription:
    """The events for one subscriber."""

    def __init__(self, matches: Callable[[str], bool]) -> None:
        self._matches = matches
        self._send, self._receive = trio.open_memory_channel[Event](SUBSCRIBER_BUFFER)
        self._lost = 0
        self._last: Event | None = None

    def offer(self, event: Event) -> None:
        """Queue an event if the subscriber wants it and its queue is not full."""
        if not self._matches(event.kind):
            return
        try:
            self._send.send_nowait(event)
        except trio.WouldBlock:
            self._lost += 1

    def __aiter__(self) -> Subscription:
        """Iterate over the events; an event of kind `gap` has the number of events lost before."""
        return self

    async def __anext__(self) -> Event:
        if self._lost and self._last and self._receive.statistics().current_buffer_used == 0:
            lost, self._lost = self._lost, 0
            return Event(self._last.seq, self._last.at, "gap", {"lost": lost})
        self._last = await self._receive.receive()
        return self._last


class EventLog:
    """All events of this process, newest last."""

    def __init__(self, clock: Callable[[], float] = time.time, *, job: str = "") -> None:
        """`job`: the id of an added job, which the log names with its events."""
        self._clock, self._about = clock, {"in_job": job} if job else {}
        self._events: dict[str, deque[Event]] = {}
        self._subscriptions: set[Subscription] = set()
        self._seq = 0
        self._logged: dict[str, tuple[str, float]] = {}  # by LASTING kind: the last line, and when

    def add(self, kind: str, data: dict[str, Any] | None = None) -> Event:
        """Record an event and send it to the subscribers."""
        self._seq += 1
        event = Event(self._seq, self._clock(), kind, _finite(data or {}))
        self._events.setdefault(kind, deque(maxlen=KEPT)).append(event)
        for subscription in self._subscriptions:
            subscription.offer(event)
        return event

    def report(self, kind: str, data: dict[str, Any]) -> None:
        """Record an event and write it to the log."""
        event, line = self.add(kind, data), _line({**data, **self._about})
        if kind in LASTING:
            last, at = self._logged.get(kind, ("", 0.0))
            self._logged[kind] = line, event.at
            if line == last and event.at - at < PAUSE_S:
                return
        level = logging.WARNING if kind in WARNINGS else logging.INFO
        log.log(level, "%s %s", kind, line)

    def clear(self) -> None:
        """Forget all events. Their numbers go on, for the subscribers."""
        self._events.clear()
        self._logged.clear()

    def since(self, seq: int, *, prefix: str = "", limit: int = 1000) -> list[Event]:
        """The kept events with numbers above `seq`; only the newest `limit`."""
        kinds = (events for kind, events in self._events.items() if kind.startswith(prefix))
        found = sorted((e for events in kinds for e in events if e.seq > seq), key=_number)
        return found[-limit:] if limit else []

    @contextmanager
    def subscribe(self, prefix: str = "") -> Iterator[Subscription]:
        """Subscribe to events whose kind begins with `prefix`, until the block ends."""
        subscription = Subscription(lambda kind: kind.startswith(prefix))
        self._subscriptions.add(subscription)
        try:
            yield subscription
        finally:
            self._subscriptions.remove(subscription)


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
    """Format a value for the log: short ids, and numbers with four digits."""
    if isinstance(value, list):
        return ",".join(str(_shown(item)) for item in value)
    if isinstance(value, float):
        return f"{value:.4g}"
    return short(value) if isinstance(value, str) and is_id(value) else value
