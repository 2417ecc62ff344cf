"""Count false alarms of the failure detector among daemons that train on an overloaded machine.

    python -m benchmarks.busy_machine [--peers 16] [--spinners 16] [--seconds 300] [--keep DIR]

The daemons have the default settings, and train a small model without a pause. The spinners are
processes that only use the CPU. No daemon fails, so every event from the submission of the job on
is a false alarm. Each daemon's events are counted, so one false death can count once per daemon.

Exit code 1 if a member was declared dead, or if a daemon has not trained.
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from benchmarks.helpers.processes import busy_cores, machine
from cli.local.daemons import LocalPeer, interrupt_on_sigterm, local_peer, wait_until
from cli.local.run import Peer, all_there, end_together

START_S = 600.0  # at most, until all learners have loaded PyTorch
FOR_EVER = 1_000_000


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.busy_machine",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--peers", type=int, default=16)
    add("--spinners", type=int, default=16)
    add("--seconds", type=float, default=300.0)
    add("--keep", type=Path, metavar="DIR", help="a new folder for the daemons' data and logs")
    arguments = parser.parse_args(argv)
    interrupt_on_sigterm()
    facts = machine()
    with ExitStack() as stack:
        temporary = stack.enter_context(tempfile.TemporaryDirectory(prefix="gossipd-busy-"))
        daemons = start(arguments.peers, arguments.keep or Path(temporary), stack)
        before = slowest_round(daemons)
        with busy_cores(limit_s=arguments.seconds, count=arguments.spinners):
            time.sleep(arguments.seconds)
        found = {**false_alarms(daemons), "rounds": slowest_round(daemons) - before}
    print(json.dumps({**found, "machine": facts}))
    return 1 if found["deaths"] or not found["rounds"] else 0


def start(count: int, folder: Path, stack: ExitStack) -> list[LocalPeer]:
    """Start the daemons, and return when all train. Raises PeerFailed, TimeoutError."""
    daemons: list[LocalPeer] = []
    for number in range(1, count + 1):
        flags = ["--part", f"{number}/{count}"]
        flags += ["--join", daemons[0].ticket] if daemons else []
        daemons.append(stack.enter_context(local_peer(f"p{number}", folder / f"{number}", flags)))
    peers = [Peer(daemon) for daemon in daemons]
    stack.callback(end_together, peers)
    wait_until(lambda: all_there(peers), START_S, "all daemons know each other", poll_s=1.0)
    job = {
        "name": "busy",
        "model": {"name": "mlp"},
        "data": {"source": "digits"},
        "partition": {"kind": "iid", "parts": count},
        "training": {"rounds": FOR_EVER, "min_peers": count},
    }
    daemons[0].call("job.submit", job=job)
    wait_until(lambda: slowest_round(daemons) > 0, START_S, "all daemons train", poll_s=1.0)
    return daemons


def slowest_round(daemons: list[LocalPeer]) -> int:
    return min(int(daemon.call("train.status")["round"]) for daemon in daemons)


def false_alarms(daemons: list[LocalPeer]) -> dict[str, int]:
    """The numbers of events at all daemons together."""
    events = [
        e for d in daemons for kind in ("member.", "link.") for e in d.events(kind, limit=5000)
    ]
    kinds = Counter(event["kind"] for event in events)
    return {
        "deaths": kinds["member.dead"],
        "suspicions": kinds["member.suspect"],
        "lost_links": sum(bool(event["data"].get("lost")) for event in events),
    }


if __name__ == "__main__":
    sys.exit(main())
