"""Lets Hypercorn serve one connection. No other module uses Hypercorn's undocumented parts.

Hypercorn's documented interface is `hypercorn.trio.serve`. That is a whole server, which cannot
enforce the limits of `daemon.control.listener`. So this module uses, as of Hypercorn 0.18:
`TCPServer` (its constructor, `run`, `idle_task` and `protocol_send`), `ASGIWrapper`,
`WorkerContext` and `RawData`. If another version of Hypercorn differs in these,
tests/daemon/control/test_hypercorn_connection.py fails.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import trio

from daemon.control.libraries import hypercorn

# isort: split
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.events import Event, RawData
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import ConnectionState

# The websocket close code for a message that is too big (RFC 6455, 7.4.1).
CLOSE_TOO_BIG = 1009


class _NoTimer:
    """Replaces Hypercorn's idle timer, which would start two tasks for each request."""

    async def restart(self, task_group: object, action: object) -> None:
        pass

    async def stop(self) -> None:
        pass


class Connection(TCPServer):
    """Hypercorn's connection, with two changes. Its method `run` serves it until it ends.

    First, it calls `too_big` after a websocket message that is too big. Hypercorn alone would tell
    the client, but would go on reading and buffering what the client sends.

    Second, it has no idle timer. Hypercorn's timer outlives the connection, so the connection would
    count against the listener's limit for seconds after its client has left.
    """

    def __init__(
        self,
        app: Any,
        config: hypercorn.Config,
        stream: trio.abc.Stream,
        *,
        state: dict[str, Any],
        too_big: Callable[[], None],
    ) -> None:
        """The ASGI application finds `state` in its scope."""
        context = WorkerContext(None)
        super().__init__(ASGIWrapper(app), config, context, ConnectionState(state), stream)  # type: ignore[arg-type]
        self._too_big = too_big
        self.idle_task = _NoTimer()  # type: ignore[assignment]

    async def protocol_send(self, event: Event) -> None:
        # Hypercorn ends each response with empty data, which need not be sent.
        if isinstance(event, RawData) and not event.data:
            return
        await super().protocol_send(event)
        if isinstance(event, RawData) and _is_close_frame(event.data, CLOSE_TOO_BIG):
            self._too_big()


def _is_close_frame(data: bytes, code: int) -> bool:
    """Whether `data` is a websocket close frame with this code (RFC 6455, 5.5.1). No HTTP response
    and no text frame begins with the byte 0x88.
    """
    return data[:1] == b"\x88" and data[2:4] == code.to_bytes(2, "big")
