"""The training script of one simulated owner. It gets a `Run` as JSON, and a file of records."""

from __future__ import annotations

import json
import sys
from dataclasses import replace
from pathlib import Path

import numpy
import torch
import torch._dynamo  # optimizers need it; here, it is imported once for all owners

import gossipd
import gossipd.attaching


def main(run_json: str, records_file: str) -> None:
    """Train until the laboratory ends the run. The first owner scores the model."""
    from benchmarks.quality.fragile import FRAGILE, FragileScript
    from benchmarks.quality.normalized import with_group_norm
    from benchmarks.quality.runs import GROUP_NORM, POOLED, Run
    from benchmarks.quality.tasks import TASKS, Script, constant, owners_of

    run = Run(**json.loads(run_json))
    steps = run.turns * run.turn_steps
    owner, _ = gossipd.part()
    owners = owners_of(run.task)
    torch.set_flush_denormal(True)
    script: Script | FragileScript
    if run.task in FRAGILE:
        script = FRAGILE[run.task](
            range(owners) if run.method == POOLED else [owner], owners, run.seed
        )
    else:
        task = replace(TASKS[run.task], schedule=constant)
        records = torch.load(records_file, mmap=True, weights_only=False)
        if run.method == POOLED:
            task = replace(task, batch=task.batch * owners)
            records = replace(records, parts=[numpy.concatenate(records.parts)])
        if run.method == GROUP_NORM:
            task = replace(task, model=lambda: with_group_norm(TASKS[run.task].model()))
        script = Script(task, records, owner, steps=steps, seed=run.seed)
    rates = [(group, group["lr"]) for each in script.optimizers for group in each.param_groups]
    peer = gossipd.attach(
        script.model,
        script.optimizers,
        samples=script.samples,
        evaluate=lambda: {} if owner else {"score": script.score()},
    )
    step = 0
    while not peer.finished:
        if run.rate == "falling":
            for group, rate in rates:
                group["lr"] = rate * max(0.0, 1 - step / steps)
        if run.task == "fresh-sgd" and step % run.turn_steps == 0:  # as a Flower client does
            script.optimizers[0].state.clear()
        script.step()
        step += 1


if __name__ == "__main__":
    sys.path[0] = str(Path(__file__).parents[2])
    main(*sys.argv[1:])
