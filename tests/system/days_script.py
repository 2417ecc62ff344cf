"""The script of `test_days`. It appends what it has really done to `OWNER.jsonl`.

Each step adds `lr` times the number in `edit.txt` to its owner's weight. The file `OWNER.order`
names an accident, which happens once, in the third round.
"""

import json
import os
import resource
import signal
import sys
from pathlib import Path

import numpy as np

import gossipd
from gossipd.client import call, locate

OWNERS = ("ann", "bob", "cal")


def limit_files(size_bytes):
    """To the learner, a limit on the size of its files is a full disk."""
    pid = call(locate(), "train.status")["learner_pid"]
    resource.prlimit(pid, resource.RLIMIT_FSIZE, (size_bytes, resource.RLIM_INFINITY))


def train(owner, name, config):
    step = config["lr"] * int(Path("edit.txt").read_text())
    order = Path(f"{owner}.order")
    accident = ""
    weights = {"w": np.zeros(len(OWNERS), np.float32)}
    peer = gossipd.attach(weights, run=name, steps=config["steps"])
    steps = 0
    while not peer.finished:
        if peer.round == 3 and order.exists():
            accident = order.read_text()
            order.unlink()
            if accident == "full disk":
                limit_files(10)
            elif accident == "kill daemon":
                os.kill(call(locate(), "node.status")["pid"], signal.SIGKILL)
            if accident.startswith("kill"):
                os.kill(os.getpid(), signal.SIGKILL)
        weights["w"][OWNERS.index(owner)] += step
        steps += 1
        peer.step(loss=1.0)
    if accident == "full disk":
        limit_files(resource.RLIM_INFINITY)
    peer.report(total=float(weights["w"].sum()))
    line = {
        "name": name,
        "config": config,
        "step": step,
        "steps": steps,
        "w": weights["w"].tolist(),
    }
    with Path(f"{owner}.jsonl").open("a") as file:
        print(json.dumps(line), file=file)


if __name__ == "__main__":
    values = gossipd.config(lr=1.0, steps=80)
    for run in ("first", "second"):
        train(sys.argv[1], run, values)
