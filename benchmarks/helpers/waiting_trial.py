"""A training script for `benchmarks.fragment_memory`: random weights in bfloat16, and steps that
wait and change one tensor.

python -m benchmarks.helpers.waiting_trial PARAMETERS STEP_S
"""

from __future__ import annotations

import sys
import time

import torch

import gossipd

TENSORS = 100


def main() -> None:
    """Train until the job is finished."""
    size, step_s = int(sys.argv[1]) // TENSORS, float(sys.argv[2])
    torch.set_num_threads(1)
    weights = {f"layer {n}": torch.randn(size, dtype=torch.bfloat16) for n in range(TENSORS)}
    peer = gossipd.attach(weights)
    while not peer.finished:
        time.sleep(step_s)
        weights["layer 0"] += 0.1
        peer.step()


if __name__ == "__main__":
    main()
