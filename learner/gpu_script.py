"""The training script that `gossipd gpu` tries (`learner.gpu_trial`). Its argument is a device.

A GPU trains under autocast, and the CPU gives the reference in float32. The CPU draws all random
numbers, so that both get the same records and first weights.
"""

import itertools
import sys

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

import gossipd

CLASSES = 4
INPUTS = 64
STEPS = 60
WATCHED_RECORDS = 4


def main(device: torch.device) -> None:
    """Learn to tell clusters of random points apart."""
    torch.manual_seed(0)
    labels = torch.arange(512) % CLASSES
    points = 0.3 * torch.randn(CLASSES, INPUTS)[labels] + torch.randn(len(labels), INPUTS)
    mine = torch.as_tensor(gossipd.split(labels, "dirichlet", alpha=1.0))
    batches = itertools.cycle(torch.split(mine, 32))
    model = nn.Sequential(nn.Linear(INPUTS, 128), nn.GELU(), nn.Linear(128, CLASSES)).to(device)
    optimizer = torch.optim.AdamW(model.parameters(), lr=0.001)
    watched = points[:WATCHED_RECORDS].to(device)
    first_outputs = model(watched).detach()

    def evaluate() -> dict[str, Tensor]:
        """Report how some outputs have changed. The loss alone would not reveal a wrong model."""
        changes = (model(watched) - first_outputs).flatten()
        return {f"change_{number}": change for number, change in enumerate(changes)}

    peer = gossipd.attach(model, optimizer, steps=STEPS, samples=len(mine), evaluate=evaluate)
    while not peer.finished:
        batch = next(batches)
        with torch.autocast(device.type, torch.bfloat16, enabled=device.type != "cpu"):
            loss = cross_entropy(model(points[batch].to(device)), labels[batch].to(device))
        optimizer.zero_grad()
        torch.autograd.backward(loss)
        optimizer.step()
        peer.step(loss=loss)


if __name__ == "__main__":
    main(torch.device(sys.argv[1]))
