"""Runs `gossipd demo`: five real daemons train together, one is killed, and a new one joins.

The demo starts `gossipd start` processes and uses their control API, as any program could. All
reported numbers are measured. For comparison, the same code also trains on each peer's part alone.
Start reading at `Demo.run`.

The *survivors* are the original peers, without the one that is killed. The *newcomer* joins during
the training; the keys of the summary say `joiner`.
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.local.daemons import (
    LocalPeer,
    PeerFailed,
    distance_of_exports,
    interrupt_on_sigterm,
    is_finished,
    local_peer,
)
from cli.local.progress import Progress
from cli.tables import percent
from cli.terminal import elapsed
from daemon.job.life import State
from gossipd.client import ControlError
from gossipd.launch import module_command
from gossipd.system.files import remove_tree

if TYPE_CHECKING:
    from gossipd.api.training import TrainProgress

PEERS = 5
PARTS = PEERS + 1  # the last part is for the new peer
POLL_S = 0.5
LIMIT_S = 600.0  # after this time, the demo ends with an error

JOB = """
name = "digits demo"
seed = {seed}
[model]
name = "mlp"
[data]
source = "digits"
[partition]
kind = "dirichlet"
alpha = 0.5
parts = {parts}
[optimizer]
lr = 0.1
momentum = 0.9
[training]
rounds = {rounds}
local_steps = 10
min_peers = 4
evaluate_every = 1
"""


class DemoFailed(Exception):
    """The demonstration failed."""


@dataclass(slots=True)
class Peer:
    """One daemon of the demonstration, with its last known status."""

    daemon: LocalPeer
    status: dict[str, Any] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """The peer's name, such as "peer1"."""
        return self.daemon.name

    def refresh(self) -> None:
        """Fetch its status, or keep the last one if it does not answer. Raises PeerFailed."""
        self.status = self.daemon.ask("node.status") or self.status

    @property
    def train(self) -> TrainProgress:
        """The part of the last status that describes the training; empty if there is none."""
        progress: TrainProgress = self.status.get("train", {})
        return progress

    @property
    def round(self) -> int:
        """The number of rounds that the peer has completed."""
        return int(self.train.get("round", 0))


