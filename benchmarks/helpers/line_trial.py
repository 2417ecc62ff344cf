"""Train a large model with daemons that have limited bandwidth, and measure their rounds.

Rules kept here:
- the model has the size of a ResNet-18 but needs almost no computation, so only the connections
  matter;
- all daemons are connected before the job is submitted, so that they start together;
- the daemons measure all results, except for the transferred bytes, which come from
  `limited_daemon`.
"""

from __future__ import annotations

import json
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

from benchmarks.helpers import limited_daemon
from benchmarks.helpers.limited_daemon import BYTES_PER_MBIT
from cli.local.daemons import JOB_S, local_peer, wait_until
from cli.local.run import Peer, all_there, end_together
from learner.job.reading import job_from_toml

# Time limits: a factor for the transfers, and seconds for the training of each round and for the
# start of the learners, which all import PyTorch at the same time.
SLACK, LOCAL_S, START_S = 1.4, 5.0, 30.0
FOR_EVER = 1_000_000

MODEL_MB = 44.8
SETTINGS: dict[str, Any] = {
    "model_mb": MODEL_MB,
    "algorithm": "qg-dsgdm",
    "topology": "complete",
    "local_steps": 2,
    "batch_size": 32,
    "torch_threads": 1,
    "profile": "lan",
}
JOB = """
name = "slow lines"
algorithm = "{algorithm}"
seed = 1
[model]
name = "mlp"
options = {{hidden = {hidden}}}
[data]
source = "digits"
[partition]
kind = "iid"
parts = {daemons}
[training]
mode = "{mode}"
rounds = {rounds}
local_steps = {local_steps}
batch_size = {batch_size}
min_peers = {daemons}
evaluate_every = 1000000000
checkpoint_every = 1000000000
[gossip]
topology = "{topology}"
"""


@dataclass(frozen=True, slots=True)
class Case:
    """`mbit`: the bandwidth of each daemon. The case ends after `rounds` rounds, or when the
    slowest connection could have transferred the models of that many rounds; `timed`: only then."""

    mbit: tuple[float, ...]
    rounds: int
    mode: str = "sync"
    timed: bool = False
    then_mbit: float | None = None  # bandwidth of all daemons after half of the rounds
    hidden: tuple[int, ...] = (3300, 3320)  # 11,207,030 values of float32, which are MODEL_MB

    @property
    def partners(self) -> int:
        """Number of partners of each daemon."""
        return len(self.mbit) - 1

    @property
    def limit_s(self) -> float:
        """Time limit."""
        late = 0 if self.then_mbit is None else self.rounds - self.rounds // 2
        rates = [min(self.mbit)] * (self.rounds - late) + [self.then_mbit or 0.0] * late
        mbit = 8 * self.partners * MODEL_MB
        return START_S + sum(SLACK * mbit / rate + LOCAL_S for rate in rates)

    def job(self) -> dict[str, Any]:
        """The job for the control API."""
        rounds = FOR_EVER if self.timed else self.rounds
        text = JOB.format(
            daemons=len(self.mbit), mode=self.mode, rounds=rounds, hidden=[*self.hidden], **SETTINGS
        )
        job: dict[str, Any] = json.loads(job_from_toml(text, source="benchmark").to_json())
        return job


