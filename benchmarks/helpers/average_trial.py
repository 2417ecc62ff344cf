"""One caller of `benchmarks.average`. For each line of its input, it averages so many times.

    python average_trial.py gossipd VALUES PEERS DATA_DIR
    python average_trial.py hivemind VALUES PEERS [ADDRESS]

Its first line of output is its address. It imports nothing of the benchmarks, because hivemind has
an environment of its own.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable

import torch


def with_gossipd(tensor: torch.Tensor, peers: int, data_dir: str) -> Callable[[], int]:
    """Return a function that averages once, and returns the size of the group."""
    import gossipd

    daemon = gossipd.connect(data_dir)
    print(data_dir, flush=True)
    return lambda: len(daemon.average(tensor, key="benchmark", min_peers=peers).peers)


def with_hivemind(tensor: torch.Tensor, peers: int, *addresses: str) -> Callable[[], int]:
    """Do the same with hivemind, on loopback alone. A full group begins without waiting."""
    hivemind = importlib.import_module("hivemind")
    dht = hivemind.DHT(
        initial_peers=addresses,
        host_maddrs=["/ip4/127.0.0.1/tcp/0"],
        auto_nat=False,
        nat_port_map=False,
        use_relay=False,
        start=True,
    )
    averager = hivemind.DecentralizedAverager(
        [tensor], dht, prefix="benchmark", target_group_size=peers, min_group_size=peers, start=True
    )
    print(dht.get_visible_maddrs()[0], flush=True)
    return lambda: len(averager.step(timeout=120))


def main() -> None:
    """Serve until the input ends."""
    library, values, peers, *where = sys.argv[1:]
    torch.set_num_threads(1)
    tensor = torch.randn(int(values))
    if library == "gossipd":
        average = with_gossipd(tensor, int(peers), *where)
    else:
        average = with_hivemind(tensor, int(peers), *where)
    for line in sys.stdin:
        print(min(average() for _ in range(int(line))), flush=True)


if __name__ == "__main__":
    main()
