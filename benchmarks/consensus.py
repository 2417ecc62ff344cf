"""Measure how many rounds of mixing peers need to agree, and whether they agree on the average.

    python -m benchmarks.consensus [--only NAME …] [--seeds N] [--json]

Counts rounds until ‖X − x̄‖ has shrunk to 1e-6 of its first value, for the worst of SEEDS random
starts. Also measures how far the average drifts with symmetric weights, relative to the size of the
values. Exit code 0 if every result is within its bound.
"""

from __future__ import annotations

import argparse
import json
import sys
from dataclasses import dataclass

import torch

from learner import seeds
from learner.data.dataset import load
from learner.job import settings as jobs
from learner.lab import Conditions, Weights
from learner.lab.rounds import Lockstep
from overlay.topology.mixing_matrix import spectral_gap

SEEDS, TOLERANCE, LIMIT = 5, 1e-6, 400
VALUES = 8  # values per peer, so that a lucky start is unlikely


FAIR, MISS10, LOSS10 = Conditions(), Conditions(miss=0.1), Conditions(loss=0.1)


@dataclass(frozen=True, slots=True)
class Case:
    """A graph with a number of peers, and the maximum number of rounds (None: only shown)."""

    peers: int
    topology: str
    degree: int = 6
    bound: int | None = None
    conditions: Conditions = FAIR
    chebyshev: bool = False


CASES = {
    "expander6_n100": Case(100, "expander"),
    "expander6_n256": Case(256, "expander", bound=50),
    "expander6_n1024": Case(1024, "expander", bound=50),
    "random_regular6_n256": Case(256, "random-regular", bound=50),
    "random_regular6_n1024": Case(1024, "random-regular", bound=50),
    "expander6_n1024_chebyshev": Case(1024, "expander", chebyshev=True),
    "exponential_n100": Case(100, "exponential"),
    **{
        f"one_peer_exponential_n{2**k}": Case(2**k, "one-peer-exponential", bound=k)
        for k in range(2, 11)
    },
    "base2_n100": Case(100, "base-k", degree=1, bound=11),
    "base3_n100": Case(100, "base-k", degree=2),
    "matching_n100": Case(100, "random-matching", degree=64),
    "torus_n100": Case(100, "torus"),
    "expander6_n100_miss10": Case(100, "expander", bound=65, conditions=MISS10),
    "expander6_n100_loss10": Case(100, "expander", conditions=LOSS10),
    "matching_n100_miss10": Case(100, "random-matching", degree=64, conditions=MISS10),
    "one_peer_exponential_n64_miss10": Case(64, "one-peer-exponential", conditions=MISS10),
    "base2_n100_miss10": Case(100, "base-k", degree=1, conditions=MISS10),
}
# W is symmetric in every round, even with lost messages, so the average must not change.
ONE_WAY = ("exponential", "one-peer-exponential")
DRIFT_BOUND = 1e-6


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.consensus",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--only", nargs="+", choices=CASES, default=list(CASES), metavar="NAME")
    parser.add_argument("--seeds", type=int, default=SEEDS, help=f"default {SEEDS}")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    torch.set_num_threads(1)
    rounds: dict[str, int] = {}
    drift = 0.0
    cases = {name: CASES[name] for name in given.only}
    for name, case in cases.items():
        outcomes = [measure(case, seed) for seed in range(1, given.seeds + 1)]
        rounds[name] = max(count for count, _ in outcomes)
        if case.topology not in ONE_WAY:
            drift = max(drift, *(moved for _, moved in outcomes))
    missed = [n for n, c in cases.items() if c.bound is not None and rounds[n] > c.bound]
    if drift > DRIFT_BOUND:
        missed.append("mean_drift_max")
    if given.json:
        print(json.dumps({**rounds, "mean_drift_max": drift, "missed": missed}))
    else:
        for name, count in rounds.items():
            bound = CASES[name].bound
            least = f">{LIMIT}" if count > LIMIT else str(count)
            word = "" if bound is None else f"  (at most {bound})"
            print(f"{name:<34} {least:>5} rounds{word}{'  MISSED' if name in missed else ''}")
        print(f"{'the mean drifted at most':<34} {drift:.1e}")
    return 1 if missed else 0


def measure(case: Case, seed: int) -> tuple[int, float]:
    """(rounds until agreement, or LIMIT + 1 if not reached; drift of the average)."""
    lab = _lab(case, seed)
    start = lab.x.double()
    mean, size = start.mean(0), float(start.square().mean().sqrt())
    spread = float((start - mean).norm())
    drift = 0.0
    for _ in range(LIMIT):
        lab.step()
        now = lab.x.double()
        drift = max(drift, float((now.mean(0) - mean).abs().max()) / size)
        if float((now - now.mean(0)).norm()) <= TOLERANCE * spread:
            return lab.round, drift
    return LIMIT + 1, drift


def _lab(case: Case, seed: int) -> Lockstep:
    generator = seeds.generator(seed, seeds.SHARED, "values")
    start = torch.randn(case.peers, VALUES, generator=generator).tolist()
    gossip = jobs.Gossip(case.topology, case.degree)
    job = jobs.Job(
        seed=seed,
        algorithm=jobs.Algorithm("consensus"),
        model=jobs.Model("values", {"start": start}),
        data=jobs.Data("none"),
        gossip=gossip,
    )
    if case.chebyshev:
        whole = Weights(job, case.peers, seed=str(seed)).at(1).matrix
        gap = spectral_gap(whole.to_dense().double().numpy())
        job = jobs.Job(
            seed=seed,
            algorithm=jobs.Algorithm("consensus", contraction=1 - gap),
            model=job.model,
            data=job.data,
            gossip=gossip,
        )
    weights = Weights(job, case.peers, seed=str(seed))
    parts = [torch.empty(0, dtype=torch.long)] * case.peers
    dataset = load(job.data, "", "", seed)
    return Lockstep(job, dataset, parts, weights=weights, conditions=case.conditions)


if __name__ == "__main__":
    sys.exit(main())
