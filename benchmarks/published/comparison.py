"""gossipd's algorithms and those of the literature on the same data, with equally many steps.

Eight owners have two shards of the data each, so two to four digits. Every peer does 290 or 294
steps with 32 samples. On the digits, the learning rate of a row is the best of 0.05, 0.1 and 0.2.
On MNIST, it is the best of 0.01, 0.03 and 0.1 for 21 rounds and the first seed, and the server has
that of QG-DSGDm.
"""

from __future__ import annotations

import statistics
from dataclasses import dataclass, field, replace
from typing import Any

from benchmarks.published.measuring import Result, measure
from learner.job.reading import job_from_table
from learner.job.settings import Job

OWN = "benchmarks.published.methods"
MODEL = {"name": "mlp", "options": {"hidden": [64]}}


@dataclass(frozen=True, slots=True)
class Method:
    """An algorithm on a graph: `rounds` of `steps` steps."""

    name: str
    algorithm: str
    graph: str
    rounds: int
    steps: int
    lr: float
    options: dict[str, Any] = field(default_factory=dict)
    kind: str = "gossip"

    def job(self, data: dict[str, Any], seed: int) -> Job:
        """The job that compares it."""
        algorithm: dict[str, Any] = {"name": self.algorithm, "options": self.options}
        if self.algorithm == DPA:
            algorithm["traits"] = {"own_steps": True}
        table = {
            **data,
            "seed": seed,
            "algorithm": algorithm,
            "optimizer": {"lr": self.lr},
            "partition": {"kind": "shards", "parts": 8},
            "gossip": {"topology": self.graph, "degree": 1},
            "training": {"rounds": self.rounds, "local_steps": self.steps, "merge": "end"},
        }
        return job_from_table(table, source="benchmark")


EXACT, TRACKING = "exact-diffusion", f"{OWN}:MomentumTracking"
RELAY, DPA = f"{OWN}:RelaySGD", f"{OWN}:DPA"
DIGITS = (
    Method("QG-DSGDm", "qg-dsgdm", "base-k", 21, 14, 0.2),
    Method("D-PSGD", "dpsgd", "base-k", 21, 14, 0.1),
    Method("exact diffusion with momentum", EXACT, "base-k", 21, 14, 0.05),
    Method("DPA", DPA, "base-k", 21, 14, 0.2),
    Method("DPA-1G", DPA, "base-k", 21, 14, 0.2, {"every": 5}),
    Method("momentum tracking", TRACKING, "base-k", 10, 29, 0.05),
    Method("RelaySGD", RELAY, "ring", 10, 29, 0.1),
    Method("server", "dpsgd", "ring", 21, 14, 0.05, kind="federated"),
    Method("QG-DSGDm", "qg-dsgdm", "base-k", 42, 7, 0.2),
    Method("QG-DSGDm", "qg-dsgdm", "ring", 21, 14, 0.1),
    Method("D-PSGD", "dpsgd", "ring", 21, 14, 0.05),
    Method("exact diffusion with momentum", EXACT, "base-k", 42, 7, 0.1),
    Method("exact diffusion with momentum", EXACT, "ring", 21, 14, 0.1),
    Method("DPA", DPA, "ring", 21, 14, 0.2),
    Method("DPA-1G", DPA, "base-k", 42, 7, 0.1, {"every": 5}),
    Method("momentum tracking", TRACKING, "ring", 10, 29, 0.2),
    Method("RelaySGD", RELAY, "ring", 21, 14, 0.2),
    Method("server", "dpsgd", "ring", 42, 7, 0.2, kind="federated"),
    Method("momentum tracking", TRACKING, "ring", 21, 14, 0.2),
    Method("QG-DSGDm", "qg-dsgdm", "base-k", 98, 3, 0.2),
)
MNIST = (
    Method("QG-DSGDm", "qg-dsgdm", "base-k", 21, 14, 0.03),
    Method("exact diffusion with momentum", EXACT, "base-k", 21, 14, 0.01),
    Method("QG-DSGDm", "qg-dsgdm", "base-k", 42, 7, 0.03),
    Method("exact diffusion with momentum", EXACT, "base-k", 42, 7, 0.01),
    Method("server", "dpsgd", "ring", 21, 14, 0.03, kind="federated"),
    Method("server", "dpsgd", "ring", 42, 7, 0.03, kind="federated"),
)
# Name: job settings, number of seeds, methods.
COMPARISONS: dict[str, tuple[dict[str, Any], int, tuple[Method, ...]]] = {
    "methods": ({"model": MODEL}, 5, DIGITS),
    "methods-mnist": ({"model": MODEL, "data": {"source": "mnist"}}, 3, MNIST),
}


def compare(name: str, data_dir: str, *, rounds: int = 0, seeds: int = 0) -> None:
    """Print the table `name`: means over the seeds, and the worst peer of all. `rounds` and
    `seeds`: 0 for the usual numbers."""
    data, usual_seeds, methods = COMPARISONS[name]
    print("| method | graph | rounds × steps | sent | before the merge, % | after, % | worst, % |")
    print("|---|---|---:|---:|---:|---:|---:|", flush=True)
    for method in (replace(one, rounds=rounds or one.rounds) for one in methods):
        jobs = [method.job(data, seed) for seed in range(1, (seeds or usual_seeds) + 1)]
        runs = [measure(job, kind=method.kind, data_dir=data_dir, before=True) for job in jobs]
        print(row(method, runs), flush=True)


def row(method: Method, runs: list[Result]) -> str:
    """A row of the table. `sent` counts a model once for each neighbour that receives it."""
    graph = "" if method.kind == "federated" else method.graph
    graph = "chain" if method.algorithm == RELAY else graph
    before = statistics.fmean(run.before for run in runs)
    after = statistics.fmean(run.mean for run in runs)
    return (
        f"| {method.name} | {graph} | {method.rounds} × {method.steps} | {runs[0].models:.0f}"
        f" | {before:.1f} | {after:.1f} | {min(run.worst for run in runs):.1f} |"
    )
