"""The control API's method table, used for calls, for `rpc.discover` and for the documentation.

Rules kept here:
- a method is an async function with typed parameters; its docstring's first line is its summary;
- every method is marked as read-only or not, for the read-only token;
- errors are RpcErrors with the kinds of `control.errors`; the codes keep their meaning;
- a method lets StoreFailed pass: `control.jsonrpc` tells the client;
- no method returns a secret, except those that are made for one use.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from daemon.api.catalogue import CatalogueApi
from daemon.api.dashboard import DashboardApi
from daemon.api.data import DataApi
from daemon.api.model import ModelApi
from daemon.api.network import NetworkApi
from daemon.api.node import EventsApi, NodeApi
from daemon.api.overlay import OverlayApi
from daemon.api.privacy import PrivacyApi
from daemon.api.tickets import TicketApi
from daemon.api.training import JobApi, MetricsApi, TrainApi, TrustApi
from daemon.control.jsonrpc import Handler, Method, document
from daemon.node import Node
from daemon.results.run_record import RecordApi
from daemon.results.sites import SitesApi
from daemon.version import VERSION

# Subjects that each job has for itself (see `of_job`).
OF_JOB = ("train.", "job.", "model.", "metrics.", "data.", "node.status", "events.list")
OF_ALL = ("job.list", "job.add", "job.join", "job.leave", "job.remove", "train.allow",
          "train.disallow", "train.block", "train.unblock")  # fmt: skip


def of_job(whole: Mapping[str, Method], own: Mapping[str, Method]) -> dict[str, Method]:
    """The methods that speak of an added job: its `own` ones, where the subject is the job."""
    return {
        name: own[name] if name.startswith(OF_JOB) and name not in OF_ALL else method
        for name, method in whole.items()
    }


def build(node: Node, dashboard: DashboardApi) -> dict[str, Method]:
    """The method table of a node."""
    methods: dict[str, Method] = {}
    for name, (handler, read_only) in _handlers(node, dashboard, lambda: methods).items():
        summary = (handler.__doc__ or "").strip().splitlines()[0]
        methods[name] = Method(name, summary, handler, read_only)
    return methods


def _handlers(
    node: Node, dashboard: DashboardApi, table: Callable[[], dict[str, Method]]
) -> dict[str, tuple[Handler, bool]]:
    async def discover() -> dict[str, Any]:
        """The OpenRPC document of this API."""
        return document(table(), version=VERSION)

    node_, overlay_, train, job = NodeApi(node), OverlayApi(node), TrainApi(node), JobApi(node)
    model, metrics, events = ModelApi(node), MetricsApi(node), EventsApi(node)
    data, tickets, sites = DataApi(node), TicketApi(node), SitesApi(node)
    record, catalogue = RecordApi(node), CatalogueApi(node)
    trust, network, privacy = TrustApi(node), NetworkApi(node), PrivacyApi(node)
    return {
        "rpc.discover": (discover, True),
        "node.info": (node_.info, True),
        "node.status": (node_.status, True),
        "node.doctor": (node_.doctor, True),
        "node.stop": (node_.stop, False),
        "overlay.members": (overlay_.members, True),
        "overlay.topology": (overlay_.topology, True),
        "overlay.join": (overlay_.join, False),
        "overlay.leave": (overlay_.leave, False),
        "network.invite": (tickets.invite, False),
        "network.tickets": (tickets.tickets, True),
        "network.cancel": (tickets.cancel, False),
        "network.revoke": (network.revoke, False),
        "network.rotate": (network.rotate, False),
        "network.deputize": (network.deputize, False),
        "network.take_over": (network.take_over, False),
        "train.status": (train.status, True),
        "train.start": (train.start, False),
        "train.stop": (train.stop, False),
        "train.pause": (train.pause, False),
        "train.resume": (train.resume, False),
        "train.prepare": (train.prepare, False),
        "train.block": (trust.block, False),
        "train.unblock": (trust.unblock, False),
        "train.allow": (trust.allow, False),
        "train.disallow": (trust.disallow, False),
        "job.list": (catalogue.jobs, True),
        "job.add": (catalogue.add, False),
        "job.join": (catalogue.join, False),
        "job.leave": (catalogue.leave, False),
        "job.remove": (catalogue.remove, False),
        "job.show": (job.show, True),
        "job.record": (record.show, True),
        "job.submit": (job.submit, False),
        "job.approve": (job.approve, False),
        "job.pause": (job.pause, False),
        "job.resume": (job.resume, False),
        "job.stop": (job.stop, False),
        "data.figures": (data.figures, False),
        "data.share": (data.share, False),
        "data.scales": (data.scales, True),
        "data.agree": (data.agree, False),
        "model.evaluate": (model.evaluate, True),
        "model.export": (model.export, False),
        "model.gather": (model.gather, False),
        "model.import": (model.import_file, False),
        "model.list": (model.runs, True),
        "model.delete": (model.delete, False),
        "model.compared": (sites.keep, False),
        "model.show": (sites.show, False),
        "model.sites": (sites.sites, True),
        "privacy.show": (privacy.show, True),
        "privacy.sent": (privacy.sent, True),
        "privacy.confirm": (privacy.confirm, False),
        "privacy.reset": (privacy.reset, False),
        "metrics.get": (metrics.get, True),
        "events.list": (events.list, True),
        "events.subscribe": (events.subscribe, True),
        "dashboard.open": (dashboard.open, False),
    }
