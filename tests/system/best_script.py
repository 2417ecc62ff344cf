"""An owner with a validation set of its own, whose best model is not the other owners' best.

The weight `w` falls by one in each round, and an owner's loss is its squared distance from that
owner's target. The script logs each joint model that it evaluates, and the model that it loads.
"""

import json
import os
import signal
import sys
import time
from pathlib import Path

import torch
from torch import nn

import gossipd

TARGETS = {"alice": -3.0, "bob": -8.0, "carol": -19.0}
RECORDS = {"alice": 20, "bob": 50, "carol": 130}


class Model(nn.Module):
    def __init__(self):
        super().__init__()
        self.w = nn.Parameter(torch.zeros(1))
        self.noise = nn.Parameter(torch.zeros(50))  # differs by rounding between the owners
        self.own_steps = nn.Parameter(torch.zeros(1))
        self.register_buffer("order", torch.randperm(1000))


def loss_at(owner, w):
    return (w - TARGETS[owner]) ** 2


def main(owner):
    torch.manual_seed(len(owner) + RECORDS[owner])
    model = Model()

    def log(**fields):
        with open(f"{owner}.jsonl", "a", encoding="utf-8") as file:
            print(json.dumps({"w": model.w.item(), **fields}), file=file)

    def evaluate():
        log()
        return {"loss": loss_at(owner, model.w.item()), "secret": 1.0, "records": RECORDS[owner]}

    peer = gossipd.attach(
        model, evaluate=evaluate, best="loss", personal="own_steps", shared="order"
    )
    while not peer.finished:
        kill = Path(f"kill-{owner}")
        if kill.exists() and peer.round >= (order := json.loads(kill.read_text()))["round"]:
            kill.unlink()
            os.kill(order["pid"], signal.SIGKILL)
            os.kill(os.getpid(), signal.SIGKILL)
        while Path(f"hold-{peer.round}").exists():
            Path(f"held-{owner}").touch()
            time.sleep(0.05)
        model.w.data -= 1
        model.noise.data += torch.randn(50)
        model.own_steps.data += 1
        peer.step()
    best = peer.load_best()
    log(round=best.round, owners=best.owners, own_steps=model.own_steps.item(), rounds=peer.round)


if __name__ == "__main__":
    main(sys.argv[1])
