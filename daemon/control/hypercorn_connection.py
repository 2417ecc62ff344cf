"""One connection served by Hypercorn: the only module that uses its undocumented parts.

The documented interface is `hypercorn.trio.serve`, a whole server, which cannot keep the limits of
`listener`. Used instead, as of Hypercorn 0.18: `TCPServer` (its constructor, `run`, `idle_task`
and `protocol_send`), `ASGIWrapper`, `WorkerContext` and `RawData`.
tests/daemon/control/test_hypercorn_connection.py fails where another version differs.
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

CLOSE_TOO_BIG = 1009


class _NoTimer:
    """Stands in for Hypercorn's timer for pauses, which starts two tasks for each request."""

    async def restart(self, task_group: object, action: object) -> None:
        pass

    async def stop(self) -> None:
        pass


class Connection(TCPServer):
    """Hypercorn's connection, which `run` serves until it ends, with two changes.

    After a message that is too big, it calls `too_big`. Hypercorn alone would tell the client, but
    go on reading and keeping what comes. And it has no idle timer: Hypercorn's outlives the
    connection, which would then be counted for seconds after its client has left.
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
        if isinstance(event, RawData) and not event.data:  # the end of each response
            return
        await super().protocol_send(event)
        if isinstance(event, RawData) and _is_close_frame(event.data, CLOSE_TOO_BIG):
            self._too_big()


def _is_close_frame(data: bytes, code: int) -> bool:
    """RFC 6455, 5.5.1; no HTTP response and no text begins with the byte 0x88."""
    return data[:1] == b"\x88" and data[2:4] == code.to_bytes(2, "big")
