"""The control API as an ASGI application, which admits each request and routes it by its path.

The paths are: POST /rpc and websocket /rpc (JSON-RPC), GET /metrics, GET /healthz, GET and POST
/average and /average/shared (a client's tensors, to be averaged with those of other peers), and the
paths of `control.transfers` (model files). /rpc is about the default job, and /rpc/NAME is about
the job with that name.

Rules kept here:
- access is decided by the request's headers alone;
- the number of websockets is limited.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

import trio

from daemon.control.access import HAS_HOME, ONLY_READS, Caller, NotAdmitted, Right, TokenRefused
from daemon.control.auditing import WHO
from daemon.control.bodies import RECEIVE_OF_CALL
from daemon.control.errors import RpcError
from daemon.control.jsonrpc import Method, answer
from daemon.control.listener import Clock
from daemon.control.refusals import Refusals
from daemon.control.responses import Receive, Send, read_body, refuse, reply
from daemon.control.transfers import PATHS, Transfers
from daemon.control.websocket import CHECK_S, Connection, OpenWebsockets
from daemon.events import EventLog

MAX_WEBSOCKETS = 16

# A browser lists its subprotocols when it opens a websocket, and closes the websocket if the server
# accepts none of them.
SUBPROTOCOL = "gossipd"


Application = Callable[[dict[str, Any], Receive, Send], Awaitable[None]]


class Service(Protocol):
    """What the application needs from the daemon. Its methods may wait while the daemon restarts
    its node, for example to join another network.
    """

    async def methods(self, job: str) -> Mapping[str, Method]:
        """Return the JSON-RPC methods for a job; '' is the default job. Raises RpcError."""

    async def events_of(self, job: str) -> EventLog:
        """Return the event log of a job. Raises RpcError."""

    async def metrics(self) -> str:
        """The text of GET /metrics."""


class Gate(Protocol):
    """Decides who may call."""

    def admit(self, scope: dict[str, Any]) -> Caller:
        """Return the caller, as the request's headers identify it. Raises NotAdmitted."""