class Trial:
    """The running daemons of one case."""

    def __init__(self, case: Case, stack: ExitStack) -> None:
        """Start the daemons. They end with the `stack`. Raises PeerFailed, TimeoutError."""
        self._case, self._stack = case, stack
        self._folder = Path(stack.enter_context(TemporaryDirectory(prefix="gossipd-lines-")))
        self._peers: list[Peer] = []
        for index, mbit in enumerate(case.mbit):
            self._set_rate(index, mbit)
            self._start(index)
        stack.callback(end_together, self._peers)
        wait_until(lambda: all_there(self._peers), JOB_S, "all daemons know each other")
        self._peers[0].daemon.call("job.submit", job=case.job())
        self._until = time.monotonic() + case.limit_s
        self._slower_from: int | None = None

    def is_over(self) -> bool:
        """Check the daemons, and change their bandwidth when it is time. Raises PeerFailed."""
        for peer in self._peers:
            peer.refresh()
        rounds = min(len(peer.history) for peer in self._peers)
        then_mbit = self._case.then_mbit
        if then_mbit and self._slower_from is None and rounds >= self._case.rounds // 2:
            self._slower_from = rounds + 1
            for index in range(len(self._peers)):
                self._set_rate(index, then_mbit)
        return all(peer.finished for peer in self._peers) or time.monotonic() > self._until

    def end(self) -> dict[str, Any]:
        """Stop all daemons and return the results."""
        fastest = max(self._case.mbit)
        peers = list(enumerate(self._peers))
        equal = [(i, peer) for i, peer in peers if self._case.mbit[i] == fastest]
        found = self._figures(equal)
        if self._case.then_mbit:
            found["slower_from_round"] = self._slower_from
        for index, peer in peers:
            if self._case.mbit[index] < fastest:
                found["slow_peer"] = self._figures([(index, peer)])
                found["slow_peer_exchanges"] = {
                    other.name: exchanges(peer.history, other.daemon.peer_id) for _, other in equal
                }
        self._stack.close()
        return found

    def _start(self, index: int) -> None:
        script = [limited_daemon.__file__, "--rate", str(self._file(index, "rate")),
            "--log", str(self._file(index, "log")), "--"]  # fmt: skip
        flags = ["--part", f"{index + 1}/{len(self._case.mbit)}", "--profile", SETTINGS["profile"]]
        if self._peers:
            flags += ["--join", self._peers[0].daemon.ticket]
        daemon = local_peer(f"peer{index}", self._folder / f"{index}", flags, program=script)
        self._peers.append(Peer(self._stack.enter_context(daemon)))

    def _file(self, index: int, kind: str) -> Path:
        return self._folder / f"{index}.{kind}"

    def _set_rate(self, index: int, mbit: float) -> None:
        new = self._file(index, "new")
        new.write_text(str(mbit))
        new.replace(self._file(index, "rate"))

    def _figures(self, peers: Sequence[tuple[int, Peer]]) -> dict[str, Any]:
        """The results of some daemons together."""
        rows = [row for _, peer in peers for row in peer.history]
        waits, whole = [], []
        for index, peer in peers:
            line = LineLog(self._file(index, "log"))
            waits += [line.passed(row["at"] - row["wait_s"], row["at"]) for row in peer.history]
            whole += [line.passed(*span(peer.history))]
        return {
            "rounds": [len(peer.history) for _, peer in peers],
            "mixed_share": mixed_share(rows, self._case.partners),
            "wait_s": mean([row["wait_s"] for row in rows]),
            "local_s": mean([row["round_s"] - row["wait_s"] for row in rows]),
            "line_use": share(waits),
            "line_use_overall": share(whole),
            "rounds_per_min": mean([rounds_per_min(peer.history) for _, peer in peers]),
        }


Rows = Sequence[dict[str, Any]]


class LineLog:
    """The traffic log of one limited daemon."""

    def __init__(self, file: Path) -> None:
        self._at, rate, self._down, _ = np.loadtxt(file, unpack=True, ndmin=2)
        self._room = np.concatenate([[0.0], np.cumsum(rate[:-1] * np.diff(self._at))])

    def passed(self, since: float, until: float) -> tuple[float, float]:
        """Bytes received between two Unix times, and how many would have been possible."""
        came, could = (
            np.interp(until, self._at, total) - np.interp(since, self._at, total)
            for total in (self._down, self._room)
        )
        return float(came), float(could)


def mixed_share(rows: Rows, partners: int) -> float:
    """Mixed models of partners, divided by rounds × partners."""
    mixed = sum(row.get("mixed", row["neighbours"] - row["missing"]) for row in rows)
    return mixed / (len(rows) * partners) if rows else 0.0


def exchanges(rows: Rows, partner: str) -> int:
    """In how many rounds a partner's model was mixed, within the round or over several."""
    return sum(partner in row["weights"] or partner in row.get("exchanged", ()) for row in rows)


def span(rows: Rows) -> tuple[float, float]:
    """From the start of the first round to the end of the last one (Unix times)."""
    return (rows[0]["at"] - rows[0]["round_s"], rows[-1]["at"]) if rows else (0.0, 0.0)


def rounds_per_min(rows: Rows) -> float:
    """Completed rounds per minute."""
    since, until = span(rows)
    return 60 * len(rows) / (until - since) if rows else 0.0


def share(passed: Sequence[tuple[float, float]]) -> float | None:
    """Transferred bytes divided by possible bytes; None if the time was too short."""
    came, could = (sum(values) for values in zip(*passed, strict=True)) if passed else (0, 0)
    return came / could if could > BYTES_PER_MBIT else None


def mean(values: Sequence[float]) -> float | None:
    """The mean, or None without values."""
    return statistics.fmean(values) if values else None
