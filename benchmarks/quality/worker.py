"""Simulates the runs on standard input, with the gossipd in the current folder.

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

from benchmarks.quality.runs import EXCHANGES, FEDAVG, OVERLAP_STEPS, POOLED, UNDAMPED, Run, record
from benchmarks.quality.tasks import TASKS, owners_of
from learner.job.reading import job_from_table
from learner.lab import Script, run_script

OWNER = Path(__file__).with_name("owner.py")


def simulate(run: Run, data: Path) -> float | None:
    """Return the score of the final model; None if training has diverged."""
    turn_steps, bits = EXCHANGES[run.exchange]
    table: dict[str, Any] = {
        "model": {"name": "script"},
        "seed": run.seed,
        "partition": {"parts": 1 if run.method == POOLED else owners_of(run.task)},
        "training": {"rounds": run.steps // turn_steps, "local_steps": turn_steps, "guard": False},
        "plan": {"bits": bits} if bits else {"auto": True},
    }
    if run.exchange == "overlap" and run.method != FEDAVG:
        table["plan"] = {"overlap": OVERLAP_STEPS}
    job = job_from_table(table, source=run.method)
    kind = {POOLED: "local", FEDAVG: "federated"}.get(run.method, "gossip")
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
