"""How many round trips a round waits for the partners' models, on a delayed line (`line`).

A turn's figure is the mean `wait_s` of all peers, divided by the round trip. It includes the CPU
time that passes meanwhile, so it needs a quiet machine. The least is 0.5: the way there.
"""

from __future__ import annotations

import statistics
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from benchmarks.rounds.line import FAR, NEAR, open_line
from benchmarks.rounds.network import PEERS, job_of, open_network, skipped

TRIP_S = 0.1
FIRST_PORT = 7500  # nothing else listens in the namespace
SLOWED = Path(__file__).parents[2] / "examples" / "asynchronous"  # has slowed.py, which sleeps
VALUES_A_UNIT = 64 + 1 + 10  # of its hidden layer, for the digits


@dataclass(frozen=True, slots=True)
class Case:
    """A model's size, the time of a round's steps, and the rounds of a turn."""

    parameters: int
    pause_s: float
    rounds: int


CASES = {"4kB": Case(1000, 0.0, 10), "400kB": Case(100_000, 2.5, 2)}


@dataclass(frozen=True, slots=True)
class Wait:
    """The medians of all turns, for one round; `exchanges` and `skipped` are sums."""

    case: str
    trip_ms: float
    trips: float
    wait_ms: float
    rest_ms: float  # what is neither steps nor waiting
    congestion_controls: list[str]
    exchanges: int
    skipped: int


def measure(
    name: str, turns: int, trip_s: float = TRIP_S, peers: int = PEERS, rounds: int = 0
) -> Wait:
    """Measure a case of CASES. Raises NoNamespaces, PeerFailed, ControlError, TimeoutError."""
    case = replace(CASES[name], rounds=rounds or CASES[name].rounds)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="gossipd-")))
        (folder / "gossipd.toml").write_text('[learner]\nallow = ["slowed:make"]\n')

        def flags(number: int) -> list[str]:
            port = FIRST_PORT + number
            addresses = ["--listen", f"{NEAR}:{port}", "--advertise", f"wss://{FAR}:{port}"]
            return ["--config", str(folder / "gossipd.toml"), *addresses]

        line = stack.enter_context(open_line(trip_s))
        prefix = [*line.prefix, "env", f"PYTHONPATH={SLOWED}", f"STEP_S={case.pause_s}"]
        network = stack.enter_context(
            open_network(job_for(case, peers), flags=flags, prefix=prefix)
        )
        first = network.round() + 1
        measured = range(first, first + turns * case.rounds)
        network.await_round(measured[-1], poll_s=2.0)
        results = network.results(measured)
        controls = line.congestion_controls()

    def median_s(key: str) -> float:
        turn_of = {number: index // case.rounds for index, number in enumerate(measured)}
        return statistics.median(
            statistics.fmean(row[key] for row in results if turn_of[row["round"]] == turn)
            for turn in range(turns)
        )

    for row in results:
        row["rest_s"] = row["round_s"] - row["local_s"] - row["wait_s"]
    return Wait(
        name,
        trip_ms=1000 * trip_s,
        trips=median_s("wait_s") / trip_s,
        wait_ms=1000 * median_s("wait_s"),
        rest_ms=1000 * median_s("rest_s"),
        congestion_controls=controls,
        exchanges=len(measured) * peers * (peers - 1),
        skipped=skipped(results, measured, peers),
    )


def job_for(case: Case, peers: int) -> dict[str, Any]:
    """A job without steps, or with one step that takes the time of the pause."""
    if not case.pause_s:
        return job_of(case.parameters, peers=peers)
    model = {"name": "slowed:make", "options": {"hidden": case.parameters // VALUES_A_UNIT}}
    return job_of(case.parameters, {"algorithm": "dpsgd", "model": model}, peers)
