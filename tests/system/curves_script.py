"""A script whose runs have curves and scores: a logistic regression on synthetic records.

Its argument is its owner's name, which seeds the records. If the current folder has the file
`pause-OWNER`, it stands still after EARLY_ROUND until that file is gone. With `fail-OWNER`, it
fails there and renames the file to `failed-OWNER`, for whose removal its next start waits.
"""

import sys
import time
import zlib
from pathlib import Path

import numpy as np

import gossipd

FEATURES = 30
BATCH = 16
EARLY_ROUND = 8


def records(generator, count):
    inputs = generator.normal(size=(count, FEATURES))
    logits = inputs @ np.linspace(-0.8, 0.8, FEATURES)
    return inputs, (logits + generator.logistic(size=count) > 0).astype(float)


def log_loss(logits, targets):
    return float(np.mean(np.logaddexp(0, logits) - targets * logits))


def wait_while(name):
    while Path(name).exists():
        time.sleep(0.02)


def interrupt_if_asked(owner):
    wait_while(f"pause-{owner}")
    if Path(f"fail-{owner}").exists():
        Path(f"fail-{owner}").rename(f"failed-{owner}")
        raise MemoryError


def train(owner):
    wait_while(f"failed-{owner}")
    config = gossipd.config(lr=0.01, decay=0.0, note="")
    generator = np.random.default_rng(zlib.crc32(owner.encode()))
    inputs, targets = records(generator, 400)
    held_inputs, held_targets = records(generator, 300)
    weights = {"w": np.zeros(FEATURES, np.float32)}

    def evaluate():
        logits = held_inputs @ weights["w"]
        accuracy = float(np.mean((logits > 0) == held_targets))
        return {"loss": log_loss(logits, held_targets), "accuracy": accuracy}

    peer = gossipd.attach(weights, evaluate=evaluate)
    while not peer.finished:
        batch = generator.integers(len(inputs), size=BATCH)
        logits = inputs[batch] @ weights["w"]
        errors = 1 / (1 + np.exp(-logits)) - targets[batch]
        gradient = inputs[batch].T @ errors / BATCH + config["decay"] * weights["w"]
        weights["w"] -= config["lr"] * gradient
        peer.step(loss=log_loss(logits, targets[batch]))
        if peer.round == EARLY_ROUND:
            interrupt_if_asked(owner)


if __name__ == "__main__":
    train(sys.argv[1])
