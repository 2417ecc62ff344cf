"""The training script of a simulated run: `owner.py RUN DATA SCORER`.

RUN is a `Run` as JSON. Only the owner with the number SCORER tests its model, because all end with
the same one.
"""

import json
import sys
from pathlib import Path

import torch

import gossipd


def main(run_json: str, data: str, scorer: str) -> None:
    """Train until the run ends."""
    from benchmarks.near_pooled.runs import Run
    from benchmarks.near_pooled.scripts import script_of

    owner, _ = gossipd.part()
    torch.set_flush_denormal(True)
    script = script_of(Run(**json.loads(run_json)), Path(data), owner)
    peer = gossipd.attach(
        script.model,
        script.optimizers,
        samples=script.samples,
        evaluate=lambda: {"score": script.score()} if owner == int(scorer) else {},
    )
    while not peer.finished:
        script.step()


if __name__ == "__main__":
    sys.path[0] = str(Path(__file__).parents[2])  # in place of this folder
    main(*sys.argv[1:])
