"""The Python partner of average.ts: python peer.py DATA_DIR"""

import json
import sys

import numpy as np

import gossipd

daemon = gossipd.connect(sys.argv[1])

# The truth is y = 2a - 3b + 1. In this owner's records a is always 0, so it cannot learn 2 alone.
records = [(np.array([0, b, 1]), -3 * b + 1) for b in (-2, -1, 1, 2)]
weights = np.zeros(3)
for _ in range(30):
    for x, y in records:
        weights -= 0.1 * (x @ weights - y) * x
    mean = daemon.average(weights, key="plane", weight=len(records))
    weights = mean.value
name = daemon.call("node.info")["name"]
print(json.dumps({"name": name, "peers": mean.peers, "weights": weights.tolist()}))
