"""Frees disk space: reduces the checkpoints of finished runs to their models.

A checkpoint also holds the *training state* of the algorithm and the optimizer. A finished run
needs that only until a later run supersedes it (`checkpoint_folders.supersedes`).

The checkpoint before the final one is only of use if the final one gets damaged. A copy of the
final model serves that better, and is smaller. So that copy, the *spare*, takes its place.

Rules kept here:
- the store lists the finished runs that still have their training state. Only these runs are
  examined, so the end of a run does not get slower as a sweep adds more runs. Runs that an earlier
  release has finished are not in the list;
- a run leaves the list only after its checkpoint is replaced. After a crash or with a full disk,
  the end of the next run tries again.
"""

from __future__ import annotations

import logging
from pathlib import Path

import trio

from daemon.job.state.local_peer import LocalPeer
from daemon.job.training.checkpoint_folders import drop_older_checkpoints, saved_runs, supersedes
from learner.metadata.checkpoint_contents import copy_model, drop_training_state
from learner.metadata.checkpoint_metadata import NoCheckpoint, checkpoint_files, file_name, number

log = logging.getLogger("gossipd.train")

# The store's key for the finished runs that still have their training state.
WITH_STATE = "runs_with_state"


def make_spare(folder: Path) -> None:
    """Replace the checkpoint before a run's final one by the spare, or add the spare if there is
    none. This blocks. After a failure, as on a full disk, nothing has changed."""
    try:
        match checkpoint_files(folder):
            case [final, earlier, *_]:
                copy_model(final, earlier)
            case [final] if number(final) > 0:  # a learner's numbers begin at 1
                copy_model(final, folder / file_name(number(final) - 1))
    except (OSError, NoCheckpoint) as error:
        log.info("the final model in %s gets no spare copy: %s", folder, error)


async def trim_earlier_runs(local: LocalPeer, folder: Path) -> None:
    """Add the run in `folder` to the list, and reduce the runs that it supersedes to their models.

    Call this after the run has saved its final checkpoint. A failure is reported as an event.
    """
    run = folder.name
    listed = set(local.store.get(WITH_STATE).split()) | {run}
    if len(listed) > 1:
        listed, problems = await trio.to_thread.run_sync(_trim, folder.parents[1], listed, run)
        for problem in problems:
            local.report("checkpoint.failed", {"reason": problem})
    local.remember({WITH_STATE: " ".join(sorted(listed))})


def _trim(data_dir: Path, listed: set[str], run: str) -> tuple[set[str], list[str]]:
    """Reduce the `listed` runs that `run` supersedes. Returns the runs that stay in the list, and a
    text for each failure.
    """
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
