"""Collects the control API's methods, for calls, for `rpc.discover` and for the documentation.

A method is a function with the decorator `@method` (`daemon.control.declaring`). Those of the
optional `gossipd_study.api` are imported only when a client asks for a method that `daemon.api`
lacks, so a daemon that only trains does not load them.
"""

from __future__ import annotations

import functools
import importlib
import pkgutil
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from daemon.application import STUDY_API
from daemon.control.auditing import Auditor
from daemon.control.declaring import DECLARED, about, method, subjects_of
from daemon.control.errors import RpcError
from daemon.control.jsonrpc import Method
from daemon.control.openrpc import document
from daemon.job.local_job import LocalJob
from daemon.job_commands import with_job
from daemon.node import Node
from daemon.results.run_numbers import run_id
from daemon.version import VERSION
from gossipd.api.node import OpenRpcDocument
from gossipd.api.parameters import NAMES_RUN
from gossipd.launch import has_study
from gossipd.messages import Message

CORE_API = "daemon.api"


@functools.cache
def declared() -> Mapping[str, Method]:
    """Import all modules with methods, and return the methods by name."""
    _import_modules(CORE_API)
    if has_study():
        _import_modules(STUDY_API)
    return dict(sorted(DECLARED.items()))


@functools.cache
def _import_modules(package: str) -> None:
    for module in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
        importlib.import_module(module.name)


@functools.cache
def _takes_run(name: str) -> bool:
    return DECLARED[name].meanings.get("run") == NAMES_RUN


@dataclass(frozen=True, eq=False)
class MethodTable(Mapping[str, Method]):
    """Maps each name to a method that is ready to call: it is bound to this `node` and this `job`,
    and the `auditor` writes its calls to the audit log.
    """

    node: Node
    job: LocalJob
    auditor: Auditor | None = None

    def __iter__(self) -> Iterator[str]:
        return iter(declared())

    def __len__(self) -> int:
        return len(declared())

    def __getitem__(self, name: str) -> Method:
        _import_modules(CORE_API)
        unbound = DECLARED.get(name) or declared()[name]
        is_about_job = LocalJob in subjects_of(unbound.handler)
        # Fill in the handler's parameters that have these types.
        bound = about(unbound, {Node: self.node, LocalJob: self.job})
        if self.job.id:
            bound = self._for_added_job(bound, is_about_job=is_about_job)
        if self.auditor is not None:
            has_run = is_about_job and self.job.posted
            bound = self.auditor.around(bound, f"{self.job.name} {self.job.run}" if has_run else "")
        return self._taking_run_numbers(bound) if _takes_run(name) else bound

    def _taking_run_numbers(self, bound: Method) -> Method:
        """Wrap a method, so that it and the audit log get a run's id for its number or name."""

        @functools.wraps(bound.handler)
        async def handler(*positional: Any, **arguments: Any) -> Any:
            if word := arguments.get("run"):
                arguments["run"] = await run_id(self.job, word)
            return await bound.handler(*positional, **arguments)

        return replace(bound, handler=handler)

    def _for_added_job(self, bound: Method, *, is_about_job: bool) -> Method:
        """Wrap a method for an added job. The wrapper tells `node.application` which job the call
        is about, and adds the job's name to the commands that an error message suggests.
        """

        @functools.wraps(bound.handler)
        async def handler(*connection: Any, **arguments: Any) -> Any:
            try:
                with self.node.application.calling(self.job):
                    return await bound.handler(*connection, **arguments)
            except RpcError as error:
                if is_about_job:
                    error.args = (with_job(Message.of(error), self.job.name),)
                raise

        return replace(bound, handler=handler)


@method("rpc.discover", read_only=True)
async def discover() -> OpenRpcDocument:
    """The OpenRPC document of this API."""
    return _document()


@functools.cache
def _document() -> OpenRpcDocument:
    return document(declared(), version=VERSION)
