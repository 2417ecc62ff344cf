"""A training script whose batches depend only on the owner and the step."""

import pickle
import sys

import torch
from torch import nn

import gossipd

FEATURES = 6
CLASSES = 3
BATCH = 8


def records():
    generator = torch.Generator().manual_seed(0)
    x = torch.randn(300, FEATURES, generator=generator)
    return x, (x @ torch.randn(FEATURES, CLASSES, generator=generator)).argmax(1)


def network():
    return nn.Sequential(nn.Linear(FEATURES, 8), nn.Tanh(), nn.Linear(8, CLASSES))


def own_records(y, owner, count):
    """Sorted by label, and of unequal sizes."""
    return y.argsort(stable=True).tensor_split(count)[owner][: 40 + 10 * owner]


def batch_of(own, step):
    return own[(step * BATCH + torch.arange(BATCH)) % len(own)]


def train_step(model, optimizer, x, y):
    optimizer.zero_grad()
    loss = nn.functional.cross_entropy(model(x), y)
    loss.backward()
    nn.utils.clip_grad_norm_(model.parameters(), 0.3)
    optimizer.step()
    return loss


def main():
    config = gossipd.config(lr=0.01, steps=40, fault="", seed=0)
    fault = config["fault"]
    owner, count = gossipd.part()
    if config["seed"]:
        torch.manual_seed(config["seed"])
    x, y = records()
    own = own_records(y, owner, count)
    model = nn.Linear(FEATURES, CLASSES) if fault == "other model" and owner else network()
    optimizer = torch.optim.Adam(model.parameters(), lr=config["lr"])

    def evaluate():
        torch.rand(1)  # as a DataLoader does
        if fault == "short":
            pickle.dumps(network)  # as one with spawned workers does
        if fault == "late error" and owner == 1:
            raise RuntimeError("the test set is gone")
        if fault == "infinite":
            return {"loss": float("inf") if owner else 1.0}
        if fault == "outputs":
            return {"outputs": model(x), "targets": y}
        with torch.enable_grad():  # as in a test against adversarial examples
            nn.functional.cross_entropy(model(x), y).backward()
        return {
            "accuracy": (model(x).argmax(1) == y).float().mean(),
            "loss": nn.functional.cross_entropy(model(x[own]), y[own]),
        }

    if fault == "random":
        own = torch.randperm(len(y))[:50]
        print("gossipd:", own[:5].tolist(), flush=True)
    if fault == "no attach":
        return
    peer = gossipd.attach(
        model,
        optimizer,
        steps=config["steps"],
        samples=len(own),
        evaluate=None if fault == "no evaluate" else evaluate,
    )
    for step in range(config["steps"]):
        if fault == "crash" and owner == 1 and step == 15:
            raise RuntimeError("the disk is gone")
        if fault in ("short", "late error") and step == 15 + 10 * owner:
            sys.exit(0)
        batch = own[torch.randint(len(own), (BATCH,))] if fault == "random" else batch_of(own, step)
        if fault == "accumulates" and owner == 1:
            model(x[batch]).sum().backward()
        if fault == "diverges" and step == 15:
            model[0].weight.data.fill_(float("nan"))
        peer.step(loss=train_step(model, optimizer, x[batch], y[batch]))
    if len(sys.argv) > 1:
        torch.save(model.state_dict(), sys.argv[1])


if __name__ == "__main__":
    main()
