"""Train a classifier on one of three owners' digits: python train.py OWNER (0, 1 or 2)"""

import sys

import torch
from sklearn.datasets import load_digits
from torch.nn.functional import cross_entropy

import gossipd

OWNERS = 3
VALIDATION_RECORDS = 150

config = gossipd.config(lr=0.1, weight_decay=1e-4)

owner = int(sys.argv[1])
pixels, labels = load_digits(return_X_y=True)
x = torch.tensor(pixels[owner::OWNERS] / 16, dtype=torch.float32)
y = torch.tensor(labels[owner::OWNERS])
x_validation, y_validation = x[:VALIDATION_RECORDS], y[:VALIDATION_RECORDS]
x_train, y_train = x[VALIDATION_RECORDS:], y[VALIDATION_RECORDS:]

model = torch.nn.Linear(64, 10)
optimizer = torch.optim.SGD(model.parameters(), config["lr"], weight_decay=config["weight_decay"])


@torch.no_grad()
def evaluate() -> dict[str, float]:
    """Its figures for the final model are the run's metrics."""
    return {"validation_loss": cross_entropy(model(x_validation), y_validation).item()}


peer = gossipd.attach(model, optimizer, steps=200, evaluate=evaluate)
while not peer.finished:
    batch = torch.randint(len(x_train), (32,))
    loss = cross_entropy(model(x_train[batch]), y_train[batch])
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    peer.step(loss=loss)
