"""Connects a confined script to its learner, and passes on the few calls that training needs.

The sandbox can open no connection. If it could reach the control socket, it would have all rights
of the owner. `gossipd.broker` is the script's side, and describes the requests.

Rules kept here:
- a call is parsed, checked against METHODS, and written anew. It is always about the script's job;
- the script gets nothing for a run whose offer is another text;
- at most MAX_CALLS are served at a time. Further ones wait in the socket.
"""

from __future__ import annotations

import contextlib
import json
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

import trio

from daemon.config.settings import Config
from gossipd.broker import CALL, REPLY
from gossipd.client import MAX_TIMEOUT_S, ControlError, Target, post
from gossipd.system import channels, local_connections

# The methods that a confined script may call, with their parameters.
METHODS = {
    "node.info": set(),
    "job.show": set(),
    "train.status": set(),
    "script.config": {"values", "fresh_after"},
    "script.find_run": {"name", "config", "experiment", "fresh_after", "digest"},
    "script.fetch_model": {"name", "max_bytes"},
    "script.record_code": {"run", "digest"},
    "script.report": {"run", "metrics"},
}
AFTER_END = "script.report"  # may come when the next run has begun
MAX_CALLS = 8
MAX_CALL_BYTES = 1 << 16
TRANSFER_S = 30.0  # for a call to arrive, and for its answer to leave
NOT_ALLOWED = "an offered script may not make this call; it can only train the leader's runs"
REPLACED = "the job no longer offers this script's text"


class Broker:
    """Serves one confined script."""

    def __init__(self, config: Config, *, is_offered: Callable[[], bool]) -> None:
        """`is_offered` returns whether the script's text is still offered and approved."""
        self._config = config
        self._is_offered = is_offered
        self._calls = trio.Semaphore(MAX_CALLS)

    async def serve(self, requests: socket.socket) -> None:
        """Answer the requests that arrive on a socket, until the script has closed it."""
        requests.setblocking(False)
        async with trio.open_nursery() as nursery:
            # A script that does not read its replies fills the socket, and is served no more.
            with requests, contextlib.suppress(OSError):
                while True:
                    await trio.lowlevel.wait_readable(requests)
                    if not (kind := requests.recv(1)):
                        return
                    if kind == CALL:
                        await self._calls.acquire()
                        own_end, scripts_end = channels.private_pair()
                        nursery.start_soon(self._pass_call, own_end)
                        _give(requests, scripts_end)
                    else:
                        _give(requests, self._learner_connection())

    def _learner_connection(self) -> socket.socket | None:
        if not self._is_offered():
            return None
        try:
            connection = local_connections.connect(self._config.script_socket, timeout_s=0)
        except OSError:
            return None
        connection.setblocking(True)
        return connection

    async def _pass_call(self, connection: socket.socket) -> None:
        ended_early = (trio.BrokenResourceError, trio.TooSlowError, ControlError)
        try:
            with connection, contextlib.suppress(*ended_early):
                async with trio.SocketStream(trio.socket.from_stdlib_socket(connection)) as stream:
                    body = b""
                    with trio.fail_after(TRANSFER_S):
                        while len(body) <= MAX_CALL_BYTES and (
                            piece := await stream.receive_some()
                        ):
                            body += piece
                    answer = await self.answer_call(body)
                    with trio.fail_after(TRANSFER_S):
                        await stream.send_all(answer.encode())
        finally:
            self._calls.release()

    async def answer_call(self, body: bytes) -> str:
        """Return the JSON-RPC response to a request. Raises ControlError."""
        try:
            request = json.loads(body)
            method = request["method"]
            params = request["params"]
            is_allowed = isinstance(params, dict) and params.keys() <= METHODS[method]
        except (ValueError, LookupError, TypeError, RecursionError):
            is_allowed = False
        if not is_allowed:
            return _refusal(NOT_ALLOWED)
        if method != AFTER_END and not self._is_offered():
            return _refusal(REPLACED)
        target = Target(self._config.control_socket, timeout_s=MAX_TIMEOUT_S, job=self._config.job)
        text = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        return await trio.to_thread.run_sync(partial(post, target, text), abandon_on_cancel=True)


def _give(requests: socket.socket, connection: socket.socket | None) -> None:
    """Reply to a request with a connection, or without one. Raises OSError."""
    if connection is None:
        requests.send(REPLY)
        return
    with connection:
        channels.send(requests, REPLY, [connection.fileno()])


def _refusal(message: str) -> str:
    error: dict[str, Any] = {"message": message, "data": {"kind": "not_allowed"}}
    return json.dumps({"jsonrpc": "2.0", "id": 1, "error": error})
