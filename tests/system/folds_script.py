"""A script with several runs. It appends a line for each to `OWNER.jsonl`, in the current folder.

Each step subtracts 1 from the last weight, and `lr` from the weight of its fold. So a final model
shows the rate, and whether it has steps of another run. The file `kill-OWNER` names a fold, in the
middle of which this script kills the processes in that file, and then itself.
"""

import json
import os
import signal
import sys
import time
from pathlib import Path

import numpy as np

import gossipd

FOLDS = 3


def kill_if_due(owner, fold):
    file = Path(f"kill-{owner}")
    if file.exists() and (order := json.loads(file.read_text()))["fold"] == fold:
        file.unlink()
        for pid in order["pids"]:
            os.kill(pid, signal.SIGKILL)
        os.killpg(0, signal.SIGKILL)


def train(owner, fold, config):
    weights = {"w": np.zeros(FOLDS + 1, np.float32)}
    peer = gossipd.attach(weights, run=f"fold{fold}", steps=config["steps"] + 10 * fold)
    began_at = time.time()
    steps = 0
    while not peer.finished:
        weights["w"][fold] -= config["lr"]
        weights["w"][-1] -= 1
        steps += 1
        peer.step(loss=1.0)
        if peer.round == 3:
            kill_if_due(owner, fold)
    line = {"lr": config["lr"], "fold": fold, "steps": steps, "w": weights["w"].tolist()}
    with Path(f"{owner}.jsonl").open("a") as file:
        print(json.dumps(line | {"began_at": began_at, "ended_at": time.time()}), file=file)


if __name__ == "__main__":
    values = gossipd.config(lr=0.5, steps=50)
    for number in range(FOLDS):
        train(sys.argv[1], number, values)
