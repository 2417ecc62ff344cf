"""A training script for `benchmarks.large_model`: linear layers with AdamW and dense gradients.

    python -P dense_trial.py WEIGHTS OWNER RESULT.json

Each owner has its own first weights and its own targets. The file runs with 0.5.0's gossipd too.
"""

from __future__ import annotations

import json
import math
import sys
import time
from pathlib import Path

import torch
from torch import nn

import gossipd

LAYERS = 40
BATCH = 2


def main() -> None:
    """Train until the job is finished. Write the memory before `attach`, and the clock and the CPU
    time after each step."""
    width = math.isqrt(int(sys.argv[1]) // LAYERS)
    torch.set_num_threads(1)
    torch.manual_seed(int(sys.argv[2]))
    model = nn.ModuleList(nn.Linear(width, width, bias=False) for _ in range(LAYERS))
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-5, fused=True)
    target = torch.randn(width)

    def step() -> float:
        optimizer.zero_grad(set_to_none=False)
        inputs = torch.randn(BATCH, width) + 1
        loss = torch.stack([(layer(inputs) - target).square().mean() for layer in model]).mean()
        torch.autograd.backward(loss)
        optimizer.step()
        return loss.item()

    for _ in range(3):
        step()
    status = Path("/proc/self/status").read_text()
    peer = gossipd.attach(model, optimizer)
    times = []
    while not peer.finished:
        peer.step(loss=step())
        times.append((time.monotonic(), time.process_time()))
    Path(sys.argv[3]).write_text(json.dumps({"status": status, "times": times}))


if __name__ == "__main__":
    main()
