"""The script of an owner in a run, for the tasks of both kinds."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy

from benchmarks.near_pooled.fragile import FRAGILE, FragileScript
from benchmarks.near_pooled.records import BANK_OWNERS
from benchmarks.near_pooled.runs import Run
from benchmarks.near_pooled.tasks import TASKS, Script

AnyScript = Script | FragileScript


def script_of(run: Run, data: Path, owner: int) -> AnyScript:
    """Build an owner's script. In pooled training, owner 0 has all records."""
    is_pooled = run.method == "pooled"
    rate_factor = run.conditions.rate_factor
    if run.task in FRAGILE:
        own = range(run.owners) if is_pooled else [owner]
        return FRAGILE[run.task](own, run.owners, run.seed, rate_factor)
    task = TASKS[run.task]
    records = task.load(data, max(run.owners, BANK_OWNERS), run.seed)
    if is_pooled:
        task = replace(task, batch=task.batch * run.owners)
        records = replace(records, parts=[numpy.concatenate(records.parts)])
    steps = run.rounds * run.local_steps
    return Script(task, records, owner, steps=steps, seed=run.seed, rate_factor=rate_factor)


def scores_loss(task: str) -> bool:
    """Check whether a lower score is better."""
    return task in FRAGILE or TASKS[task].scores_loss
