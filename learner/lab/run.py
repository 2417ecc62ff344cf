"""Runs one job in the laboratory, and measures the peers' models.

`run` is the entry point, for experiment files and for users' own programs. `build` chooses the
class that simulates the peers, and `complete` does their rounds. For scripts, see
`learner.lab.script_run`.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Protocol

import torch
from torch import Tensor

from gossipd.tasks.scoring import Scoring
from learner.algorithms.revisions import revision_of
from learner.data import dataset as data
from learner.data import partition
from learner.data.dataset import Dataset
from learner.data.features.setting import Setting
from learner.errors import LearnerError, explaining_gpu_memory
from learner.job.algorithms import JOINT_STATISTICS, UNKNOWN_REVISION, Traits, those
from learner.job.settings import Job
from learner.job.wires import chosen, with_wire
from learner.lab.clock import Asynchronous
from learner.lab.conditions import Conditions
from learner.lab.exchanges import RealExchanges
from learner.lab.federated import Federated, Federation
from learner.lab.liars import Liars
from learner.lab.rounds import Lockstep, distance
from learner.lab.sums import MaskedSums, check_simulated
from learner.lab.weights import Mixing, NoMixing, Weights
from learner.metadata.constant_answer import is_ahead, shortfall
from learner.training.device import CPU, choose
from learner.training.evaluation import Evaluation, mean_of, scored, scoring_of
from learner.training.local_training import LocalTraining

KINDS = ("gossip", "local", "centralized", "federated")
LESS_MEMORY = "lower --workers, partition.parts or training.batch_size, or use --device cpu"


@dataclass(frozen=True, slots=True)
class Figures:
    """The measurements after one round. Each list has one entry for each of `peers`."""

    round: int  # the number of the round, from 1
    peers: list[int]  # the numbers of the measured peers: those that are present and honest
    accuracy: list[float]  # on held-out samples, from 0 to 1; empty for a regression
    test_loss: list[float]  # the loss on held-out samples
    loss: list[float | None]  # the last training loss; None if the peer has not trained
    # How much the models differ: sqrt(mean ‖x_i − x̄‖²) / ‖x̄‖, where x̄ is their mean. Personal
    # layers do not count. None if x̄ is zero.
    distance: float | None
    # The mean of each metric over the peers, also of those that a script's `evaluate` returns. This
    # field is not stored with an experiment's results.
    metrics: dict[str, float] = field(default_factory=dict, compare=False)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """All peers' models at three moments of one round, each float32 [n, d].

    In a run with a server, `start` and `mixed` are the server's model, [1, d].
    """

    round: int
    start: Tensor  # before the peers' local training
    local: Tensor  # after the local training
    mixed: Tensor  # after the exchange


@dataclass(slots=True)
class Outcome:
    """The result of a run.

    `metrics`, `constant`, `main` and `warning` describe the models after the last round. They are
    empty in runs that earlier releases have stored.
    """

    job: Job
    kind: str  # one of KINDS
    rounds: list[Figures] = field(default_factory=list)  # the measured rounds, in order
    models: Tensor | None = None  # all models after the last round, float32 [n, d]
    seconds: float = 0.0  # the real duration of the run
    models_sent: int = 0  # the total length of one peer's messages, in models
    error: str = ""  # why the run has ended early; '' if it has not
    threads: int = 1  # the number of torch's threads
    snapshots: list[Snapshot] = field(default_factory=list)
    # The mean of each metric over the peers.
    metrics: dict[str, float] = field(default_factory=dict)
    constant: dict[str, float] = field(default_factory=dict)  # the metrics of the constant answer
    main: str = ""  # the name of the most important metric
    # Why the median peer's model is no better than the constant answer; '' if it is better.
    warning: str = ""
    # The most bytes that one peer has sent to all others together. It is counted only with secure
    # aggregation, a plan or a script, and is 0 otherwise.
    bytes_sent: int = 0
    revision: str = UNKNOWN_REVISION  # of the job's algorithm (`learner.algorithms.revisions`)

    @property
    def accuracy(self) -> float:
        """The peers' mean accuracy after the last round; NaN if unknown or after an error."""
        return _mean(self.rounds[-1].accuracy) if self.rounds and not self.error else math.nan

    @property
    def test_loss(self) -> float:
        """The peers' mean held-out loss after the last round; NaN if unknown or after an error."""
        return _mean(self.rounds[-1].test_loss) if self.rounds and not self.error else math.nan


