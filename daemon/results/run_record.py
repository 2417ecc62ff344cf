"""The record of each run: who took part, with which versions, and what happened. A report needs it
when the run has ended, and nothing else keeps it.

Rules kept here:
- the record is in the store, by the run's name. It is written when it changes, and rounds are
  looked at every LOOK_S seconds at most;
- equal events are counted, and beyond KEPT different ones the oldest is forgotten, so that weeks of
  training take kilobytes;
- of other members it has what they tell all: name, rough number of records, why they do not train.
"""

from __future__ import annotations

import functools
import json
import math
import platform
import time
from dataclasses import asdict
from importlib.metadata import PackageNotFoundError, version
from typing import Any

import trio

from daemon.control.errors import Code, RpcError
from daemon.events import Event
from daemon.job.privacy.leak_meter import RESULT
from daemon.job.privacy.ledger import declared, uncounted
from daemon.node import Node
from daemon.results.sites import table
from daemon.results.stored_runs import StoredRuns
from daemon.storage.store import Store
from daemon.subject import Subject
from daemon.version import VERSION
from overlay.wire.messages import PROTOCOL_VERSION

LOOK_S = 5.0
KEPT = 200
MOST_MEMBERS = 1000  # overflow rule: further ones are not named
# Events that a reader of the results should know. Rounds are in the metrics.
TOLD = (
    "member.joined", "member.left", "member.dead", "member.returned", "member.revoked",
    "member.expired", "peer.refused", "peer.suspicious", "peer.blocked", "peer.unblocked",
    "peer.incompatible", "robust.too_small", "train.warning", "train.failed", "train.retry",
    "train.continued", "train.rejoined", "train.converged", "train.finished",
    "train.finished_alone", "job.ordered", "learner.died", "script.ended", "script.died",
    "model.imported", "checkpoint.failed", "metrics.lost", "data.notes", "privacy.spent",
    "privacy.confirmed", "disk.full", "clock.wrong",
)  # fmt: skip
# What else makes two events different: a warning of another kind is another one.
TELLS_APART = ("peer", "kind", "cause", "state", "order")


class RecordApi(Subject):
    """What is on record of a run."""

    async def show(self, run: str = "") -> dict[str, Any]:
        """Who trained the current run, or another one, with which versions, and what happened.

        - `members`: other members by id, with their rough number of `records` and why they were
          `left_out`; `records`: the exact number of this peer
        - `versions`: of gossipd, its protocol, and what computes; several after an upgrade
        - `sites`: as in model.sites
        - `events`: equal ones once, with their `count`, the first (`at`) and the last time
        - `best`: the round and the figures of the best model on this peer's held-out data
        - `sent`: what other peers were given, by peer and kind
        - `meter`, `taken`, `declared` and `uncounted`: as in privacy.show, of this run

        What an earlier version of gossipd did not record is missing."""
        node, store = self._node, self._node.store
        run = run or node.local.progress.run
        if not run:
            raise RpcError(Code.UNKNOWN_RUN, "there is no job yet, so there is nothing to report")
        if run != node.local.progress.run:
            await StoredRuns(node).check(run)
        await node.local.sent.write()

        def read() -> dict[str, Any]:
            meter = json.loads(store.get(RESULT, "{}"))
            return {
                **read_record(store, run),
                "run": run,
                "sent": [asdict(entry) for entry in store.sent_in_run(run)],
                "meter": meter if meter.get("run") == run else None,
                "taken": [asdict(steps) for steps in store.private_steps() if steps.run == run],
                "declared": declared(store).get(run, 0.0),
                "uncounted": uncounted(store, run),
            }

        answer = await store.in_thread(read)
        me = node.overlay.members.me
        names = {peer: member["name"] for peer, member in answer["members"].items()}
        for event in answer["events"]:
            del event["mark"]
        for entry in answer["sent"]:
            entry["name"] = names.get(entry["peer"]) or node.local.name_of(entry["peer"])
        return {**answer, "peer": me.peer_id, "name": me.name}


async def keep_record(node: Node) -> None:
    """Keep the current run's record up to date. Runs for ever."""
    run, record, looked_at = "", dict[str, Any](), -math.inf
    await node.store.in_thread(_versions)  # reads many files, and is remembered
    with node.events.subscribe() as events:
        async for event in events:
            progress, now = node.local.progress, trio.current_time()
            is_due = event.kind.startswith("train.") and now - looked_at >= LOOK_S
            is_result = event.kind == "site.results"
            if not progress.run or not (is_due or is_result or event.kind in TOLD):
                continue
            if progress.run != run:
                run = progress.run
                record = await node.store.in_thread(read_record, node.store, run)
            before, looked_at = json.dumps(record), now
            _note_myself(record, node)
            _note_members(record, node)
            record["sites"] = table(node)
            if event.kind in TOLD:
                _note_event(record, event, node)
            if (text := json.dumps(record)) != before:
                node.local.remember({_key(run): text})


def read_record(store: Store, run: str) -> dict[str, Any]:
    """The record of a run; without entries for one that an earlier version trained."""
    found: dict[str, Any] = json.loads(store.get(_key(run), "{}"))
    return {"versions": [], "members": {}, "events": [], "sites": [], **found}


def _key(run: str) -> str:
    return f"record {run}"


def _note_myself(record: dict[str, Any], node: Node) -> None:
    progress = node.local.progress
    record.setdefault("began_at", time.time())
    if progress.is_ready:
        record |= {"records": progress.samples, "model": progress.layout_text}
        record["part"] = None if progress.part is None else progress.part + 1
        record["best"] = progress.best
        record |= {"device": node.store.get("device"), "notes": list(progress.notes)}
    if (versions := _versions()) not in record["versions"]:
        record["versions"].append(versions)


@functools.cache
def _versions() -> dict[str, str]:
    """Of what computes the results."""
    found = {"gossipd": VERSION, "protocol": str(PROTOCOL_VERSION)}
    for library in ("torch", "torchvision", "opacus"):
        try:
            found[library] = version(library)
        except PackageNotFoundError:
            continue
    return found | {"python": platform.python_version(), "system": platform.platform()}


def _note_members(record: dict[str, Any], node: Node) -> None:
    """Neighbours that trained this run, and members that told why they do not."""
    local, members = node.local, record["members"]
    run, left_out = local.progress.run, node.session.left_out.members()
    states = {peer: state for peer, state in local.view.states().items() if state.run == run}
    for peer in (states | left_out).keys() - {node.overlay.my_id}:
        if peer not in members and len(members) >= MOST_MEMBERS:
            continue
        known = members.setdefault(peer, {"name": "", "records": 0, "left_out": ""})
        known["name"] = local.name_of(peer)
        known["left_out"] = left_out.get(peer, "")
        if peer in states and states[peer].samples:
            known["records"] = states[peer].samples


def _note_event(record: dict[str, Any], event: Event, node: Node) -> None:
    data = {key: value for key, value in event.data.items() if value not in (None, "", [])}
    if peer := data.get("peer"):
        data["name"] = data.get("name") or node.local.name_of(peer)
    mark = [event.kind, *(data.get(key) for key in TELLS_APART)]
    events = record["events"]
    for known in events:
        if known["mark"] == mark:
            known |= {"data": data, "last_at": event.at, "count": known["count"] + 1}
            return
    events.append(
        {"mark": mark, "kind": event.kind, "data": data, "at": event.at, "last_at": event.at,
         "count": 1}
    )  # fmt: skip
    del events[:-KEPT]
