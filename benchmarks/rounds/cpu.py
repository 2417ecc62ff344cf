"""The CPU time of a round without training, over all processes, beside Flower's and bare TLS's.

gossipd and its rivals take turns, so that a change in the machine's speed hits both. Whoever waits
for its turn is idle, and its CPU time is not counted.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks.rounds.bare_tls import open_bare_tls
from benchmarks.rounds.flower import open_flower, start_server
from benchmarks.rounds.network import LIMIT_S, PEERS, Network, job_of, open_network, skipped
from cli.local.daemons import wait_until

# A rival is opened for numbers of parameters and peers. It then runs so many rounds as it is asked
# to, and returns their CPU seconds.
Rival = Callable[[int, int], AbstractContextManager[Callable[[int], float]]]
RIVALS: dict[str, Rival] = {
    "flower": partial(open_flower, mode=start_server),
    "tls": open_bare_tls,
}
RELEASE = "release"
MIN_POLL_S = 0.05  # each question costs the daemon CPU time, which is counted


@dataclass(frozen=True, slots=True)
class Turn:
    """One measurement of the daemons. Times are those of a round."""

    daemons_ms: float
    learners_ms: float
    wall_ms: float
    exchanges: int  # one for each peer, partner and round
    skipped: int

    @property
    def cpu_ms(self) -> float:
        """Of all processes."""
        return self.daemons_ms + self.learners_ms


@dataclass(frozen=True, slots=True)
class Cost:
    """The medians of all turns, for one round; `exchanges` and `skipped` are sums."""

    parameters: int
    cpu_ms: float
    daemons_ms: float
    learners_ms: float
    wall_ms: float
    rivals_ms: dict[str, float]
    ratios: dict[str, float]  # by rival: the median of the turns' ratios
    exchanges: int
    skipped: int
    peak_mb: float


def compare(
    parameters: int,
    rivals: Sequence[str],
    turns: int,
    peers: int = PEERS,
    rounds: int = 0,
    release: Path | None = None,
) -> Cost:
    """Measure one size. `rivals`: keys of RIVALS. `rounds` of a turn: 0 for the usual number.
    `release` has the source of another version of gossipd, which is then a further rival.
    Raises PeerFailed, FlowerFailed, ControlError, TimeoutError."""
    rounds = rounds or (80 if parameters < 10**6 else 20 if parameters < 10**7 else 4)
    ours: list[Turn] = []
    chosen = {name: RIVALS[name] for name in rivals}
    if release is not None:
        chosen[RELEASE] = partial(open_release, release)
    theirs: dict[str, list[float]] = {name: [] for name in chosen}
    with ExitStack() as stack:
        opened = {
            name: stack.enter_context(rival(parameters, peers)) for name, rival in chosen.items()
        }
        network = stack.enter_context(open_network(job_of(parameters, peers=peers)))
        for _ in range(turns):
            network.resume()
            ours.append(take_turn(network, rounds))
            network.pause()
            for name, run in opened.items():
                theirs[name].append(1000 * run(rounds) / rounds)
        network.resume()
        peak_mb = network.peak_mb(seconds=rounds * ours[-1].wall_ms / 1000)
    return Cost(
        parameters,
        cpu_ms=statistics.median(turn.cpu_ms for turn in ours),
        daemons_ms=statistics.median(turn.daemons_ms for turn in ours),
        learners_ms=statistics.median(turn.learners_ms for turn in ours),
        wall_ms=statistics.median(turn.wall_ms for turn in ours),
        rivals_ms={name: statistics.median(times) for name, times in theirs.items()},
        ratios={
            name: statistics.median(turn.cpu_ms / ms for turn, ms in zip(ours, times, strict=True))
            for name, times in theirs.items()
        },
        exchanges=sum(turn.exchanges for turn in ours),
        skipped=sum(turn.skipped for turn in ours),
        peak_mb=peak_mb,
    )


@contextmanager
def open_release(source: Path, parameters: int, peers: int) -> Iterator[Callable[[int], float]]:
    """Daemons of another version of gossipd, as a Rival."""
    prefix = ["env", f"PYTHONPATH={source.resolve()}"]
    with open_network(job_of(parameters, peers=peers), prefix=prefix) as network:
        network.pause()

        def run(rounds: int) -> float:
            network.resume()
            turn = take_turn(network, rounds)
            network.pause()
            return rounds * turn.cpu_ms / 1000

        yield run


def take_turn(network: Network, rounds: int) -> Turn:
    """Measure at least so many rounds of running daemons, from the end of a round to the end of
    another."""

    def after(number: int, poll_s: float) -> tuple[int, float, tuple[float, float]]:
        seen = number

        def has_ended() -> bool:
            nonlocal seen
            seen = network.round()
            return seen > number

        wait_until(has_ended, LIMIT_S, f"a round after round {number}", poll_s=poll_s)
        return seen, time.monotonic(), network.cpu_s()

    # The first round after a pause is no ordinary one. The second tells how long a round takes.
    warm, warm_at, _ = after(network.round(), MIN_POLL_S)
    first, began, before = after(warm, MIN_POLL_S)
    last, round_s = first, (began - warm_at) / (first - warm)
    while (left := first + rounds - last) > 1:
        time.sleep((left - 1) * round_s)
        last = network.round()
    last, ended, cpu_s = after(last, max(MIN_POLL_S, round_s / 20))
    measured = range(first + 1, last + 1)
    daemons_ms, learners_ms, wall_ms = (
        1000 * (end - start) / len(measured)
        for start, end in zip((*before, began), (*cpu_s, ended), strict=True)
    )
    peers = len(network.peers)
    exchanges = len(measured) * peers * (peers - 1)
    lost = skipped(network.results(measured), measured, peers)
    return Turn(daemons_ms, learners_ms, wall_ms, exchanges, lost)
