"""Owners whose records have different means train a model with BatchNorm."""

import sys

import torch
from torch import nn

import gossipd

STEPS = 6


def new_model():
    torch.manual_seed(0)
    first = nn.Conv1d(2, 3, 2, bias=False), nn.BatchNorm1d(3, momentum=None), nn.Tanh()
    second = nn.Flatten(), nn.Linear(9, 4, bias=False), nn.SyncBatchNorm(4, affine=False)
    return nn.Sequential(nn.BatchNorm1d(2), *first, *second, nn.Linear(4, 1))


def batch(owner, step):
    x = torch.randn(5, 2, 4, generator=torch.Generator().manual_seed(10 * step + owner)) + owner
    return x + 1000, x[:, 0, :1]


def take_step(model, optimizer, x, y):
    optimizer.zero_grad()
    loss = nn.functional.mse_loss(model(x.requires_grad_()), y)
    (slopes,) = torch.autograd.grad(len(x) * loss, x, create_graph=True)
    (loss + 0.1 * slopes.square().mean()).backward()  # with a gradient penalty
    optimizer.step()


if __name__ == "__main__":
    owner, _ = gossipd.part()
    model = new_model()
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    peer = gossipd.attach(model, optimizer, steps=STEPS, evaluate=lambda: {"loss": 0.0})
    for step in range(STEPS):
        if "uneven" in sys.argv and owner == step % 3:
            model(batch(owner, step)[0]).sum().backward()
        take_step(model, optimizer, *batch(owner, step))
