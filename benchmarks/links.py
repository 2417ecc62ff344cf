"""Measure how fast two peers transfer models, beside plain sockets, and how late notes arrive then.

    python -m benchmarks.links [--mb N ...] [--pairs N] [--dials N] [--json]

Two peers in two processes connect on loopback, with TLS 1.3 and without. Each size is transferred
in both directions, alternating with a blocking socket of Python that does nothing else. Meanwhile
both peers send each other small notes over the connection that also carries their heartbeats.
Columns:

    gossipd, socket     MB/s, the median of all transfers
    ratio               the median of each pair's ratio
    note p99            ms until a note has arrived, 99th percentile

A link is ready when both ends have completed all handshakes and checked each other's certificate.
Exit code 0 if that takes at most 50 ms, and if with TLS and at least 100 MB the ratio is at least
0.8 and notes take at most 20 ms.
"""

from __future__ import annotations

import argparse
import json
import random
import ssl
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from benchmarks.helpers.link_peer import (
    Host,
    beat,
    credentials,
    fetch,
    open_peer,
    transfer_plainly,
)
from benchmarks.helpers.processes import machine
from daemon.identity.credentials import Credentials

READY_MS, RATIO, NOTE_MS, LARGE_MB = 50.0, 0.8, 20.0, 100
COLUMNS = ("connection", "mb", "direction", "gossipd", "socket", "ratio", "note p99")


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.links",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--mb", type=int, nargs="+", default=[1, 16, 100, 400], help="sizes in MB")
    parser.add_argument("--pairs", type=int, default=10, help="transfers of each kind (default 10)")
    parser.add_argument("--dials", type=int, default=30, help="number of connections (default 30)")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory() as folder:
        ready = trio.run(measure_dials, Path(folder), given.dials)
        rows = []
        for kind in ("tls", "tcp"):
            rows += trio.run(measure_transfers, Path(folder), kind, given.mb, given.pairs)
    if given.json:
        print(json.dumps({**machine(), **ready, "transfers": rows}))
    else:
        print(*(f"{name}: {value}" for name, value in ready.items()), sep="\n")
        for row in [dict(zip(COLUMNS, COLUMNS, strict=True)), *rows]:
            print("  ".join(f"{row[name]:>10}" for name in COLUMNS))
    good = all(
        row["ratio"] >= RATIO and row["note p99"] <= NOTE_MS
        for row in rows
        if row["connection"] == "tls" and row["mb"] >= LARGE_MB
    )
    return 0 if good and ready["link_ready_ms"] <= READY_MS else 1


async def measure_dials(folder: Path, dials: int) -> dict[str, float]:
    """Milliseconds until a link is ready, both peers in this process."""
    founder = credentials(folder / "founder", None)
    times = []
    async with open_peer(founder, memoryview(b""), tls=True) as seed:
        for number in range(dials):
            mine = credentials(folder / str(number), founder)
            async with open_peer(mine, memoryview(b""), tls=True) as one:
                began = time.perf_counter()
                await one.overlay.join(seed.overlay.address)
                while not (one.overlay.links and one.overlay.my_id in seed.overlay.links):  # noqa: ASYNC110 — a thousandth at a time
                    await trio.sleep(0.001)
                times.append(1000 * (time.perf_counter() - began))
                await one.overlay.leave()
    return {
        "link_ready_ms": round(statistics.median(times), 2),
        "link_ready_worst_ms": round(max(times), 2),
    }


@dataclass(frozen=True)
class Pair:
    """This process's peer, and how to reach the other one."""

    host: Host
    other: str
    address: tuple[str, int]
    context: ssl.SSLContext | None
    data: memoryview
    into: memoryview

    async def here(self, size: int) -> float:
        """Fetch from the other peer; returns the seconds."""
        return await fetch(self.host, self.other, size)

    async def there(self, size: int) -> float:
        """The other peer fetches from this one."""
        self.host.overlay.send_note(self.other, json.dumps({"fetch": size}).encode())
        return float((await self.host.session.replies.receive())["seconds"])

    async def plainly(self, size: int) -> float:
        """The same with a blocking socket; a negative size sends."""
        return await trio.to_thread.run_sync(
            transfer_plainly, self.address, self.context, self.data, self.into, size
        )


async def measure_transfers(
    folder: Path, kind: str, sizes_mb: list[int], pairs: int
) -> list[dict[str, Any]]:
    """One row for each size and direction."""
    founder = credentials(folder / f"{kind}-founder", None)
    other = credentials(folder / f"{kind}-other", founder)
    rows = []
    async with open_pair(founder, other, folder / f"{kind}-other", kind, max(sizes_mb)) as pair:
        for size_mb in sizes_mb:
            size = size_mb * 1_000_000
            for direction, transfer, sign in (("in", pair.here, 1), ("out", pair.there, -1)):
                await transfer(size)  # not measured: TCP's window grows
                pair.host.session.delays_s.clear()
                ours, plain = [], []
                for _ in range(pairs):
                    ours.append(size_mb / await transfer(size))
                    plain.append(size_mb / await pair.plainly(sign * size))
                while not pair.host.session.delays_s:  # noqa: ASYNC110 — a short transfer may see no note
                    await trio.sleep(0.001)
                delays_s = sorted(pair.host.session.delays_s)
                ratios = [one / two for one, two in zip(ours, plain, strict=True)]
                found = (
                    kind, size_mb, direction, round(statistics.median(ours)),
                    round(statistics.median(plain)), round(statistics.median(ratios), 2),
                    round(1000 * delays_s[int(0.99 * len(delays_s))], 1),
                )  # fmt: skip
                rows.append(dict(zip(COLUMNS, found, strict=True)))
    return rows


@asynccontextmanager
async def open_pair(
    mine: Credentials,
    other: Credentials,
    folder: Path,
    kind: str,
    megabytes: int,
    relay: str = "",
) -> AsyncIterator[Pair]:
    """Two connected peers; the other one, with the credentials in `folder`, has its own process.
    With the address of a `relay`, neither can dial the other."""
    data = memoryview(random.Random(1).randbytes(1 << 20) * megabytes)
    opened = open_peer(mine, data, tls=kind == "tls", is_hidden=bool(relay))
    async with opened as host, trio.open_nursery() as nursery:
        if relay:
            await host.overlay.join(relay)
        meeting = [relay or host.overlay.address, str(megabytes), kind]
        arguments = [str(folder), *meeting, *([mine.peer_id] if relay else [])]
        command = [sys.executable, "-m", "benchmarks.helpers.link_peer", *arguments]
        process = await trio.lowlevel.open_process(command)
        try:
            with trio.fail_after(120):
                address = (await host.session.replies.receive())["plain"]
            nursery.start_soon(beat, host)
            context = mine.contexts().client if kind == "tls" else None
            into = memoryview(bytearray(len(data)))
            yield Pair(host, other.peer_id, tuple(address), context, data, into)
            nursery.cancel_scope.cancel()
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()


if __name__ == "__main__":
    sys.exit(main())
