"""A network namespace for each owner, whose upload and download are shaped by token buckets.

The rates count whole Ethernet frames, as a provider's do. So with the headers of TCP, a model takes
4.6 % longer than UPLOAD_STEPS. The lines add no delay of their own. Needs root, `ip` and `tc`.
"""

from __future__ import annotations

import json
import subprocess
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from benchmarks.helpers.namespaces import Host, ip, split_network
from benchmarks.helpers.routers import run as run_command
from benchmarks.real_lines.runs import CASES, Run
from benchmarks.real_lines.tasks import model_bytes

UPLOAD_STEPS = 32
DOWNLOAD_FACTOR = 4
MIN_MBIT = 1.0  # of a line that is not slowed down

FRAME_BYTES = 1514
# What an idle line sends at once. The smallest planned message has about seven frames.
BURST_S = 0.005
MIN_BURST_FRAMES = 2
# A probe of the failure detector waits behind a full queue: 0.2 s, and 0.6 s at 0.2 Mbit/s.
QUEUE_S = 0.2
MIN_QUEUE_FRAMES = 10
DROP_S = 2.5


def upload_mbit(run: Run) -> list[float]:
    """The rate of each owner's upload."""
    mbit = 8 * model_bytes(run.task) / (UPLOAD_STEPS * run.step_ms * 1000)
    return [mbit / slowness for slowness in CASES[run.case].slowness]


@contextmanager
def open_lines(uploads_mbit: Sequence[float]) -> Iterator[tuple[list[Host], Host]]:
    """Yield a host for each upload, and one on an unlimited line. Raises NoNamespaces, OSError."""
    with split_network(len(uploads_mbit) + 1, 0) as network:
        *hosts, server = network.left
        for host in network.left:
            # With offloading, TCP hands over 64 kB at once, which is more than a slow queue holds.
            frames = max(1, int(min(uploads_mbit) * 1e6 / 8 * BURST_S / FRAME_BYTES))
            ip("-n", host.prefix[-1], "link", "set", "eth0", "gso_max_segs", str(frames))
        for host, mbit in zip(hosts, uploads_mbit, strict=True):
            _shape(host.prefix[-1], "eth0", mbit)
            _shape(*network.port_of(host), DOWNLOAD_FACTOR * mbit)
        yield hosts, server


@contextmanager
def dropping_link(first: Host, second: Host, *, drops: int, every_s: float) -> Iterator[None]:
    """Meanwhile, reset all connections between two hosts for DROP_S, so many times. Needs
    `iptables`. Raises OSError."""
    has_ended = threading.Event()

    def change_rules(action: str) -> None:
        for host, other in ((first, second), (second, first)):
            rule = ["INPUT", "-s", other.address, "-p", "tcp"]
            rule += ["!", "--tcp-flags", "RST", "RST", "-j", "REJECT"]  # the resets must arrive
            run_command(*host.prefix, "iptables", action, *rule, "--reject-with", "tcp-reset")

    def drop() -> None:
        for _ in range(drops):
            if has_ended.wait(every_s - DROP_S):
                return
            change_rules("--append")
            has_ended.wait(DROP_S)
            change_rules("--delete")

    with ThreadPoolExecutor(1) as pool:
        dropping = pool.submit(drop)
        try:
            yield
        finally:
            has_ended.set()
        dropping.result()


def uploaded_mb(host: Host) -> float:
    """What a shaped host has sent so far."""
    command = ["tc", "-n", host.prefix[-1], "-s", "-j", "qdisc", "show", "dev", "eth0"]
    return float(json.loads(subprocess.check_output(command))[0]["bytes"]) / 1e6


def _shape(namespace: str, device: str, mbit: float) -> None:
    bytes_s = mbit * 1e6 / 8
    # `tc` rounds the burst down to its clock's ticks, so it gets a margin.
    burst = max(MIN_BURST_FRAMES * FRAME_BYTES, round(BURST_S * bytes_s)) + 100
    queue = max(MIN_QUEUE_FRAMES * FRAME_BYTES, round(QUEUE_S * bytes_s))
    limits = ["rate", f"{round(8 * bytes_s)}bit", "burst", str(burst), "limit", str(queue)]
    run_command("tc", "-n", namespace, "qdisc", "add", "dev", device, "root", "tbf", *limits)
