"""Five hospitals train together, each with a daemon of its own; then each of them asks what it has
brought.

    python examples/hospitals/run.py [--datasets datasets] [--report hospitals.html]

MNIST is downloaded if it is not there. Records and daemons live in a temporary directory.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import make_sites

from cli.local.daemons import LocalPeer, interrupt_on_sigterm, is_finished, local_peer, wait_until
from cli.tables import percent, table

HERE = Path(__file__).parent
LATE, LATE_ROUND = "lakes", 20  # who joins when the others have done so many rounds
LIMIT_S = 240.0


def main() -> None:
    """Run the example."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--datasets", default="datasets", help="where MNIST lies or is put")
    parser.add_argument("--report", help="write the report of the first site to this file")
    arguments = parser.parse_args()
    interrupt_on_sigterm()
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="hospitals-") as folder, ExitStack() as stack:
        make_sites.write(Path(folder), arguments.datasets)
        peers = train(Path(folder), stack)
        took_s = time.monotonic() - began
        print(f"{round_of(peers[0])} rounds after {took_s:.0f} s; comparing …", flush=True)
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda peer: gossipctl(peer, "compare", "--limit", "100"), peers))
        for peer in peers:
            gossipctl(peer, "sites", "--show")
        wait_until(lambda: len(peers[0].call("model.sites")["sites"]) == len(peers), 30, "figures")
        print(f"\n{gossipctl(peers[0], 'sites')}\n\n{opinions(peers)}\n\n{best(peers)}")
        if arguments.report:
            gossipctl(peers[0], "report", "--output", str(Path(arguments.report).absolute()))
    print(f"{time.monotonic() - began:.0f} s")


def train(folder: Path, stack: ExitStack) -> list[LocalPeer]:
    """Let all sites train until the job has ended."""
    peers: list[LocalPeer] = []
    for name in make_sites.SITES:
        flags = ["--data", f"npz:{folder / name}.npz"]
        flags += ["--join", peers[0].ticket] if peers else ["--job", str(HERE / "job.toml")]
        if name == LATE:
            wait_until(lambda: round_of(peers[0]) >= LATE_ROUND, LIMIT_S, "the first rounds")
        peers.append(stack.enter_context(local_peer(name, folder / name, flags)))
        if len(peers) > 1:
            wait_until(lambda: peers[-1].call("job.show")["job"], LIMIT_S, "the job is there")
            peers[-1].call("job.approve", run=peers[-1].call("job.show")["run"])
    wait_until(
        lambda: all(is_finished(peer.call("train.status")) for peer in peers), LIMIT_S, "the end"
    )
    return peers


def round_of(peer: LocalPeer) -> int:
    """How many rounds a peer has done."""
    return int(peer.call("train.status")["round"])


def gossipctl(peer: LocalPeer, *command: str) -> str:
    """What a command prints for a site's owner."""
    program = [sys.executable, "-m", "cli.gossipctl", "--data-dir", str(peer.data_dir), *command]
    return subprocess.run(program, check=True, capture_output=True, text=True).stdout.strip()


def opinions(peers: list[LocalPeer]) -> str:
    """What each site finds about the models of the others; only its owner sees this."""
    names = {peer.peer_id: peer.name for peer in peers}
    rows = []
    for peer in peers:
        states = peer.call("train.status")["neighbour_states"]
        found = {other: state["influence"] for other, state in states.items()}
        verdicts = [one and one["verdict"] for one in map(found.get, names)]
        rows.append((peer.name, *verdicts))
    return table(("ITS OWNER READS, ABOUT", *names.values()), rows)


def best(peers: list[LocalPeer]) -> str:
    """The kept model of each site beside its last one, on the records that chose neither."""
    rows = []
    for peer in peers:
        state = peer.call("train.status")
        last, kept = state["last"]["figures"]["accuracy"], state["best"] or {}
        accuracy = percent(kept.get("accuracy"))
        rows.append((peer.name, state["round"], percent(last), kept.get("round"), accuracy))
    return table(("SITE", "ROUNDS", "LAST MODEL", "BEST ROUND", "BEST MODEL"), rows)


if __name__ == "__main__":
    main()
