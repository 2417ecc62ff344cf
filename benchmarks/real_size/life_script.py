"""An owner's script for a whole run: python -P life_script.py WEIGHTS OWNER STATUS.txt DEVICE

Sleep stands in for the GPU. Each step trains one layer with plain SGD, so the script itself needs
little more than its weights, and two owners with large models fit into one machine.

DEVICE is `cpu`, or the simulated GPU. There, the script keeps the peak of the host's bytes in
STATUS.txt, and otherwise its /proc/PID/status before `attach`.
"""

from __future__ import annotations

import math
import sys
import time
from pathlib import Path

import torch
from torch import nn

import gossipd
from benchmarks.helpers.device_counts import DEVICE, install_device
from benchmarks.real_size.host_peak import HostPeak

LAYERS = 32
BATCH = 8
RECORDS = 16  # that are held out; fewer than ten would not choose a best model
STEP_S = 0.1


def main(weights: int, owner: int, status: Path, device: str) -> None:
    """Train to the end, and load the best model."""
    width = math.isqrt(weights // LAYERS)
    torch.set_num_threads(1)
    torch.manual_seed(owner)
    card = install_device() if device == DEVICE else None
    model = nn.ModuleList(nn.Linear(width, width, bias=False, device=device) for _ in range(LAYERS))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    held_out = torch.randn(RECORDS, width, device=device) + 1

    def loss_of(layer: nn.Module, inputs: torch.Tensor) -> torch.Tensor:
        loss: torch.Tensor = (layer(inputs) - 1).square().mean()
        return loss

    def take_step(step: int) -> float:
        optimizer.zero_grad()
        loss = loss_of(model[step % LAYERS], torch.randn(BATCH, width, device=device) + 1)
        torch.autograd.backward(loss)
        optimizer.step()
        return float(loss.detach())

    @torch.no_grad()
    def evaluate() -> dict[str, float]:
        loss = float(sum(loss_of(layer, held_out) for layer in model)) / LAYERS
        return {"loss": loss, "records": RECORDS}

    def train() -> None:
        peer = gossipd.attach(model, optimizer, samples=1000, evaluate=evaluate, best="loss")
        steps = 0
        while not peer.finished:
            busy_until = time.monotonic() + STEP_S
            loss = take_step(steps)
            time.sleep(max(0, busy_until - time.monotonic()))
            peer.step(loss=loss)
            steps += 1
        peer.load_best()

    take_step(0)
    if card is None:
        status.write_text(Path("/proc/self/status").read_text())
        train()
    else:
        with HostPeak(card, status):
            train()


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3]), sys.argv[4])