class Peers(Protocol):
    """What this module needs from a class that simulates the peers of a run."""

    round: int  # the number of rounds that are done
    dataset: Dataset
    losses: list[float | None]  # the last training loss of each peer; None if it has not trained
    keeps_local: bool  # the caller sets this to have `local` filled in
    local: Tensor | None  # the models before the last exchange, float32 [n, d]

    @property
    def present(self) -> list[int]:
        """The numbers of the peers that take part now."""

    @property
    def measured(self) -> list[int]:
        """The present honest peers, whose models are measured."""

    @property
    def x(self) -> Tensor:
        """All models, float32 [n, d]."""

    @property
    def shared(self) -> Tensor:
        """All models without their personal layers (`model.personal`)."""

    @property
    def vectors_sent(self) -> int:
        """The length of a round's message in models."""

    def step(self) -> None:
        """Do one round."""

    def evaluate(self, *, keeps: bool = False) -> list[Evaluation]:
        """Evaluate each model on the held-out samples. With `keeps`, keep the predictions too."""


def run(
    job: Job,
    *,
    kind: str = "gossip",
    conditions: Conditions = Conditions(),  # noqa: B008 (frozen)
    federation: Federation = Federation(),  # noqa: B008 (frozen)
    liars: Liars = Liars(),  # noqa: B008 (frozen)
    data_dir: str = "",
    device: str = "auto",
    threads: int = 1,
    snapshots: int = 0,
    on_round: Callable[[int], None] = lambda round: None,
) -> Outcome:
    """Run a job with `job.partition.parts` peers in this process.

    - `kind`: "gossip"; "local", in which no peer mixes; "centralized", in which one peer has all
      data and batches n times as large; or "federated", which has a server;
    - `device`: where to train, as in the setting `learner.device`. The outcome's models are always
      on the CPU;
    - `threads`: the number of torch's threads. On some processors it changes the rounding;
    - `snapshots`: in how many rounds to keep all models. These rounds are spread evenly, and the
      last round is among them;
    - `on_round`: is called with the round's number after each round.

    If training diverges, the run ends, and the outcome's `error` has the reason. Raises
    LearnerError for a job that cannot run.
    """
    job = with_wire(job, chosen(job).wire)  # resolve `gossip.wire = "auto"`, as a daemon does
    began = time.perf_counter()
    outcome = Outcome(job, kind, threads=threads)
    with torch_threads(threads), explaining_gpu_memory(LESS_MEMORY):
        peers = build(
            job,
            kind=kind,
            conditions=conditions,
            federation=federation,
            liars=liars,
            data_dir=data_dir,
            device=device,
        )
        scoring = scoring_of(job, peers.dataset)
        complete(peers, outcome, snapshots, on_round)
        if not outcome.error:
            _score(peers, outcome, scoring)
    outcome.models = peers.x.clone()
    outcome.seconds = time.perf_counter() - began
    return outcome


@contextmanager
def torch_threads(count: int) -> Iterator[None]:
    before = torch.get_num_threads()
    torch.set_num_threads(count)
    try:
        yield
    finally:
        torch.set_num_threads(before)


