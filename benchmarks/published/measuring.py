"""Train by a job in the laboratory, and count what each peer sends.

A model is counted once for each neighbour that receives it. Of convolutional networks that end with
one model, only the first peer's is evaluated: all would take longer than a short training.
"""

from __future__ import annotations

import statistics
from dataclasses import dataclass

from learner.data import dataset as data
from learner.errors import LearnerError
from learner.job.merging import merging_job
from learner.job.settings import Job
from learner.lab import build
from learner.lab.rounds import Lockstep
from learner.lab.weights import Weights
from learner.training.evaluation import Evaluation

BYTES = 4  # of a value


@dataclass(frozen=True, slots=True)
class Result:
    """Accuracies in percent, 0 if training diverged: the mean and the worst peer's, and the mean
    before the merge if it was asked for. `models` and `megabytes`: what a peer sent, on the
    average."""

    mean: float
    worst: float
    before: float
    models: float
    megabytes: float


def measure(job: Job, *, kind: str = "gossip", data_dir: str = "", before: bool = False) -> Result:
    """Run a job. `kind`: see `learner.lab.run`; a client of a server sends one model a round.
    `before`: whether to evaluate all peers before the merge, too. Raises LearnerError."""
    peers = build(job, kind=kind, data_dir=data_dir)
    vectors, merged, unmerged = peers.vectors_sent, 0, 0.0
    try:
        for _ in range(job.training.rounds):
            peers.step()
        if before:
            unmerged = statistics.fmean(_accuracies(peers.evaluate()))
        if isinstance(peers, Lockstep) and job.merges:
            merged = peers.merge()
    except LearnerError as error:
        if error.kind != "model":
            raise
        return Result(0.0, 0.0, 0.0, 0.0, 0.0)
    if isinstance(peers, Lockstep) and merged and len(peers.peer_batches) > 1:
        seen = peers.peer_batches[0].evaluate(data.load(job.data, "", data_dir, job.seed))
    else:
        seen = peers.evaluate()
    accuracies = _accuracies(seen)
    models = float(job.training.rounds)
    if kind == "gossip":
        models = _sent(job, job.training.rounds) * vectors
        models += _sent(merging_job(job), merged)
    megabytes = models * peers.x.shape[1] * BYTES / 1e6
    return Result(statistics.fmean(accuracies), min(accuracies), unmerged, models, megabytes)


def _accuracies(seen: list[Evaluation]) -> list[float]:
    return [100 * (one.accuracy or 0.0) for one in seen]


def _sent(job: Job, rounds: int) -> float:
    """How many neighbours a peer has in the first rounds, added up."""
    weights = Weights(job, job.partition.parts, seed=str(job.seed))
    rows = [row for round in range(rounds) for row in weights.at(round + 1).rows]
    return sum(map(len, rows)) / job.partition.parts
