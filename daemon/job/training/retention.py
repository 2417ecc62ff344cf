"""Frees the disk of finished runs that can no longer be continued. They keep their models.

A new run continues the newest one that fits (`checkpoint_folders`). So a finished run needs the
state of its algorithm and optimizer only until a later run of the same model has finished. A
finished run of an experiment is never trained again, so there any later run counts.

Rules kept here:
- the store lists the finished runs that still have their state. Runs that an earlier release has
  finished are not in it, and a sweep's runs do not end more slowly the more it has;
- a run leaves the list only after its checkpoint is replaced. After a crash or with a full disk,
  the end of the next run tries again.
"""

from __future__ import annotations

from pathlib import Path

import trio

from daemon.job.state.local_peer import LocalPeer
from daemon.job.training.checkpoint_folders import drop_older_checkpoints, saved_runs, supersedes
from learner.metadata.checkpoint_contents import drop_training_state
from learner.metadata.checkpoint_metadata import NoCheckpoint

WITH_STATE = "runs_with_state"


async def trim_earlier_runs(local: LocalPeer, folder: Path) -> None:
    """The run in `folder` has saved its final checkpoint: list it, and reduce the runs that it
    supersedes to their models. A failure is reported."""
    run = folder.name
    listed = set(local.store.get(WITH_STATE).split()) | {run}
    if len(listed) > 1:
        listed, problems = await trio.to_thread.run_sync(_trim, folder.parents[1], listed, run)
        for problem in problems:
            local.report("checkpoint.failed", {"reason": problem})
    local.remember({WITH_STATE: " ".join(sorted(listed))})


def _trim(data_dir: Path, listed: set[str], run: str) -> tuple[set[str], list[str]]:
    """Return the runs that stay in the list, and what has failed."""
    runs = {saved.run: saved for saved in saved_runs(data_dir, listed)}
    remaining = set(runs)
    problems = []
    latest = runs.pop(run, None)
    for saved in runs.values():
        if latest is None or saved.newest is None or not supersedes(latest, saved):
            continue
        try:
            drop_training_state(saved.newest)
        except (OSError, NoCheckpoint) as error:
            problems.append(f"{saved.newest} was not reduced to its model: {error}")
        else:
            drop_older_checkpoints([saved], run)
            remaining.remove(saved.run)
    return remaining, problems
