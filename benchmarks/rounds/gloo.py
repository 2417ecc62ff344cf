"""How long the daemons take to exchange and mix their models, beside gloo's all-reduce.

PyTorch's all-reduce (gloo: plain TCP, for processes that never leave) averages a vector of the same
length among four processes. Both take turns: the daemons pause, and the all-reduce waits until they
are idle. With 50 million parameters or more, the all-reduce comes first, because both do not fit
into 24 GB. Columns, in seconds:

    step        the local work of a round, one small batch
    exchange    the rest of the round: sending, receiving, waiting for the others, mixing
    mix         the learner's part of it
    gloo        one all-reduce
    tls         four processes only send each other the same bytes, over blocking TLS sockets
    ratio       exchange / gloo, the median of all pairs
    tls_ratio   exchange / tls, the same
"""

from __future__ import annotations

import socket
import statistics
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from benchmarks.helpers.link_peer import credentials
from benchmarks.rounds.network import LIMIT_S, PEERS, Network, job_of, open_network
from cli.local.daemons import wait_until

MAX_TLS_RATIO, BOUNDED_FROM = 3.0, 10**7
VALUE_BYTES = {"fp32": 4, "bf16": 2, "int8": 1}
COLUMNS = ("parameters", "wire", "step", "exchange", "mix", "gloo", "tls", "ratio", "tls_ratio")
LOOK_S = 1.0
LARGE = 5 * 10**7


def compare(parameters: int, wire: str, pairs: int, peers: int = PEERS) -> dict[str, Any]:
    """The medians of one case. Raises PeerFailed, TimeoutError."""
    found: dict[str, list[float]] = {name: [] for name in COLUMNS[2:]}
    orders = "gloo", f"tls {parameters * VALUE_BYTES[wire]}"
    with ExitStack() as stack:
        seconds = stack.enter_context(rivals(parameters, peers))
        if parameters >= LARGE:
            seconds = {order: seconds(order) for order in orders}.__getitem__
            stack.close()
        job = job_of(parameters, {"algorithm": "dpsgd", "gossip": {"wire": wire}}, peers)
        network = stack.enter_context(open_network(job))
        for _ in range(pairs):
            rounds = next_rounds(network)
            step = statistics.mean(row["local_s"] for row in rounds)
            exchange = statistics.mean(row["round_s"] for row in rounds) - step
            mix = statistics.mean(row["mix_s"] for row in rounds)
            gloo, tls = map(seconds, orders)
            row = step, exchange, mix, gloo, tls, exchange / gloo, exchange / tls
            for values, value in zip(found.values(), row, strict=True):
                values.append(value)
    medians = {name: round(statistics.median(values), 3) for name, values in found.items()}
    return {"parameters": parameters, "wire": wire, **medians}


def next_rounds(network: Network) -> list[dict[str, Any]]:
    """Let the daemons train for a while, until they are idle again. Returns a round of each in
    which all have mixed with all, as in the round before."""

    def whole_rounds() -> list[int]:
        rows[:] = [row for p in peers for row in p.call("metrics.get", limit=10)["history"]]
        whole = Counter(
            r["round"] for r in rows if r["round"] > began and r["mixed"] == len(peers) - 1
        )
        return [number for number in whole if whole[number] == whole[number - 1] == len(peers)]

    rows: list[dict[str, Any]] = []
    peers = network.peers
    began = max(peer.call("train.status")["round"] for peer in peers)
    network.resume()
    wait_until(lambda: bool(whole_rounds()), LIMIT_S, "two rounds of all peers", poll_s=LOOK_S)
    network.pause()
    number = min(whole_rounds())
    return [row for row in rows if row["round"] == number]


@contextmanager
def rivals(values: int, peers: int) -> Iterator[Callable[[str], float]]:
    """A function that gives `peers` processes an order (`helpers.gloo_trial`) three times, and
    returns the median of the seconds."""
    folder = tempfile.TemporaryDirectory(prefix="gossipd-")
    keys = Path(folder.name) / "keys"
    credentials(keys, None)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [sys.executable, "-m", "benchmarks.helpers.gloo_trial"]
    processes = [
        subprocess.Popen(
            [*command, str(rank), str(peers), str(port), str(values), str(keys)],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        )
        for rank in range(peers)
    ]  # fmt: skip

    def run(order: str) -> float:
        for process in processes:
            assert process.stdin is not None
            process.stdin.write(f"{order}\n")
            process.stdin.flush()
        return max(float(process.stdout.readline()) for process in processes if process.stdout)

    try:
        run("gloo")
        yield lambda order: statistics.median(run(order) for _ in range(3))
    finally:
        for process in processes:
            with process:  # closes its pipes, and waits
                process.kill()
        folder.cleanup()
