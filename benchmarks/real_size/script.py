"""An owner's script: python -P script.py WEIGHTS OWNER RESULT.jsonl

Sleep stands in for the GPU. Each step is real for one layer, with a dense gradient, its correction
and AdamW, and then sleeps until it has taken STEP_S. That real part counts as the GPU's work.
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


def main(weights: int, owner: int, result: Path) -> None:
    """Write the process's status, and then a line of totals after each round."""
    width = math.isqrt(weights // LAYERS)
    torch.set_num_threads(1)
    torch.manual_seed(owner)
    layers = [nn.Linear(width, width, bias=False) for _ in range(LAYERS)]
    model = nn.ModuleList(layers)
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-5, fused=True)
    target = torch.randn(width)
    gradients = [torch.zeros_like(layer.weight) for layer in layers]

    def real_step(step: int) -> float:
        optimizer.zero_grad()
        layer = layers[step % LAYERS]
        layer.weight.grad = gradients[step % LAYERS].zero_()
        loss = (layer(torch.randn(BATCH, width) + 1) - target).square().mean()
        torch.autograd.backward(loss)
        optimizer.step()
        return float(loss.detach())

    for step in range(LAYERS):
        real_step(step)
    with result.open("w", buffering=1) as lines:
        print(json.dumps(Path("/proc/self/status").read_text()), file=lines)
        peer = gossipd.attach(model, optimizer, samples=1000)
        steps = 0
        device_s = 0.0
        while not peer.finished:
            round = peer.round
            busy_until = time.monotonic() + STEP_S
            device_s -= time.process_time()
            loss = real_step(steps)
            device_s += time.process_time()
            time.sleep(max(0, busy_until - time.monotonic()))
            peer.step(loss=loss)
            steps += 1
            if peer.round != round:
                totals = time.monotonic(), time.process_time() - device_s, steps * STEP_S
                print(json.dumps([round, *totals]), file=lines)


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3]))
