"""Stores each run's history: who took part, with which software versions, and what happened.

A report needs this history when the run has ended, and nothing else keeps it.

Rules kept here:
- the history is written to the store when it changes. Events of training rounds update it at most
  every LOOK_S seconds;
- equal events are only counted, and only the last KEPT different events are kept. So weeks of
  training take kilobytes;
- about other members, it has only public facts: their names, their rough numbers of records, and
  why they do not train.
"""

from __future__ import annotations

import functools
import json
import math
import platform
import time
from importlib.metadata import PackageNotFoundError, version
from typing import cast

import trio

from daemon.application import Application
from daemon.events import Event
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.state.contribution import events_key
from daemon.job.state.run_table import outcome_of
from daemon.storage.job_store import JobStore
from daemon.version import VERSION
from gossipd.api.metrics import ModelFigures
from gossipd.api.record import RecordedEvent, RunHistory
from overlay.wire.messages import PROTOCOL_VERSION

LOOK_S = 5.0
KEPT = 200
MAX_MEMBERS = 1000  # overflow rule: further members are not named
# The events that a reader of the results should know about. The results of rounds are stored
# elsewhere.
RECORDED_EVENTS = (
    "member.joined", "member.left", "member.dead", "member.returned", "member.revoked",
    "member.expired", "peer.refused", "peer.suspicious", "peer.blocked", "peer.unblocked",
    "peer.incompatible", "robust.too_small", "train.warning", "train.failed", "train.retry",
    "train.continued", "train.rejoined", "train.converged", "train.finished",
    "train.finished_alone", "job.ordered", "learner.died", "script.ended", "script.died",
    "model.imported", "checkpoint.failed", "metrics.lost", "data.notes", "privacy.spent",
    "privacy.confirmed", "disk.full", "clock.wrong", "data.changed", "sum.failed",
    "circle.approved",
)  # fmt: skip
ENDS = ("train.finished", "train.finished_alone")
# Two events of one kind count as equal if they agree in these keys of their data.
DISTINGUISHING_KEYS = ("peer", "kind", "cause", "state", "order")


class StoredEvent(RecordedEvent, total=False):
    """An event as it is stored. `mark` has its kind and its values of DISTINGUISHING_KEYS."""

    mark: list[object]


async def keep_history(job: LocalJob, application: Application) -> None:
    """Keep the current run's history up to date. Runs until cancelled."""
    run = ""
    history = _empty_history()
    looked_at = -math.inf
    # Fill the cache in a thread, because that reads many files.
    await job.local.store.in_thread(_versions)
    with job.local.events.subscribe() as events:
        async for event in events:
            progress = job.local.progress
            now = trio.current_time()
            is_due = event.kind.startswith("train.") and now - looked_at >= LOOK_S
            is_result = event.kind == "site.results"  # a study's site has shown its metrics
            if not progress.run or not (is_due or is_result or event.kind in RECORDED_EVENTS):
                continue
            if progress.run != run:
                run = progress.run
                # Read this without an await, so that no other run begins before the event is noted.
                history = stored_history(job.local.store, run)
            text_before = json.dumps(history)
            looked_at = now
            _note_own_state(history, job)
            _note_members(history, job)
            # The metrics that a study's sites show each other, and those of all sites together.
            sites, total = application.site_figures(job)
            history |= {"sites": sites, "total": total}
            # Do not enter a run's end into the next run's history. Events arrive late, so
            # `progress.run` may be the next run by now. That is assumed if no learner has loaded
            # the run (`is_ready`), because such a run cannot have ended.
            is_of_earlier_run = event.kind in ENDS and not progress.is_ready
            if event.kind in RECORDED_EVENTS and not is_of_earlier_run:
                _note_event(history, event, job)
            # Do not write after the event disk.full: a failing write would report that event again.
            # The change stays in `history`, and is written with the next change.
            if (text := json.dumps(history)) != text_before and event.kind != "disk.full":
                job.local.remember({events_key(run): text})


