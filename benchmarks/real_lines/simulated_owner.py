"""An owner's script in the laboratory. It gets a `Run` as JSON, and a file of records."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import torch
import torch._dynamo  # optimizers need it; here, it is imported once for all owners

import gossipd
import gossipd.attaching


def main(run_json: str, records_file: str) -> None:
    """Train until the laboratory ends the run. The first owner scores the joint model."""
    from benchmarks.quality.tasks import Script
    from benchmarks.real_lines.runs import Run
    from benchmarks.real_lines.tasks import TASKS

    run = Run(**json.loads(run_json))
    owner, _ = gossipd.part()
    torch.set_flush_denormal(True)
    records = torch.load(records_file, mmap=True, weights_only=False)
    script = Script(TASKS[run.task], records, owner, steps=run.steps, seed=run.seed)
    peer = gossipd.attach(
        script.model,
        script.optimizer,
        steps=run.steps,
        samples=script.samples,
        evaluate=lambda: {} if owner else {"score": script.score()},
    )
    while not peer.finished:
        peer.step(loss=script.step())


if __name__ == "__main__":
    sys.path[0] = str(Path(__file__).parents[2])
    main(*sys.argv[1:])
