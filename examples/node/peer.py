"""The Python partner of average.ts: python peer.py DATA_DIR"""

import json
import sys

import numpy as np

import gossipd

daemon = gossipd.connect(sys.argv[1])

# The truth is y = 2a - 3b + 1. In this owner's records a is always 0, so it cannot learn 2 alone.
records = [(np.array([0, b, 1]), -3 * b + 1) for b in (-2, -1, 1, 2)]
mean = daemon.last_mean(np.zeros(3), key="plane") or gossipd.Average(np.zeros(3), [], [], [])
while mean.number < 30:
    weights = mean.value.copy()
    for x, y in records:
        weights -= 0.1 * (x @ weights - y) * x
    try:
        mean = daemon.average(
            weights, key="plane", weight=len(records), after=mean.number, keep=True
        )
    except gossipd.AverageFailed as error:
        if error.why != "late":
            raise
        mean = daemon.last_mean(weights, key="plane") or mean
    print(f"round {mean.number}", file=sys.stderr)
name = daemon.call("node.info")["name"]
print(json.dumps({"name": name, "peers": mean.peers, "weights": mean.value.tolist()}))
