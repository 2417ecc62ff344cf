"""The runs whose training is in a run's model. The ε of a model is that of all their steps."""

from __future__ import annotations

import json

from daemon.job.state.contribution import events_key, read_kept, read_tally
from daemon.storage.job_store import JobStore


def ancestors(store: JobStore, run: str) -> frozenset[str]:
    """The runs that this one continues at any site of its record, and those that they continue."""
    found = set[str]()
    open_runs = [run]
    while open_runs:
        new = _continued(store, open_runs.pop()) - found - {"", run}
        found |= new
        open_runs += new
    return frozenset(found)


def _continued(store: JobStore, run: str) -> set[str]:
    """Releases without statements have only noted an event."""
    tally = read_tally(store, run)
    events = json.loads(store.get(events_key(run), "{}"))
    return {
        tally.continues if tally is not None else "",
        *(one.read().continues for one in read_kept(store, run).signed.values()),
        *(e["data"]["run"] for e in events.get("events", ()) if e["kind"] == "train.continued"),
    }
