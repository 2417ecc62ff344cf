"""An owner's script: python -P script.py WEIGHTS OWNER EXCHANGES RESULT.json

Sleep stands in for the GPU. Only a turn's first step is real, with dense gradients, their
correction and AdamW. The later steps have no gradients, and sleep until the turn has taken STEP_S
for each step. That first step counts as the GPU's work, also its copy of the lookahead.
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
BATCH = 8
STEP_S = 0.1


def main(weights: int, owner: int, exchanges: int, result: Path) -> None:
    """Write the totals after each of the first exchanges, and train on for the partner's sake."""
    width = math.isqrt(weights // LAYERS)
    torch.set_num_threads(1)
    torch.manual_seed(owner)
    model = nn.ModuleList(nn.Linear(width, width, bias=False) for _ in range(LAYERS))
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-5, fused=True)
    target = torch.randn(width)
    gradients = [torch.zeros_like(weight) for weight in model.parameters()]

    def real_step() -> float:
        for weight, gradient in zip(model.parameters(), gradients, strict=True):
            weight.grad = gradient.zero_()
        inputs = torch.randn(BATCH, width) + 1
        loss = torch.stack([(layer(inputs) - target).square().mean() for layer in model]).mean()
        torch.autograd.backward(loss)
        optimizer.step()
        return loss.item()

    for _ in range(2):
        real_step()
    status = Path("/proc/self/status").read_text()
    peer = gossipd.attach(model, optimizer, samples=1000)
    totals = []
    steps = 0
    device_s = 0.0
    while not peer.finished:
        busy_until = time.monotonic() + STEP_S
        device_s -= time.process_time()
        loss = real_step()
        device_s += time.process_time()
        steps += 1
        while not peer.step(loss=loss):
            optimizer.zero_grad()
            busy_until += STEP_S
            time.sleep(max(0, busy_until - time.monotonic()))
            optimizer.step()
            steps += 1
        totals.append((time.monotonic(), time.process_time() - device_s, steps * STEP_S))
        if len(totals) == exchanges:
            result.with_suffix(".new").write_text(json.dumps({"status": status, "totals": totals}))
            result.with_suffix(".new").rename(result)


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]), Path(sys.argv[4]))
