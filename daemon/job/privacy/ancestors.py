"""Finds the earlier runs whose training is in a run's model, because the run continues them. The
privacy ledger needs them: a model's ε (its privacy loss) covers the steps of all these runs.
"""

from __future__ import annotations

import json

from daemon.job.state.contribution import events_key, read_kept, read_tally
from daemon.storage.job_store import JobStore


def ancestors(store: JobStore, run: str) -> frozenset[str]:
    """The runs that this one continues at any site of its record, and those that they continue."""
    earlier_runs = set[str]()
    open_runs = [run]
    while open_runs:
        new = _continued(store, open_runs.pop()) - earlier_runs - {"", run}
        earlier_runs |= new
        open_runs += new
    return frozenset(earlier_runs)


def _continued(store: JobStore, run: str) -> set[str]:
    """Return the runs that `run` continues directly. Releases without signed statements have
    recorded that only in an event."""
    tally = read_tally(store, run)
    events = json.loads(store.get(events_key(run), "{}"))
    return {
        tally.continues if tally is not None else "",
        *(signed.read().continues for signed in read_kept(store, run).signed.values()),
        *(
            event["data"]["run"]
            for event in events.get("events", ())
            if event["kind"] == "train.continued"
        ),
    }