def run_demo(*, rounds: int, seed: int, as_json: bool) -> int:
    """Run the demonstration and print the summary. Returns 0 if everything worked."""
    interrupt_on_sigterm()
    folder = Path(tempfile.mkdtemp(prefix="gossipd-demo-"))
    try:
        with ExitStack() as stack:
            progress = Progress(rounds, quiet=as_json)
            stack.callback(progress.erase)
            demo = Demo(folder, rounds=rounds, seed=seed, progress=progress, stack=stack)
            summary = demo.run()
    except (DemoFailed, PeerFailed, ControlError) as error:
        print(f"gossipd demo: {error} (logs are in {folder})", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        remove_tree(folder, ignore_errors=True)
        print("gossipd demo: interrupted; every process was stopped", file=sys.stderr)
        return 130
    remove_tree(folder, ignore_errors=True)
    print(json.dumps(summary) if as_json else _report(summary))
    return 0 if _succeeded(summary) else 1


class Demo:
    """The steps of the demonstration."""

    def __init__(
        self, folder: Path, *, rounds: int, seed: int, progress: Progress, stack: ExitStack
    ) -> None:
        self._folder = folder
        self._rounds = rounds
        self._progress = progress
        self._stack = stack  # stops all daemons at the end
        self._job = folder / "job.toml"
        self._job.write_text(JOB.format(seed=seed, parts=PARTS, rounds=rounds), "utf-8")
        self._began = time.monotonic()
        self._peers: list[Peer] = []  # those that are running

    def run(self) -> dict[str, Any]:
        """Run all steps. Returns the summary."""
        self._progress.say(
            f"for comparison, {PARTS} owners of handwritten digits each train alone …"
        )
        with elapsed("training alone"):
            alone = self._alone()
        self._progress.say(f"starting {PEERS} daemons …")
        for index in range(PEERS):
            self._start(index)
        self._watch_until(lambda: self._slowest() >= self._rounds // 3)
        killed, kill_known_s = self._kill()
        self._watch_until(lambda: self._slowest() >= self._rounds // 2)
        self._progress.say("a new peer joins")
        newcomer = self._start(PEERS)
        self._watch_until(lambda: all(is_finished(p.train) for p in self._peers))
        return self._summary(alone, killed, kill_known_s, newcomer)

    # The steps.

    def _alone(self) -> list[float]:
        """Train on each part alone, with as many steps as the run has. Returns the accuracies."""
        from learner.job.reading import job_from_toml

        job = self._folder / "job.json"
        job.write_text(
            job_from_toml(self._job.read_text("utf-8"), source="demo").to_json(), "utf-8"
        )
        parts = ",".join(str(part) for part in range(PARTS))
        done = subprocess.run(
            [*module_command("learner.lab.alone"), "--job", str(job), "--parts", parts],
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            timeout=LIMIT_S,
            env={**os.environ, "OMP_NUM_THREADS": "1"},
            check=False,
        )
        if done.returncode != 0:
            raise DemoFailed(f"training alone failed: {done.stderr.strip()[-500:]}")
        accuracy = json.loads(done.stdout)["accuracy"]
        return [float(accuracy[str(part)]) for part in range(PARTS)]

    def _start(self, index: int) -> Peer:
        name = f"peer{index + 1}"
        flags = ["--job", str(self._job)]
        if self._peers:
            flags = ["--join", self._peers[0].daemon.ticket]
        daemon = local_peer(name, self._folder / name, ["--part", f"{index + 1}/{PARTS}", *flags])
        peer = Peer(self._stack.enter_context(daemon))
        self._peers.append(peer)
        return peer

    def _kill(self) -> tuple[Peer, float]:
        """Kill one peer with SIGKILL. Returns it, and the seconds until all others knew of that."""
        victim = self._peers.pop(2)  # not the first peer, whose ticket the newcomer needs
        self._progress.say(f"kill -9 {victim.name}")
        killed_at = victim.daemon.kill()
        # By peer name: the seconds from the kill until that peer reported the death.
        known: dict[str, float] = {}

        def all_know() -> bool:
            for peer in self._peers:
                for event in peer.daemon.events("member.dead"):
                    if event["data"].get("peer") == victim.daemon.peer_id:
                        known[peer.name] = event["at"] - killed_at
            return len(known) == len(self._peers)

        self._watch_until(all_know, poll_s=0.1)
        self._progress.say(f"all other peers knew after {max(known.values()):.3f} s")
        return victim, max(known.values())

    # Progress.

    def _slowest(self) -> int:
        return min(peer.round for peer in self._peers)

    def _watch_until(self, done: Callable[[], bool], *, poll_s: float = POLL_S) -> None:
        """Poll all peers and show their progress until `done()` is true. Raises DemoFailed if a
        peer's training fails, or if the whole demo has taken longer than LIMIT_S.
        """
        while True:
            for peer in self._peers:
                peer.refresh()
            self._progress.show([peer.train for peer in self._peers])
            if done():
                return
            failed = [p for p in self._peers if p.train.get("state") == State.FAILED]
            if failed:
                raise DemoFailed(f"{failed[0].name}: {failed[0].train['reason']}")
            if time.monotonic() - self._began > LIMIT_S:
                raise DemoFailed(f"not done after {LIMIT_S:.0f} s")
            time.sleep(poll_s)

    # The summary.

    def _summary(
        self, alone: list[float], killed: Peer, kill_known_s: float, newcomer: Peer
    ) -> dict[str, Any]:
        """Collect the results after the training, as --json prints them."""
        histories = {
            p.name: p.daemon.call("metrics.get", limit=10_000)["history"] for p in self._peers
        }
        # "accuracy_after" is the accuracy of a peer's model after the mixing.
        accuracy = {p.name: float(p.status["train"]["accuracy_after"]) for p in self._peers}
        survivors = [p.name for p in self._peers if p is not newcomer]
        # A status counts parts from 1.
        survivors_parts = [p.status["train"]["part"] - 1 for p in self._peers if p is not newcomer]
        sent = [row["bytes_sent"] for rows in histories.values() for row in rows]
        memory = [p.status["rss_bytes"] for p in self._peers if p.status["rss_bytes"] is not None]
        return {
            "accuracy": accuracy,
            "survivors_mean_accuracy": statistics.fmean(accuracy[name] for name in survivors),
            "alone_mean_accuracy": statistics.fmean(alone[part] for part in survivors_parts),
            "alone_accuracy": {f"peer{part + 1}": value for part, value in enumerate(alone)},
            "consensus_distance": self._consensus_distance(),
            "killed": killed.name,
            "kill_known_everywhere_s": kill_known_s,
            **_entry(newcomer, {n: histories[n] for n in survivors}),
            "bytes_per_round": statistics.fmean(sent),
            "healed": self._healed(killed),
            "daemon_rss_mb_max": max(memory) / 1e6 if memory else None,
            "rounds": self._rounds,
            "wall_s": time.monotonic() - self._began,
        }

    def _consensus_distance(self) -> float | None:
        paths = [peer.daemon.data_dir / "model.safetensors" for peer in self._peers]
        for peer, path in zip(self._peers, paths, strict=True):
            peer.daemon.export_model(path)
        return distance_of_exports(paths)

    def _healed(self, killed: Peer) -> bool:
        """Whether all peers know who is alive and who is dead, and have repaired their links."""
        ids = {peer.daemon.peer_id for peer in self._peers}
        for peer in self._peers:
            members = peer.daemon.call("overlay.members")
            live = {m["peer"] for m in members if m["state"] == "alive"}
            dead = {m["peer"] for m in members if m["state"] == "dead"}
            linked = {m["peer"] for m in members if m["neighbour"]}
            wanted = set(peer.daemon.call("overlay.topology")["neighbours"])
            if live != ids or killed.daemon.peer_id not in dead or not wanted <= linked:
                return False
        return bool(self._peers[0].daemon.call("overlay.topology")["connected"])


def _entry(newcomer: Peer, histories: dict[str, list[dict[str, Any]]]) -> dict[str, Any]:
    """Measure the accuracy with which the newcomer started, and the largest drop of a survivor's
    accuracy when it first mixed the newcomer's model.

    `histories` has each survivor's metrics, round by round. The drop is None if the training ended
    before any of them had mixed that model.
    """
    # This event says that a peer has started from its neighbours' models.
    events = newcomer.daemon.events("train.bootstrapped")
    if not events:
        raise DemoFailed("the new peer did not start from its neighbours' models")
    start = events[0]["data"]
    accuracies_at_start = []  # of each survivor, in the round in which the newcomer started
    drops = []
    for rows in histories.values():
        accuracy_by_round = {row["round"]: row["accuracy_after"] for row in rows}
        entered = _entry_round(rows, start["round"], mixed=len(histories))
        if start["round"] in accuracy_by_round:
            accuracies_at_start.append(accuracy_by_round[start["round"]])
        if entered is not None and entered - 1 in accuracy_by_round:
            drops.append(accuracy_by_round[entered - 1] - accuracy_by_round[entered])
    return {
        "joiner_round": start["round"],
        "joiner_first_accuracy": start["accuracy"],
        "joiner_neighbours_accuracy": statistics.fmean(accuracies_at_start)
        if accuracies_at_start
        else None,
        "max_neighbour_drop": max(drops, default=None),
    }


def _entry_round(rows: list[dict[str, Any]], start: int, *, mixed: int) -> int | None:
    """Find the round in which a survivor first mixed the newcomer's model, or None.

    That is the first round after `start` in which it mixed `mixed` models: one from each other
    survivor, and one from the newcomer. This can be later than start + 1: a survivor that has
    already announced that round mixes the newcomer's model in the next one.
    """
    later = (row for row in rows if row["round"] > start)
    # A row counts the round's partners ("neighbours"), and those whose model did not arrive.
    return next((r["round"] for r in later if r["neighbours"] - r["missing"] == mixed), None)


def _succeeded(summary: dict[str, Any]) -> bool:
    better = all(a > summary["alone_mean_accuracy"] for a in summary["accuracy"].values())
    return bool(better and summary["healed"])


def _describe_entry(summary: dict[str, Any]) -> str:
    is_late = summary["joiner_round"] >= summary["rounds"]
    when = "after the last round" if is_late else f"in round {summary['joiner_round']}"
    text = f"started {when} with {percent(summary['joiner_first_accuracy'])}"
    if summary["joiner_neighbours_accuracy"] is None:
        return text
    text += f"; its neighbours had {percent(summary['joiner_neighbours_accuracy'])}"
    if summary["max_neighbour_drop"] is None:
        return f"{text} (to see it train with them, give more --rounds)"
    return f"{text} and lost at most {100 * max(0.0, summary['max_neighbour_drop']):.1f} points"


def _report(summary: dict[str, Any]) -> str:
    gain = 100 * (summary["survivors_mean_accuracy"] - summary["alone_mean_accuracy"])
    return "\n".join(
        [
            "",
            f"together     {percent(summary['survivors_mean_accuracy'])} accuracy on held-out data"
            f" ({gain:+.1f} points compared with training alone)",
            f"alone        {percent(summary['alone_mean_accuracy'])} (the same peers, each on"
            " its own part of the data)",
            f"crash        {summary['killed']} was killed; all other peers knew after"
            f" {summary['kill_known_everywhere_s']:.3f} s",
            f"new peer     {_describe_entry(summary)}",
            f"connections  {'all repaired' if summary['healed'] else 'NOT all repaired'}",
            f"models       relative distance from their mean: {summary['consensus_distance']:.1e}",
            f"traffic      {summary['bytes_per_round'] / 1000:.0f} kB sent per peer and round",
            f"time         {summary['wall_s']:.0f} s",
        ]
    )
