"""Simulates the runs on standard input.

The arguments are DIR and the file of results.
"""

from __future__ import annotations

import json
import sys
import tempfile
from contextlib import nullcontext
from dataclasses import asdict
from pathlib import Path
from typing import Any
from unittest.mock import patch

import torch

from benchmarks.quality.runs import (
    DILOCO,
    FEDAVG,
    GROUP_NORM,
    OWN_STATISTICS,
    POOLED,
    STREAMED,
    UNDAMPED,
    WAITING,
    Run,
    record,
)
from benchmarks.quality.tasks import TASKS, owners_of
from learner.job.reading import job_from_table
from learner.job.settings import Job
from learner.lab import Script, run_script

OWNER = Path(__file__).with_name("owner.py")
BITS = 3.0  # for each weight, in a compressed exchange
FRAGMENTS = 8
# DiLoCo with the outer optimizer of its paper (Douillard et al., 2023). The outer step is linear,
# so on a complete graph, the mean of the owners' own steps is the step of DiLoCo's server.
DILOCO_ALGORITHM = {
    "name": "gossip-nesterov",
    "outer_lr": 0.7,
    "outer_momentum": 0.9,
    "weighting": "samples",
}


def job_of(run: Run) -> Job:
    """Return the job of a run. FedAvg and DiLoCo always send whole models."""
    table: dict[str, Any] = {
        "model": {"name": "script"},
        "seed": run.seed,
        "partition": {"parts": 1 if run.method == POOLED else owners_of(run.task)},
        "training": {"rounds": run.turns, "local_steps": run.turn_steps, "guard": False},
    }
    if run.method == OWN_STATISTICS:
        table["training"]["batch_norm"] = "local"
    if run.method == DILOCO:
        table |= {"algorithm": DILOCO_ALGORITHM, "gossip": {"topology": "complete"}}
    elif run.method in (OWN_STATISTICS, STREAMED):
        table["plan"] = {"bits": BITS, "fragments": FRAGMENTS}
    elif run.method == WAITING or run.exchange == "planned":
        table["plan"] = {"bits": BITS}
    return job_from_table(table, source=run.method)


def simulate(run: Run, data: Path) -> float | None:
    """Return the score of the final model; None if training has diverged."""
    job = job_of(run)
    kind = {POOLED: "local", FEDAVG: "federated", GROUP_NORM: "federated"}.get(run.method, "gossip")
    damping = (
        patch("learner.algorithms.scaffold_outer.MIN_DAMPING", 1.0)
        if run.method == UNDAMPED
        else nullcontext()
    )
    with damping, tempfile.TemporaryDirectory(prefix="gossipd-") as folder:
        records = Path(folder, "records.pt")  # each owner would need a second to prepare them
        if run.task in TASKS:
            torch.save(TASKS[run.task].load(data, owners_of(run.task), run.seed), records)
        script = Script(str(OWNER), (json.dumps(asdict(run)), str(records)))
        return run_script(script, job, kind=kind, evaluations=1).metrics.get("score")


if __name__ == "__main__":
    for run in [Run(**json.loads(line)) for line in sys.stdin]:
        record(Path(sys.argv[2]), run, simulate(run, Path(sys.argv[1])))
