"""The training script of `--script`: python script.py HIDDEN HIDDEN SITE SITES."""

from __future__ import annotations

import sys
import time

import torch
from sklearn.datasets import load_digits
from torch import nn

import gossipd

STEP_S = 0.05  # sleep stands in for a GPU
HELD_OUT = 400
BATCH = 16


def main() -> None:
    """Train on this site's share, in which a few digits are most of the records."""
    first, second, site, sites = map(int, sys.argv[1:])
    torch.manual_seed(0)
    digits = load_digits()
    images = torch.tensor(digits.data, dtype=torch.float32) / 16
    labels = torch.tensor(digits.target)
    order = torch.randperm(len(labels))
    test, train = order[:HELD_OUT], order[HELD_OUT:]
    by_digit = (labels[train] + 2 * torch.randn(len(train))).argsort()
    own = train[by_digit].chunk(sites)[site]
    model = nn.Sequential(
        nn.Linear(64, first), nn.ReLU(), nn.Linear(first, second), nn.ReLU(), nn.Linear(second, 10)
    )
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-3)

    def evaluate() -> dict[str, float]:
        with torch.no_grad():
            is_right = model(images[test]).argmax(1) == labels[test]
        return {"accuracy": float(is_right.float().mean())}

    peer = gossipd.attach(model, optimizer, evaluate=evaluate)
    while not peer.finished:
        batch = own[torch.randint(len(own), (BATCH,))]
        optimizer.zero_grad()
        loss = nn.functional.cross_entropy(model(images[batch]), labels[batch])
        torch.autograd.backward(loss)
        optimizer.step()
        time.sleep(STEP_S)
        peer.step(loss=loss)


if __name__ == "__main__":
    main()