class ControlApp:
    """The ASGI application of one listener."""

    def __init__(
        self,
        service: Service,
        events: EventLog,
        *,
        access: Gate,
        transfers: Transfers | None = None,
        refusals: Refusals | None = None,
        average: Application | None = None,
        websockets: OpenWebsockets | None = None,
    ) -> None:
        """If `transfers` or `average` is None, this listener does not have their paths."""
        self._average = average
        self._refusals = refusals or Refusals()
        self._transfers = transfers
        self._service = service
        self._events = events
        self._access = access
        self._open_websockets = websockets or OpenWebsockets()
        self._websocket_count = 0  # of this listener alone, for MAX_WEBSOCKETS

    async def __call__(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        # The clock closes the connection unless a request is admitted in time. It stops while a
        # request is served, and then starts again for the next one.
        clock: Clock = scope["state"]["clock"]
        if not scope["http_version"].startswith("1."):
            # Refuse HTTP/2: its parallel requests on one connection would avoid the limits.
            clock.cut()
            return
        try:
            caller = self._access.admit(scope)
            WHO.set(caller.who)
            HAS_HOME.set(caller.has_home)
            clock.stop()
            if scope["type"] == "http":
                await self._http(scope, receive, send, caller.right)
            else:
                await self._websocket(scope, receive, send, caller.right)
        except NotAdmitted as refusal:
            self.count(scope, refusal)
            clock.start()  # hypercorn would wait forever if a large body is left unread
            await refuse(scope, receive, send, refusal)
        finally:
            clock.start()

    def count(self, scope: dict[str, Any], refusal: NotAdmitted) -> None:
        """Count a refusal for the audit log, if it is about a token."""
        if isinstance(refusal, TokenRefused):
            self._refusals.add(scope, refusal.cause)

    async def _http(
        self, scope: dict[str, Any], receive: Receive, send: Send, right: Right
    ) -> None:
        async def receive_if_admitted() -> Any:
            message = await receive()
            if message["type"] == "http.request" and message.get("body"):
                self._access.admit(scope)  # raises if the token was revoked during the upload
            return message

        path, job = _split(scope["path"])
        match scope["method"], path:
            case "POST", "/rpc":
                if (body := await read_body(receive_if_admitted)) is None:
                    return
                # This lets the method notice that the client disconnects. Each request runs in its
                # own task, so this value is not shared.
                RECEIVE_OF_CALL.set(receive)
                methods = await self._methods(job)
                text = await answer(
                    body,
                    methods,
                    read_only=right is Right.READ_ONLY,
                    on_refused=lambda: self._refusals.add(scope, ONLY_READS),
                )
                await reply(send, 200 if text else 204, text, "application/json")
            case "GET", "/metrics":
                await reply(send, 200, await self._service.metrics())
            case "GET", "/healthz":
                await reply(send, 200, "ok\n")
            case _, "/rpc":
                await reply(send, 405, "POST a JSON-RPC request, or open a websocket\n")
            case verb, "/average" | "/average/shared" if self._average is not None:
                if right is not Right.ADMIN:
                    raise TokenRefused(403, "average needs the admin token\n", ONLY_READS)
                if verb not in ("POST", "GET"):
                    raise NotAdmitted(405, "POST a safetensors file, or GET the last mean\n")
                with scope["state"]["large_reads"]():  # read the socket in large pieces
                    await self._while_admitted(self._average, scope, receive_if_admitted, send)
            case _ if path in PATHS and self._transfers is not None:
                methods = await self._methods(job)
                # Only a PUT has a body, during which the token is checked again.
                source = receive_if_admitted if scope["method"] == "PUT" else receive
                await self._transfers.serve(
                    scope, source, send, path=path, methods=methods, right=right
                )
            case _:
                await reply(
                    send,
                    404,
                    "the paths are /rpc, /average, /model, /models, /metrics and /healthz\n",
                )

    async def _while_admitted(
        self, application: Application, scope: dict[str, Any], receive: Receive, send: Send
    ) -> None:
        """Run an `application` that may wait for long. Raises NotAdmitted if the caller's token is
        revoked before the answer begins.

        While the application waits, it calls `receive` to notice a disconnect. So it gets a
        `receive` that also checks the token, every CHECK_S.
        """
        is_answering = False

        async def receive_and_check() -> Any:
            while True:
                with trio.move_on_after(CHECK_S):
                    return await receive()
                if not is_answering:
                    self._access.admit(scope)

        async def send_answer(message: Any) -> None:
            nonlocal is_answering
            is_answering = True
            await send(message)

        await application(scope, receive_and_check, send_answer)

    async def _websocket(
        self, scope: dict[str, Any], receive: Receive, send: Send, right: Right
    ) -> None:
        await receive()  # the ASGI message websocket.connect
        path, job = _split(scope["path"])
        if path != "/rpc":
            raise NotAdmitted(404, "the websocket is /rpc\n")
        if job:
            await self._methods(job)  # only to refuse an unknown job before accepting
        if self._websocket_count >= MAX_WEBSOCKETS:
            raise NotAdmitted(503, f"{MAX_WEBSOCKETS} websockets are open, which is the limit\n")
        self._websocket_count += 1
        try:
            await self._serve_websocket(job, scope, receive, send, right)
        finally:
            self._websocket_count -= 1

    async def _methods(self, job: str) -> Mapping[str, Method]:
        try:
            return await self._service.methods(job)
        except RpcError as error:
            raise NotAdmitted(404, f"{error}\n") from None

    async def _serve_websocket(
        self, job: str, scope: dict[str, Any], receive: Receive, send: Send, right: Right
    ) -> None:
        async def answer_message(body: str | bytes, connection: Connection) -> str:
            try:
                self._access.admit(scope)
            except NotAdmitted as refusal:
                self.count(scope, refusal)
                raise
            return await answer(
                body,
                await self._service.methods(job),
                connection,
                read_only=right is Right.READ_ONLY,
                on_refused=lambda: self._refusals.add(scope, ONLY_READS),
            )

        events = await self._service.events_of(job) if job else self._events
        chosen = SUBPROTOCOL if SUBPROTOCOL in scope.get("subprotocols", ()) else None
        await send({"type": "websocket.accept", "subprotocol": chosen})
        connection = Connection(
            events, receive, send, admit=lambda: self._access.admit(scope), answer=answer_message
        )
        await connection.serve(self._open_websockets)


def _split(path: str) -> tuple[str, str]:
    """Split off a job's name: '/rpc/a' gives ('/rpc', 'a'), and '/rpc' gives ('/rpc', '')."""
    first, _, job = path[1:].partition("/")
    return (f"/{first}", job) if job and f"/{first}" in ("/rpc", *PATHS) else (path, "")
