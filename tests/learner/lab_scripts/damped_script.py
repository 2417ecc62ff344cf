"""An owner with one class of points, and a learning rate at which the joint model swings."""

import torch
from torch import nn

import gossipd

PRUNED = 40  # the first layer's values that are pruned in mid-run
BEST = 0.125  # stands for the weights that a script loads at its end
BOUND = 0.02  # of the second layer's first row


def network(classes):
    layers = nn.Linear(20, 32), nn.Linear(32, 32), nn.Linear(32, 32), nn.Linear(32, classes)
    return nn.Sequential(*(part for layer in layers for part in (layer, nn.ReLU())))[:-1]


def hold(model, optimizer, step):
    """Edit the weights after a step, in the ways that scripts do."""
    model[2].weight.data[0].clamp_(-BOUND, BOUND)
    if step >= 100:
        model[0].weight.data.view(-1)[:PRUNED] = 0
    if step == 100:
        optimizer.param_groups[1]["lr"] = 0.0


def main():
    config = gossipd.config(draw=0, optimizer="SGD", lr=0.1, steps=300, holds=False, ends=0)
    owner, owners = gossipd.part()
    random = torch.Generator().manual_seed(config["draw"])
    centres = 0.5 + 0.4 * torch.randn(owners, 20, generator=random)
    y = torch.arange(700 * owners + 1000) % owners
    x = centres[y] + 0.5 * torch.randn(len(y), 20, generator=random)
    mine = 1000 + (y[1000:] == owner).nonzero()[:, 0]

    torch.manual_seed(config["draw"])
    model = network(owners)
    groups = [{"params": model[:4].parameters()}, {"params": model[4].parameters()}]
    groups.append({"params": model[6].parameters()})
    options = {"momentum": 0.9} if config["optimizer"] == "SGD" else {}
    optimizer = getattr(torch.optim, config["optimizer"])(groups, config["lr"], **options)

    def evaluate():
        return {"accuracy": (model(x[:1000]).argmax(1) == y[:1000]).float().mean()}

    peer = gossipd.attach(model, optimizer, steps=config["steps"], evaluate=evaluate)
    torch.manual_seed(100 * config["draw"] + owner)
    step = 0
    while not peer.finished:
        rows = mine[torch.randint(len(mine), (32,))]
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x[rows]), y[rows]).backward()
        optimizer.step()
        step += 1
        if config["holds"]:
            hold(model, optimizer, step)
        peer.step()
        if step == config["ends"]:
            for weight in model.parameters():
                weight.data.fill_(BEST)
            peer.wait()


if __name__ == "__main__":
    main()
