"""Standardizes its inputs by the guide's recipe. Its argument or its part names its owner."""

import json
import os
import signal
import sys
from pathlib import Path

import torch
from torch import nn

import gossipd


class Standardize(nn.Module):
    def __init__(self, features):
        super().__init__()
        self.register_buffer("mean", torch.zeros(features))
        self.register_buffer("square", torch.ones(features))

    def forward(self, x):
        variance = self.square - self.mean**2
        varies = variance > 1e-5 * self.square  # a constant feature is not scaled
        return (x - self.mean) / variance.where(varies, 1).sqrt()


def inputs_of(owner):
    generator = torch.Generator().manual_seed(owner)
    return 50 + 10 * owner + torch.randn(100 + 200 * owner, 2, generator=generator)


def main():
    config = gossipd.config(lr=0.01)
    owner = int(sys.argv[1]) if len(sys.argv) > 1 else gossipd.part()[0]
    x = inputs_of(owner)
    model = nn.Sequential(Standardize(2), nn.Linear(2, 1))
    model.register_buffer("order", torch.tensor([owner, 1 - owner]))
    optimizer = torch.optim.SGD(model.parameters(), lr=config["lr"])

    def evaluate():
        return {"mean": model[0].mean[0], "square": model[0].square[0]}

    peer = gossipd.attach(model, optimizer, steps=60, samples=len(x), evaluate=evaluate)
    if not peer.finished and peer.steps_done == 0:
        model[0].mean.copy_(x.mean(0))
        model[0].square.copy_(x.square().mean(0))
    while not peer.finished:
        if peer.round == 4 and (kill := Path(f"kill-{owner}")).exists():
            kill.unlink()
            os.kill(os.getpid(), signal.SIGKILL)
        optimizer.zero_grad()
        model(x).square().mean().backward()
        optimizer.step()
        peer.step()
    statistics = {name: float(value) for name, value in evaluate().items()}
    Path(f"{owner}-{config['lr']}.json").write_text(json.dumps(statistics), encoding="utf-8")


if __name__ == "__main__":
    main()
