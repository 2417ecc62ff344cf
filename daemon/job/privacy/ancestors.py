"""Finds the *ancestors* of a run: the earlier runs whose training is in its model.

A run can continue the model of an earlier one. A model's ε has to cover the steps of all its
ancestors, so the ledger needs them.

Four sources in the store say which run was continued: this peer's tally of its own training, the
other members' statements, the parent that the run's job names, and the run's history of events.
"""

from __future__ import annotations

import json

from daemon.job.state.contribution import events_key, read_kept, read_tally
from daemon.job.state.run_table import job_key
from daemon.storage.job_store import JobStore


def ancestors(store: JobStore, run: str) -> frozenset[str]:
    """Return the runs that `run` continues at any member, directly or through other runs."""
    earlier_runs = set[str]()
    runs_to_visit = [run]
    while runs_to_visit:
        new_ancestors = _continued(store, runs_to_visit.pop()) - earlier_runs - {"", run}
        earlier_runs |= new_ancestors
        runs_to_visit += new_ancestors
    return frozenset(earlier_runs)


def _continued(store: JobStore, run: str) -> set[str]:
    """Return the runs that `run` continues directly. Releases without signed statements have
    recorded that only in an event."""
    tally = read_tally(store, run)
    events = json.loads(store.get(events_key(run), "{}"))
    job = json.loads(store.get(job_key(run), "{}"))
    return {
        job.get("experiment", {}).get("parent", ""),
        tally.continues if tally is not None else "",
        *(signed.read().continues for signed in read_kept(store, run).signed.values()),
        *(
            event["data"]["run"]
            for event in events.get("events", ())
            if event["kind"] == "train.continued"
        ),
    }
