"""All methods of the control API, for calls, for `rpc.discover` and for the documentation."""

from __future__ import annotations

import functools
import importlib
import pkgutil
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from daemon import api
from daemon.control.auditing import Auditor
from daemon.control.declaring import DECLARED, about, method, subjects_of
from daemon.control.errors import RpcError
from daemon.control.jsonrpc import Method
from daemon.control.openrpc import document
from daemon.job.local_job import LocalJob
from daemon.job_commands import with_job
from daemon.node import Node, meaning
from daemon.version import VERSION
from gossipd.api.node import OpenRpcDocument
from gossipd.messages import Message
from gossipd_study.api.dashboard import Dashboard


@functools.cache
def declared() -> Mapping[str, Method]:
    """The methods of all modules of this package, by name."""
    for module in pkgutil.walk_packages(api.__path__, f"{api.__name__}."):
        importlib.import_module(module.name)
    return dict(sorted(DECLARED.items()))


def table(
    node: Node, job: LocalJob, dashboard: Dashboard, auditor: Auditor | None = None
) -> dict[str, Method]:
    """The methods for a client that means this job. The `auditor` records their calls."""
    subjects = {Node: node, LocalJob: job, Dashboard: dashboard}
    found = {name: about(one, subjects) for name, one in declared().items()}
    if job.id:
        found = {name: _for_added_job(handler, job) for name, handler in found.items()}
    if auditor is None:
        return found
    meant = f"{job.name} {job.run}" if job.posted else ""
    of_job = {name for name, one in declared().items() if LocalJob in subjects_of(one.handler)}
    return {
        name: auditor.around(handler, meant if name in of_job else "")
        for name, handler in found.items()
    }


def _for_added_job(bound: Method, job: LocalJob) -> Method:
    @functools.wraps(bound.handler)
    async def handler(*connection: Any, **arguments: Any) -> Any:
        try:
            with meaning(job):
                return await bound.handler(*connection, **arguments)
        except RpcError as error:
            if LocalJob in subjects_of(declared()[bound.name].handler):
                error.args = (with_job(Message.of(error), job.name),)
            raise

    return replace(bound, handler=handler)


@method("rpc.discover", read_only=True)
async def discover() -> OpenRpcDocument:
    """The OpenRPC document of this API."""
    return _document()


@functools.cache
def _document() -> OpenRpcDocument:
    return document(declared(), version=VERSION)