def stored_history(store: JobStore, run: str) -> RunHistory:
    """Read a run's history. It has no entries for a run that an earlier release has trained."""
    stored: RunHistory = json.loads(store.get(events_key(run), "{}"))
    return _empty_history() | stored


def read_history(store: JobStore, run: str) -> RunHistory:
    """Read a run's history for the control API, without the internal `mark` of its events. `last`,
    the metrics of the last model, comes from the run's `Outcome` if it has one."""
    history = stored_history(store, run)
    if (outcome := outcome_of(store, run)) is not None:
        history["last"] = cast("ModelFigures", outcome.last) or None
    for event in _stored_events(history):
        del event["mark"]
    return history


def _empty_history() -> RunHistory:
    return {"versions": [], "members": {}, "events": [], "sites": []}


def _stored_events(history: RunHistory) -> list[StoredEvent]:
    return cast("list[StoredEvent]", history["events"])


def _note_own_state(history: RunHistory, job: LocalJob) -> None:
    progress = job.local.progress
    history.setdefault("began_at", time.time())
    if progress.is_ready:  # a learner has loaded the run
        history["model"] = progress.model.layout_text
        # Update the number of records only while rounds are left, because data that are loaded
        # after the end have not trained the model. At other times, set it only if it is missing.
        if progress.state is State.TRAINING and progress.position.round < progress.position.rounds:
            history["records"] = progress.data.samples
        history.setdefault("records", progress.data.samples)
        history["part"] = None if progress.part is None else progress.part + 1  # counted from 1
        # While rounds go on, the last model changes too often to be written down.
        last = None if progress.state is State.TRAINING else progress.results.last
        history |= {"best": progress.results.best, "last": last}
        # Why no best model is chosen, and why early stopping is off; '' if that is not so.
        history |= {
            "not_chosen": progress.results.not_chosen,
            "patience_off": progress.ending.patience_off,
        }
        history |= {"data_since": progress.data.since, "data_changed": progress.data.changed}
        history |= {"device": job.local.store.get("device"), "notes": list(progress.data.notes)}
    if (versions := _versions()) not in history["versions"]:
        history["versions"].append(versions)


@functools.cache
def _versions() -> dict[str, str]:
    versions = {"gossipd": VERSION, "protocol": str(PROTOCOL_VERSION)}
    for library in ("torch", "torchvision", "opacus"):
        try:
            versions[library] = version(library)
        except PackageNotFoundError:
            continue
    return versions | {"python": platform.python_version(), "system": platform.platform()}


def _note_members(history: RunHistory, job: LocalJob) -> None:
    """Record the neighbours that trained this run, and the members that said why they do not."""
    local = job.local
    members = history["members"]
    run = local.progress.run
    left_out = job.left_out.members()  # by member: why it does not train
    states = {peer: state for peer, state in local.view.states().items() if state.run == run}
    for peer in (states | left_out).keys() - {job.local.overlay.my_id}:
        if peer not in members and len(members) >= MAX_MEMBERS:
            continue
        known = members.setdefault(peer, {"name": "", "records": 0, "left_out": ""})
        known["name"] = local.name_of(peer)
        known["left_out"] = left_out.get(peer, "")
        if peer in states and states[peer].samples:
            known["records"] = states[peer].samples


def _note_event(history: RunHistory, event: Event, job: LocalJob) -> None:
    """Add an event to the history, or count it if an equal event is there."""
    data = {key: value for key, value in event.data.items() if value not in (None, "", [])}
    if peer := data.get("peer"):
        # Prefer the name of the member's site, even if the member was revoked since.
        data["name"] = job.local.sites.ever_of(peer) or data.get("name") or job.local.name_of(peer)
    mark = [event.kind, *(data.get(key) for key in DISTINGUISHING_KEYS)]
    events = _stored_events(history)
    for known in events:
        if known["mark"] == mark:
            known |= {"data": data, "last_at": event.at, "count": known["count"] + 1}
            return
    events.append(
        {"mark": mark, "kind": event.kind, "data": data, "at": event.at, "last_at": event.at,
         "count": 1}
    )  # fmt: skip
    del events[:-KEPT]
