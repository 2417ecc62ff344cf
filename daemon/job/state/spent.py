"""Reads from the store how much ε has been spent.

`daemon.job.privacy.ledger` needs this to add up the ε of all runs. An approval needs it too: the
owner approves a private job for one run, and the approval moves to a new run only if no ε was
spent.
"""

from __future__ import annotations

import json
from collections.abc import Collection

from daemon.storage.job_store import JobStore
from daemon.storage.stale_state import EPSILON_UNKNOWN

# A key in the store: the budget that the owner has declared as spent, in addition to the counted
# steps. JSON with the ε by run.
DECLARED = "privacy_declared"


def declared(store: JobStore) -> dict[str, float]:
    """The ε that the owner has declared, by run."""
    by_run: dict[str, float] = json.loads(store.get(DECLARED, "{}"))
    return by_run


def has_spent(store: JobStore, runs: Collection[str]) -> bool:
    """Whether one of `runs` has spent any ε at this peer. Also true if that is unknown, because the
    store was restored from a backup.
    """
    runs_that_spent = {steps.run for steps in store.private_steps()} | declared(store).keys()
    return bool(store.get(EPSILON_UNKNOWN)) or not runs_that_spent.isdisjoint(runs)


def would_spend_again(store: JobStore, run: str) -> bool:
    """Whether earlier runs have spent ε at this peer, and `run` has not begun to."""
    runs_that_spent = {steps.run for steps in store.private_steps()}
    return bool(runs_that_spent) and run not in runs_that_spent
