"""Starts the control API: opens its listeners, and gives each request the current node's methods.

The node is replaced when the daemon changes its key or its network, while the listeners stay open.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import trio

from daemon.api import average, methods
from daemon.api.catalogue import named
from daemon.application import Application, ControlServer
from daemon.config.settings import Config
from daemon.control.access import Access, access_over_tcp, read_tokens
from daemon.control.app import ControlApp, Gate
from daemon.control.auditing import Auditor
from daemon.control.jsonrpc import Method
from daemon.control.listener import Tls, serve
from daemon.control.named_tokens import NamedTokens
from daemon.control.refusals import Refusals
from daemon.control.responses import Receive, Send
from daemon.control.transfers import Transfers
from daemon.control.websocket import OpenWebsockets
from daemon.events import EventLog
from daemon.job.local_job import LocalJob
from daemon.node import Node
from overlay.addresses import joined_address, split_address


class ControlApi:
    """The control API of a daemon."""

    def __init__(
        self, config: Config, events: EventLog, application: Application, nursery: trio.Nursery
    ) -> None:
        self.events = events
        self.application = application
        self.binds: list[str] = []  # the addresses of the open listeners
        self.websockets = OpenWebsockets()
        self._nursery = nursery
        self._node: Node | None = None
        self._transfers = Transfers(config.data_dir)  # uploads and downloads of model files
        self.downloads = self._transfers.downloads
        self._auditor = Auditor(config.data_dir)
        self._refusals = Refusals()  # counts the requests that had no valid token
        # Set, and replaced by a new event, whenever a new node takes over.
        self._replaced = trio.Event()
        # Give the application the parts with which it can open further listeners of its own.
        application.serve(
            ControlServer(
                self,
                events,
                self._transfers,
                self._auditor,
                self._refusals,
                self.websockets,
                nursery,
            )
        )

    async def serve(self, node: Node) -> None:
        """Answer calls with the methods of `node` from now on. The first call also opens the
        listeners, and raises OSError if one cannot be opened.
        """
        self._node = node
        self._replaced.set()
        self._replaced = trio.Event()
        if not self.binds:
            await self._listen(node.config)

    async def _listen(self, config: Config) -> None:
        """Open the Unix socket, and the TCP port if one is configured."""
        await trio.to_thread.run_sync(self._transfers.delete_leftovers)
        self._nursery.start_soon(self._refusals.keep_writing, config.data_dir)
        self._nursery.start_soon(self._auditor.keep_writing)
        # The imported function `serve` runs one HTTP listener in a task, and reports its address.
        # The Unix socket gets an empty `Access`, which asks for no token.
        unix = f"unix:{config.control_socket}"
        self.binds.append(await self._nursery.start(serve, self._app(Access()), unix))
        if not config.control.tcp:
            return
        host, port = split_address(config.control.tcp)
        tokens = read_tokens(
            config.token_file, config.read_token_file, NamedTokens(config.data_dir)
        )
        access = access_over_tcp(host, names=config.control.hosts, tokens=tokens)
        tls = Tls(*config.control_tls) if config.control_tls else None
        bind = joined_address(host, port)
        self.binds.append(await self._nursery.start(serve, self._app(access), bind, tls))

    def _app(self, access: Gate) -> ControlApp:
        """Build the ASGI application of one listener. `access` decides who may call what."""
        return ControlApp(
            self,
            self.events,
            access=access,
            transfers=self._transfers,
            refusals=self._refusals,
            average=self._average,
            websockets=self.websockets,
        )

    async def _average(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        await average.serve(await self._current(), self._auditor, scope, receive, send)

    async def _current(self) -> Node:
        """Return the current node. If it is about to be replaced, wait for the new node."""
        while self._node is None or self._node.wants_restart:
            await self._replaced.wait()
        return self._node

    # Implements `control.app.Service`.

    async def methods(self, job: str) -> Mapping[str, Method]:
        """Return the methods for the job with this name or id. Raises RpcError."""
        node = await self._current()
        return methods.MethodTable(node, _job_named(node, job), self._auditor)

    async def events_of(self, job: str) -> EventLog:
        """Return the event log of the job with this name or id."""
        return _job_named(await self._current(), job).local.events

    async def metrics(self) -> str:
        """Return the current metrics in Prometheus' text format."""
        # Imported here, because its library takes a megabyte of memory.
        from daemon import prometheus

        return prometheus.render(await self._current())


def _job_named(node: Node, name: str) -> LocalJob:
    """Find a job. No name means the first job, unless this peer trains only one added job."""
    return named(node, name) if name else node.catalogue.usual()
