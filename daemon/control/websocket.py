"""Serves one websocket: answers its calls, sends its subscribed events, and closes it.

Rules kept here:
- access is checked again for each message in either direction, and every CHECK_S;
- the close frame says why the daemon ends a websocket (RFC 6455, 7.4.1);
- the number of subscriptions is limited.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import trio

from daemon.control.access import NotAdmitted
from daemon.control.errors import Code, RpcError
from daemon.control.responses import Receive, Send
from daemon.events import EventLog

MAX_SUBSCRIPTIONS = 8
# The time between two checks of the token. An idle websocket, or a call of `average`, goes on at
# most this long after its token is revoked.
CHECK_S = 1.0
CLOSE_S = 1.0  # how long a client may take to read the close frame


@dataclass(frozen=True, slots=True)
class Closing:
    """A close frame. Its `reason` has at most 123 bytes."""

    code: int
    reason: str


JOB_IS_GONE = Closing(1000, "no job has this name any more")
DAEMON_STOPS = Closing(1001, "the daemon stops")
TOKEN_REVOKED = Closing(1008, "this token was revoked; ask the daemon's owner for a new one")


class OpenWebsockets:
    """The websockets of all listeners of a daemon, so that it can close them when it stops."""

    def __init__(self) -> None:
        self.stopping = trio.Event()
        # One event for each open websocket, which is set when that websocket has closed.
        self._closed: set[trio.Event] = set()

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Count a websocket as open during this block, so that `close` waits for it."""
        closed = trio.Event()
        self._closed.add(closed)
        try:
            yield
        finally:
            self._closed.remove(closed)
            closed.set()

    async def close(self) -> None:
        """Tell all clients that the daemon stops. Waits at most CLOSE_S."""
        self.stopping.set()
        with trio.move_on_after(CLOSE_S):
            for closed in list(self._closed):
                await closed.wait()


class Connection:
    """An accepted websocket."""

    def __init__(
        self,
        events: EventLog,
        receive: Receive,
        send: Send,
        *,
        admit: Callable[[], object],
        answer: Callable[[str | bytes, Connection], Awaitable[str]],
    ) -> None:
        """`admit` raises NotAdmitted once the token is revoked. `answer` returns the response to a
        message, or '' if there is none. It raises NotAdmitted like `admit`, and RpcError if the
        websocket's job no longer exists.
        """
        self._events = events
        self._receive = receive
        self._send = send
        self._admit = admit
        self._answer = answer
        self._lock = trio.Lock()
        self._subscriptions = 0
        self._closing: Closing | None = None

    async def serve(self, websockets: OpenWebsockets) -> None:
        """Serve the client until one side closes the websocket."""
        with websockets.holding():
            async with trio.open_nursery() as self._nursery:
                self._nursery.start_soon(self._close_at_stop, websockets.stopping)
                self._nursery.start_soon(self._keep_checking)
                await self._answer_messages()
                self._nursery.cancel_scope.cancel()
            if (closing := self._closing) is None:  # the client has closed the websocket
                return
            await self._send(
                {"type": "websocket.close", "code": closing.code, "reason": closing.reason}
            )
        # Read until the client closes too. A socket that is closed with unread data is reset, and
        # the client might then lose the close frame.
        with trio.move_on_after(CLOSE_S):
            while (await self._receive())["type"] == "websocket.receive":
                pass

    def follow(self, prefix: str, since: int | None) -> int:
        """Start sending the events whose kind has this prefix, and whose number is above `since`
        (None: only new events), as in `EventLog.subscribe`.

        Returns the `since` with which the client should subscribe again if it loses the connection
        before any event. That is never 0, because with 0 the log reports no lost events. Raises
        RpcError beyond MAX_SUBSCRIPTIONS.
        """
        if self._subscriptions >= MAX_SUBSCRIPTIONS:
            message = f"a connection can have at most {MAX_SUBSCRIPTIONS} subscriptions"
            raise RpcError(Code.TOO_MANY_SUBSCRIPTIONS, message)
        self._subscriptions += 1
        if since is None:
            # Fix the start now, because the task begins later and would miss the events in between.
            since = self._events.newest_seq
        self._nursery.start_soon(self._follow, prefix, since)
        return since if since > 0 else self._events.start_seq

    async def _follow(self, prefix: str, since: int) -> None:
        with self._events.subscribe(prefix, since=since) as subscription:
            async for event in subscription:
                notification = {"jsonrpc": "2.0", "method": "event", "params": event.to_json()}
                await self._send_text(json.dumps(notification))

    async def _answer_messages(self) -> None:
        while (message := await self._receive())["type"] == "websocket.receive":
            try:
                text = await self._answer(message.get("text") or message.get("bytes") or "", self)
            except NotAdmitted:
                self._close(TOKEN_REVOKED)
            except RpcError:
                self._close(JOB_IS_GONE)
            else:
                if text:
                    await self._send_text(text)

    async def _send_text(self, text: str) -> None:
        async with self._lock:
            if self._check_access():
                await self._send({"type": "websocket.send", "text": text})

    async def _keep_checking(self) -> None:
        while True:
            await trio.sleep(CHECK_S)
            self._check_access()

    async def _close_at_stop(self, stopping: trio.Event) -> None:
        await stopping.wait()
        self._close(DAEMON_STOPS)

    def _check_access(self) -> bool:
        """Return whether the client is still admitted, and close the websocket if it is not."""
        try:
            self._admit()
        except NotAdmitted:
            self._close(TOKEN_REVOKED)
            return False
        return True

    def _close(self, closing: Closing) -> None:
        """End the tasks of `serve`, which then sends the close frame. The first reason counts."""
        self._closing = self._closing or closing
        self._nursery.cancel_scope.cancel()