def complete(
    peers: Peers,
    outcome: Outcome,
    snapshots: int,
    on_round: Callable[[int], None],
    *,
    is_over: Callable[[], bool] = lambda: False,
) -> None:
    """Do all rounds of `outcome.job` and its merge, and write the measurements into `outcome`.

    The run ends early if `is_over()` is true after a round.
    """
    job = outcome.job
    is_gossip = outcome.kind == "gossip"
    if outcome.kind != "federated":  # its server ignores the job's algorithm
        outcome.revision = revision_of(job.algorithm.name)
    _train(peers, outcome, snapshots, on_round, is_over)
    if isinstance(peers, Lockstep | Asynchronous) and peers.has_joint_statistics:
        outcome.revision += JOINT_STATISTICS
    sent = peers.round * peers.vectors_sent
    # With `gossip.fragments`, a gossip message has only one fragment of the model.
    outcome.models_sent = math.ceil(sent / job.gossip.fragments) if is_gossip else sent
    if isinstance(peers, MaskedSums | RealExchanges):
        outcome.bytes_sent = max(peers.bytes_sent)
    if not outcome.error:
        _finish(peers, outcome)
    if is_gossip and job.merges and job.training.mode == "sync" and not outcome.error:
        _merge(peers, outcome)


def _train(
    peers: Peers,
    outcome: Outcome,
    snapshots: int,
    on_round: Callable[[int], None],
    is_over: Callable[[], bool],
) -> None:
    evaluate_every = outcome.job.training.evaluate_every or 1
    rounds = outcome.job.training.rounds
    # For example, 4 snapshots of 10 rounds are in the rounds 3, 5, 8 and 10.
    snapshot_rounds = {math.ceil(rounds * k / snapshots) for k in range(1, snapshots + 1)}
    for number in range(1, rounds + 1):
        start = peers.x.clone() if number in snapshot_rounds else None
        peers.keeps_local = start is not None
        try:
            peers.step()
        except LearnerError as error:
            # The kind "model" means that training has diverged, which is a result.
            if error.kind != "model":
                raise
            outcome.error = str(error)
            break
        if start is not None and peers.local is not None:
            outcome.snapshots.append(Snapshot(number, start, peers.local, peers.x.clone()))
        is_last = number == rounds or is_over()
        # A run that ends early still gets a last snapshot, with its final models in all 3 fields.
        if is_last and snapshots and number not in snapshot_rounds:
            outcome.snapshots.append(Snapshot(number, *(peers.x.clone() for _ in range(3))))
        if number % evaluate_every == 0 or is_last:
            outcome.rounds.append(measure(peers))
        on_round(number)
        if is_last:
            break


def _finish(peers: Peers, outcome: Outcome) -> None:
    """Call the algorithm's `finish` hook, if it has one. The hook may change the models, so measure
    the last round again."""
    try:
        if isinstance(peers, Lockstep | Asynchronous) and peers.finish():
            outcome.rounds[-1] = measure(peers)
    except LearnerError as error:
        if error.kind != "model":
            raise
        outcome.error = str(error)


def _merge(peers: Peers, outcome: Outcome) -> None:
    """Average the peers' models into one. The result is noted as a further round."""
    assert isinstance(peers, Lockstep)
    if models_sent := peers.merge():  # 0 if the models were equal already
        outcome.models_sent += models_sent
        # Number that round as if each model that a peer has sent in the merge had taken a round.
        merged = replace(measure(peers), round=peers.round + models_sent)
        outcome.rounds.append(merged)


