"""Measure how peers behind routers reach each other, and what connections through others cost.

    python -m benchmarks.reach [--only CASE ...] [--homes KIND KIND] [--peers N] [--mb N] [--watch
    F] [--json]

Cases:

- `routers`: two peers behind routers of each kind train together, which both joined a public peer.
  When they were linked (s), by which way in the end (`direct`, `punched` through both routers, or
  `relayed` by the public peer), since when (s), and what the public peer passed on in the five
  seconds after (MB). Packets between two homes take 20 ms;
- `move`: a peer gets another address while a model of 200 MB is on its way: seconds until it has a
  link again, and received bytes, as a part of the model;
- `speed`: MB/s through another peer, beside plain TLS on the same machine;
- `quiet`: processor time of a peer that passes on 60 connections on which nothing but heartbeats is
  sent, in percent of a core, beside that of a peer which passes on none.

All but `speed` and `quiet` need root, iproute2, nftables and miniupnpd. Everything takes 5 minutes.

Exit code 1 if a bound is missed: whatever is direct is so after 15 s, and the public peer then
passes on nothing; after `move`, the link is back within 5 s and at most a tenth of the model is
sent twice; `speed` is at least 70 MB/s or a third of TLS. `quiet` has no bound.
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from benchmarks.helpers.link_peer import closed_port, credentials
from benchmarks.helpers.namespaces import Host, split_network
from benchmarks.helpers.processes import cpu_s, machine
from benchmarks.helpers.routers import Internet, open_internet
from benchmarks.links import open_pair
from cli.local.daemons import LocalPeer, interrupt_on_sigterm, local_peer, wait_until
from cli.tables import table

HOMES = (
    ("public", "drop"), ("public", "random"), ("one home", "one home"), ("drop", "drop"),
    ("refuse", "refuse"), ("drop", "refuse"), ("drop", "random"), ("random", "random"),
    ("upnp", "random"),
)  # fmt: skip
DELAY_S = 0.005  # on each of the four cables between two homes and back
DIRECT_S, RELAYED_MB, BACK_S, TWICE = 15.0, 0.01, 5.0, 0.1
MB_S = 70.0
PART_OF_TLS = 1 / 3
SMALL = 1_000_000  # parameters, two bytes each
LIMIT_MBIT_S = 320
LIMIT_S = 120.0
QUIET_PEERS, QUIET_LINKS, QUIET_S = 22, 60, 20.0
SETTLED_S = 30.0  # at first everybody looks for direct ways


@dataclass(frozen=True, slots=True)
class Size:
    """The pairs of routers, the peers of `quiet` beside the founder, and the MB of `move` and
    `speed`. `watch` is a factor for all times in which the benchmark only watches."""

    homes: Sequence[Sequence[str]]
    peers: int
    mb: int
    watch: float


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.reach",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--only", nargs="+", choices=CASES, default=list(CASES), metavar="CASE")
    parser.add_argument("--homes", nargs=2, metavar="KIND", help="only this pair of routers")
    parser.add_argument("--peers", type=int, default=QUIET_PEERS, help="of quiet")
    parser.add_argument("--mb", type=int, default=200, help="of move and speed")
    parser.add_argument(
        "--watch", type=float, default=1.0, help="a factor for the times of watching"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    arguments = parser.parse_args(argv)
    interrupt_on_sigterm()
    homes = [arguments.homes] if arguments.homes else HOMES
    size = Size(homes, arguments.peers, arguments.mb, arguments.watch)
    found: dict[str, Any] = {}
    missed = []
    for name in arguments.only:
        measure, is_good = CASES[name]
        with tempfile.TemporaryDirectory(prefix="gossipd-") as folder:
            found[name] = measure(Path(folder), size)
        if not is_good(found[name]):
            missed.append(name)
        if not arguments.json:
            print(_text(name, found[name]), flush=True)
    if arguments.json:
        print(json.dumps({**machine(), **found, "missed": missed}))
    elif missed:
        print(f"missed: {', '.join(missed)}")
    return 1 if missed else 0


def _text(name: str, found: Any) -> str:
    if isinstance(found, dict):
        return f"{name}: " + ", ".join(f"{key} {value}" for key, value in found.items())
    return f"{name}:\n" + table(tuple(found[0]), [tuple(row.values()) for row in found])


def training(parameters: int) -> tuple[str, ...]:
    """Flags for a peer whose script trains so many parameters."""
    return ("--train", f"{sys.executable} -m benchmarks.helpers.waiting_trial {parameters} 0.2")


# Routers.


def measure_routers(folder: Path, size: Size) -> list[dict[str, Any]]:
    """One row for each pair of routers."""
    rows = []
    for number, kinds in enumerate(size.homes):
        with open_internet(DELAY_S) as internet:
            rows.append(_measure_homes(folder / str(number), internet, kinds, size.watch))
    return rows


def _hosts(internet: Internet, kinds: Sequence[str]) -> list[Host]:
    if kinds[0] == kinds[1] == "one home":
        return internet.home("drop", 2)
    return [internet.public() if kind == "public" else internet.home(kind)[0] for kind in kinds]


def _measure_homes(
    folder: Path, internet: Internet, kinds: Sequence[str], watch: float
) -> dict[str, Any]:
    with ExitStack() as stack:

        def start(name: str, host: Host, *flags: str) -> LocalPeer:
            opened = local_peer(
                name, folder / name, ("--listen", "*:0", *flags), prefix=host.prefix
            )
            return stack.enter_context(opened)

        hub = start("hub", internet.public(), "--no-learner")
        hub.call("job.submit", job={"model": {"name": "script"}, "training": {"min_peers": 2}})
        first, second = _hosts(internet, kinds)
        join = ("--join", hub.ticket, *training(SMALL))
        one = start("one", first, *join)
        began = time.monotonic()
        other = start("other", second, *join)

        def way() -> str:
            found = one.call("node.status")["connections"].get(other.peer_id)
            return str(found["way"]) if found else ""

        wait_until(lambda: bool(way()), LIMIT_S, "a link")
        linked_s = time.monotonic() - began
        since, last = linked_s, way()
        while time.monotonic() - began < watch * DIRECT_S:
            if (now := way()) != last:
                since, last = time.monotonic() - began, now
            time.sleep(0.05)
        wait_until(lambda: one.call("train.status")["round"] > 0, LIMIT_S, "a round")
        passed = hub.call("node.status")["passed_on"]["bytes"]
        time.sleep(watch * 5)
        passed = hub.call("node.status")["passed_on"]["bytes"] - passed
    return {
        "routers": " and ".join(kinds),
        "linked_s": round(linked_s, 1),
        "way": last,
        "since_s": round(since, 1),
        "relayed_mb": round(passed / 1e6, 2),
    }


def are_reached(rows: list[dict[str, Any]]) -> bool:
    """Whether the public peer passes on nothing for peers with a direct way."""
    return all(row["way"] == "relayed" or row["relayed_mb"] <= RELAYED_MB for row in rows)


# A new address.


def measure_move(folder: Path, size: Size) -> dict[str, float]:
    """A peer moves to another network in the middle of a transfer."""
    limit = ("env", f"GOSSIPD_OVERLAY_UPLOAD_LIMIT={LIMIT_MBIT_S}")
    with split_network(1, 1) as network, ExitStack() as stack:
        hosts = (*network.left, *network.right)
        flags = ("--listen", "*:0", *training(size.mb * 500_000))

        def start(name: str, host: Host, *more: str) -> LocalPeer:
            prefix = (*host.prefix, *limit)
            return stack.enter_context(
                local_peer(name, folder / name, (*flags, *more), prefix=prefix)
            )

        fixed = start("fixed", hosts[0])
        job = {"model": {"name": "script"}, "training": {"min_peers": 2, "local_steps": 30}}
        fixed.call("job.submit", job={**job, "gossip": {"wire": "bf16"}})
        moved = start("moved", hosts[1], "--join", fixed.ticket)

        def received() -> float:
            return float(fixed.call("node.status")["traffic"]["data_received"]) / (size.mb * 1e6)

        def is_idle() -> bool:
            earlier = received()
            time.sleep(1)
            return received() - earlier < 0.001

        def mixed_in() -> dict[int, int]:
            return {row["round"]: row["mixed"] for row in fixed.call("metrics.get")["history"]}

        # Count between two pauses: neither a first model nor the next round's belongs to it.
        wait_until(lambda: any(mixed_in().values()) and is_idle(), LIMIT_S, "a round together")
        before = received()
        wait_until(lambda: received() > before + 0.3, LIMIT_S, "a third of a transfer")
        number = fixed.call("train.status")["round"] + 1
        seen = fixed.events("link.up")[-1]["seq"]
        hosts[1].move("10.77.0.99")
        back_s = wait_until(
            lambda: fixed.events("link.up")[-1]["seq"] > seen, LIMIT_S, "a link again"
        )
        wait_until(lambda: received() > before + 0.9 and is_idle(), LIMIT_S, "the transfer's end")
        part = received() - before
        wait_until(lambda: number in mixed_in(), LIMIT_S, "the round's end")
        mixed = mixed_in()[number]
        assert moved.process.poll() is None
    return {"back_s": round(back_s, 2), "received_parts": round(part, 2), "mixed": mixed}


def went_on(found: dict[str, float]) -> bool:
    """Whether the transfer continued where it had stopped."""
    is_whole = found["mixed"] == 1 and found["received_parts"] <= 1 + TWICE
    return is_whole and found["back_s"] <= BACK_S


# The costs of passing on.


def measure_speed(folder: Path, size: Size) -> dict[str, float]:
    """A large transfer through a third process, and the same over plain TLS."""
    return trio.run(_measure_speed, folder, size.mb)


async def _measure_speed(folder: Path, size_mb: int) -> dict[str, float]:
    founder = credentials(folder / "founder", None)
    mine, other = (credentials(folder / name, founder) for name in ("mine", "other"))
    ours: list[float] = []
    plain: list[float] = []
    relay = [sys.executable, "-m", "benchmarks.helpers.link_peer", str(folder / "founder")]
    async with trio.open_nursery() as nursery:
        process = await trio.lowlevel.open_process(relay, stdout=-1)
        assert process.stdout is not None
        address = (await process.stdout.receive_some(200)).decode().strip()
        try:
            opened = open_pair(mine, other, folder / "other", "tls", size_mb, relay=address)
            async with opened as pair:
                for _ in range(6):
                    for transfer, seconds in ((pair.here, ours), (pair.plainly, plain)):
                        seconds.append(await transfer(size_mb * 1_000_000))
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()
                await process.stdout.aclose()
        nursery.cancel_scope.cancel()
    relayed, tls = (size_mb / statistics.median(seconds[1:]) for seconds in (ours, plain))
    return {"mb_s": round(relayed), "tls_mb_s": round(tls), "part": round(relayed / tls, 2)}


def is_fast(found: dict[str, float]) -> bool:
    """Whether a relayed link is fast enough."""
    return found["mb_s"] >= MB_S or found["part"] >= PART_OF_TLS


def measure_quiet(folder: Path, size: Size) -> dict[str, float]:
    """The load of a founder through which all others are linked, and of one that links nobody."""
    connections = QUIET_LINKS if size.peers >= QUIET_PEERS else size.peers - 1
    with closed_port() as nowhere:
        relaying = _load_of_founder(
            folder / "relaying", ("--advertise", nowhere), connections, size
        )
    return {"relaying": relaying, "not_relaying": _load_of_founder(folder / "not", (), 0, size)}


def _load_of_founder(folder: Path, flags: Sequence[str], connections: int, size: Size) -> float:
    """Percent of a core, as soon as it passes on so many connections between others."""
    with ExitStack() as stack:

        def start(name: str, *more: str) -> LocalPeer:
            opened = local_peer(name, folder / name, ("--no-learner", *more))
            return stack.enter_context(opened)

        hub = start("hub")
        for number in range(size.peers):
            start(str(number), "--join", hub.ticket, *flags)

        def is_ready() -> bool:
            return bool(hub.call("node.status")["passed_on"]["connections"] >= connections)

        wait_until(is_ready, LIMIT_S, "all connections")
        time.sleep(size.watch * SETTLED_S)
        before = cpu_s(hub.process.pid)
        time.sleep(size.watch * QUIET_S)
        return round(100 * (cpu_s(hub.process.pid) - before) / (size.watch * QUIET_S), 2)


CASES: dict[str, tuple[Callable[[Path, Size], Any], Callable[[Any], bool]]] = {
    "routers": (measure_routers, are_reached),
    "move": (measure_move, went_on),
    "speed": (measure_speed, is_fast),
    "quiet": (measure_quiet, lambda _: True),
}


if __name__ == "__main__":
    sys.exit(main())
