"""A training script for `benchmarks.scripts`: every step sleeps, as if a GPU were at work.

python -m benchmarks.helpers.script_trial MEGABYTES STEP_MS RESULT.json
"""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path

import torch

import gossipd


def main() -> None:
    """Train until the job is finished, and write the times of all steps."""
    size_mb, step_ms, result = int(sys.argv[1]), float(sys.argv[2]), Path(sys.argv[3])
    torch.set_num_threads(1)
    optimizer, times = torch.optim.SGD([torch.zeros(1)]), [0.0, 0.0]

    def note(index: int) -> None:
        def after(*_: object) -> None:
            times[index] = time.perf_counter()

        optimizer.register_step_post_hook(after)

    note(0)
    peer = gossipd.attach({"weights": torch.zeros(size_mb * 250_000)}, optimizer)
    note(1)  # torch calls its hooks in their order, so that of gossipd is between these two
    calls, began = [], time.perf_counter()
    while not peer.finished:
        time.sleep(step_ms / 1000)
        optimizer.step()
        called = time.perf_counter()
        peer.step(loss=1.0)
        calls.append(time.perf_counter() - called + times[1] - times[0])
    seconds = time.perf_counter() - began
    unfinished = result.with_suffix(".part")  # the benchmark reads the result as soon as it exists
    unfinished.write_text(json.dumps({"calls_s": calls, "seconds": seconds}))
    unfinished.replace(result)


if __name__ == "__main__":
    main()