def _score(peers: Peers, outcome: Outcome, scoring: Scoring) -> None:
    """Compute all metrics of the final models, and compare them with the constant answer.

    This is done only at the end, because it costs more than a round of a small model.
    """
    evaluations = peers.evaluate(keeps=True)
    if not evaluations:
        return
    by_loss = sorted(peers.measured, key=lambda peer: evaluations[peer].loss or 0.0)
    if not by_loss:
        return
    by_peer = [
        scoring.figures(predictions)
        for peer in by_loss
        if (predictions := evaluations[peer].predictions) is not None
    ]
    outcome.metrics = {
        name: _mean([figures[name] for figures in by_peer])
        for name in by_peer[0]
        if all(name in figures for figures in by_peer)
    }
    median = by_loss[len(by_loss) // 2]
    scores = scored(evaluations[median], scoring, peers.dataset).scores
    assert scores is not None
    outcome.constant = scores.constant
    outcome.main = scores.main
    if not is_ahead(scores):
        outcome.warning = str(shortfall(scores, peers.losses[median], outcome.job))


def build(
    job: Job,
    *,
    kind: str = "gossip",
    conditions: Conditions = Conditions(),  # noqa: B008 (frozen)
    federation: Federation = Federation(),  # noqa: B008 (frozen)
    liars: Liars = Liars(),  # noqa: B008 (frozen)
    data_dir: str = "",
    device: str = "auto",
) -> Peers:
    """Build the simulated peers of a run, before its first round. The arguments are those of `run`.
    Raises LearnerError.
    """
    check_kind(kind)
    conditions.check(job.partition.parts)
    liars.check(job.partition.parts)
    torch_device = choose(device)
    setting = Setting(device=lambda: torch_device)  # where a pretrained model computes features
    dataset, _ = data.load_job_for_run(
        job, source_override="", data_dir=data_dir, own=None, past=None, setting=setting
    )
    parts = peer_samples(job, dataset)
    job = normalized_for(job, kind)
    if kind == "centralized":
        job = _centralized(job, len(parts))
        conditions = Conditions()
        parts = [torch.unique(torch.cat(parts))]
    if kind == "federated":
        return Federated(
            job, dataset, parts, federation=federation, liars=liars, device=torch_device
        )
    return mixing_peers(
        job, dataset, parts, kind=kind, conditions=conditions, liars=liars, device=torch_device
    )


def normalized_for(job: Job, kind: str) -> Job:
    """Return the job for a kind of run. Baselines and a single peer keep their batch statistics."""
    if kind == "gossip" and job.partition.parts > 1:
        return job
    return replace(job, training=replace(job.training, batch_norm="local"))


def check_kind(kind: str) -> None:
    if kind not in KINDS:
        raise LearnerError("job", f"{kind!r} is not a kind of run; known: {', '.join(KINDS)}")


def mixing_peers(
    job: Job,
    dataset: Dataset,
    parts: Sequence[Tensor],
    *,
    kind: str,
    conditions: Conditions,
    liars: Liars,
    device: torch.device = CPU,
    trainers: Sequence[LocalTraining] = (),
) -> Peers:
    """Build the peers of a run without a server, with the class that fits the job.

    `parts` has the indices of each peer's training samples. `trainers` replace the built-in ones,
    but only in a synchronous job without secure aggregation. Raises LearnerError.
    """
    if job.training.round_s and kind == "gossip" and not conditions.work:
        raise LearnerError(
            "job",
            "training.round_s needs the speeds of the simulated peers; give conditions.work"
            " the seconds of a step for each peer, as in [0.01, 0.01, 0.04]",
        )
    if job.privacy.secure_aggregation and kind == "gossip":
        check_simulated(conditions, liars)
        return MaskedSums(job, dataset, parts, conditions=conditions, device=device)
    alone = kind in ("local", "centralized")
    liars = Liars() if alone else liars
    weights: Mixing = NoMixing(len(parts))
    if not alone:
        added = liars.each if liars.active else 0
        weights = Weights(job, len(parts), seed=str(job.seed), extra_neighbours=added)
    _check_liars(job, liars)
    has_plan = kind == "gossip" and job.plan.is_fixed and len(parts) > 1
    # `RealExchanges` cannot simulate liars or slow lines. They need the matrix of `Lockstep`.
    needs_matrix = liars.active or conditions.slow
    if has_plan and needs_matrix:
        raise LearnerError(
            "job", "a fixed plan is not simulated with liars or slow lines; leave one out"
        )
    has_real_exchanges = has_plan or (kind == "gossip" and job.trains_script and not needs_matrix)
    _check_liars_on_slow_lines(job, conditions, liars)
    if job.training.mode == "async" and kind == "gossip":
        _check_async_conditions(conditions)
        work = conditions.work
        return Asynchronous(job, dataset, parts, weights=weights, work=work, device=device)
    return (RealExchanges if has_real_exchanges else Lockstep)(
        job,
        dataset,
        parts,
        weights=weights,
        conditions=conditions,
        liars=liars,
        alone=alone,
        singly=has_real_exchanges,
        device=device,
        trainers=trainers,
    )


def _check_liars_on_slow_lines(job: Job, conditions: Conditions, liars: Liars) -> None:
    """Raise LearnerError (job) if forged messages would have to travel over slow lines. Liars that
    only flip their labels forge no message.
    """
    if conditions.slow and job.exchanges_over_rounds and liars.active and not liars.flip_labels:
        raise LearnerError(
            "job",
            "liars on slow lines are not simulated; leave out conditions.slow or [liars], or"
            " use a robust rule, with which peers on slow lines do not mix",
        )


def _check_async_conditions(conditions: Conditions) -> None:
    if conditions != replace(Conditions(), work=conditions.work):
        raise LearnerError(
            "job",
            "an asynchronous job supports only the condition `work`; leave out the"
            ' others, or set training.mode = "sync"',
        )


def _runs_with_liars(traits: Traits) -> bool:
    """Whether an algorithm can be simulated with liars. Gradient tracking supports no robust rule,
    but is allowed for comparison."""
    is_gradient_tracking = traits.keeps_sum and not traits.pushes
    return traits.robust or is_gradient_tracking


def _check_liars(job: Job, liars: Liars) -> None:
    fits = job.training.mode == "sync" and job.algorithm.weighting != "quality"
    if liars.active and not (fits and _runs_with_liars(job.traits)):
        raise LearnerError(
            "job", "liars need a sync job without weighting by quality, and one of the algorithms"
            f" {those(_runs_with_liars)}; leave [liars] out, or use one of them",
        )  # fmt: skip


def peer_samples(job: Job, dataset: Dataset) -> list[Tensor]:
    """Return the indices of each peer's training samples, int64. If the partition's kind is "none",
    each peer has all samples.
    """
    if not len(dataset.y_train) or job.partition.kind == "none":
        return [torch.arange(len(dataset.y_train))] * job.partition.parts
    return [part.long() for part in partition.parts_of(dataset, job.partition, job.seed)]


def measure(peers: Peers) -> Figures:
    """Evaluate the current models of the present, honest peers."""
    evaluations = peers.evaluate()
    measured = peers.measured
    of_measured = [evaluations[peer] for peer in measured] if evaluations else []
    return Figures(
        peers.round,
        measured,
        _values_or_empty([evaluation.accuracy for evaluation in of_measured]),
        _values_or_empty([evaluation.loss for evaluation in of_measured]),
        [peers.losses[peer] for peer in measured],
        distance(peers.shared[measured]),
        mean_of(of_measured).metrics,
    )


def _values_or_empty(values: list[float | None]) -> list[float]:
    """Return one metric's value for each peer, or an empty list if no peer has a value. A missing
    value becomes NaN: a script may report a metric only at some peers.
    """
    if all(value is None for value in values):
        return []
    return [math.nan if value is None else value for value in values]


def _centralized(job: Job, count: int) -> Job:
    """Return the job for one peer that replaces `count` peers. It has all their batches in one, and
    the learning rate that `optimizer.scaling` would give them."""
    training = replace(job.training, batch_size=job.training.batch_size * count, mode="sync")
    lr = job.optimizer.lr * job.optimizer.factor(count)
    return replace(job, training=training, optimizer=replace(job.optimizer, lr=lr))


def _mean(values: list[float]) -> float:
    return sum(values) / len(values) if values else math.nan
