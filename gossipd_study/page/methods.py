"""The part of the control API that the page may call.

The other methods take paths, commands or code. Without them, a page's token cannot be used to read
or write files of this machine.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from daemon.control.app import Service
from daemon.control.errors import Code, RpcError
from daemon.control.jsonrpc import Method
from daemon.events import EventLog


@dataclass(frozen=True, slots=True)
class PageService:
    """Implements `control.app.Service`, with the methods that are `read_only` or `on_page`."""

    whole: Service

    async def methods(self, job: str) -> Mapping[str, Method]:
        """Raises RpcError."""
        return _LimitedMethods(await self.whole.methods(job))

    async def events_of(self, job: str) -> EventLog:
        """Raises RpcError."""
        return await self.whole.events_of(job)

    async def metrics(self) -> str:
        """As for other clients."""
        return await self.whole.metrics()


@dataclass(frozen=True, eq=False)
class _LimitedMethods(Mapping[str, Method]):
    """Limits a method when it is looked up: each call gets a new table, and needs one method."""

    whole: Mapping[str, Method]

    def __iter__(self) -> Iterator[str]:
        return iter(self.whole)

    def __len__(self) -> int:
        return len(self.whole)

    def __getitem__(self, name: str) -> Method:
        return _limited(self.whole[name])


def _limited(method: Method) -> Method:
    allowed = method.on_page
    if method.read_only or allowed is True:
        return method

    @functools.wraps(method.handler)
    async def checked(**arguments: Any) -> Any:
        if not allowed or not set(arguments) <= set(allowed):
            raise RpcError(Code.NOT_ALLOWED, f"the page may not make this call of {method.name}")
        return await method.handler(**arguments)

    return replace(method, handler=checked)
