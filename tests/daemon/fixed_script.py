"""A training script whose data, batches and first weights are fixed.

It uses no global generator, so that several owners can run it as threads of one process.
"""

import math
import sys

import torch
from torch.nn.functional import cross_entropy

import gossipd

CLASSES = 8
LAST_OWNER = 3


def train(index, trouble, **where):
    """The last owner may have `trouble`: it "ends" early, "wrecks" its model in one turn, or has
    an "other optimizer". With "sgd", all have that, at a rate at which the model swings."""
    random = torch.Generator().manual_seed(4)
    x = torch.randn(600, 20, generator=random)
    y = (x @ torch.randn(20, CLASSES, generator=random)).argmax(1)
    model = torch.nn.Sequential(
        torch.nn.Linear(20, 32), torch.nn.Tanh(), torch.nn.Linear(32, CLASSES)
    )
    for parameter in model.parameters():
        torch.nn.init.uniform_(parameter, -0.2, 0.2, generator=random)
    optimizer = torch.optim.Adam(model.parameters(), lr=0.003)
    if trouble == "sgd" or (trouble == "other optimizer" and index != LAST_OWNER):
        optimizer = torch.optim.SGD(model.parameters(), 0.5, momentum=0.9)
    own = torch.nonzero(y % 4 == index)[:, 0]
    trouble = trouble if index == LAST_OWNER else ""

    def evaluate():
        return {"loss": float(cross_entropy(model(x).detach(), y))}

    peer = gossipd.attach(model, optimizer, samples=len(own), evaluate=evaluate, **where)
    step = 0
    while not peer.finished and step < (25 if trouble == "ends" else math.inf):
        batch = own[torch.randint(len(own), (16,), generator=random)]
        loss = cross_entropy(model(x[batch]), y[batch])
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        step += 1
        if trouble == "wrecks" and step == 50:
            model[0].weight.data.fill_(math.nan)
        peer.step(loss=loss)
    peer.wait()
    peer.close()


if __name__ == "__main__":
    train(gossipd.part()[0], sys.argv[1])
