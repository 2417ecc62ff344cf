"""Runs a job in the laboratory with a script.

Each simulated owner has its own process of the script (`learner.lab.scripts`). Before the run, the
first owner's script reports its run length and its abilities. This proposal completes the job.

| kind | what the owners do |
|---|---|
| gossip | as on a network: the job's algorithm or the default one, its guard, and the merge |
| local | each trains alone |
| federated | FedAvg, weighted by `samples`. Each script keeps its optimizer's state |
| centralized | they *pool*: they average their gradients in every step (`scripts.pooling`) |
"""

from __future__ import annotations

import math
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

import torch
from torch import Tensor

from gossipd.tasks.directions import without_sign
from gossipd.trial.folders import Mirrors
from learner.errors import LearnerError
from learner.job.byzantine.attacks import why_cannot_act
from learner.job.defaults import PLAIN, ScriptTraits, choose, open_keys
from learner.job.plans import with_chosen_graph
from learner.job.sections.plan import PlanSettings
from learner.job.settings import Algorithm, Gossip, Job, Partition, Robust
from learner.job.wires import chosen, with_wire
from learner.lab.conditions import Conditions
from learner.lab.federated import Federated, Federation
from learner.lab.liars import Liars
from learner.lab.rounds import Lockstep
from learner.lab.run import (
    Outcome,
    Peers,
    check_kind,
    complete,
    mixing_peers,
    normalized_for,
    torch_threads,
)
from learner.lab.scripts.best import CANDIDATES, choose_best
from learner.lab.scripts.notes import NO_PATIENCE, notes_on
from learner.lab.scripts.owners import NO_RECORDS, Owners, Proposal, open_owners
from learner.lab.scripts.pooling import BACKWARD, STEP
from learner.lab.scripts.script import Script, check_script
from learner.lab.weights import Weights
from learner.training.evaluation import Evaluation, mean_of

BYTES_PER_WEIGHT = 4
NO_SINGLE_STEPS = "a Flower client trains a whole round at once, so its gradients cannot be pooled"
NO_GRADIENTS = "the script takes its steps without a backward pass or an optimizer of PyTorch"


class CannotPool(LearnerError):
    """The kind "centralized" is impossible with this script, because it cannot pool gradients."""

    def __init__(self, reason: str) -> None:
        super().__init__("job", reason)


@dataclass(slots=True)
class ScriptOutcome(Outcome):
    """The result of a script's run.

    Its `job` has the script's number of rounds and steps, and the algorithm that gossipd has
    chosen. Its `metrics` are means over the owners, and its `warning` is all `notes` in one text.
    """

    steps: list[int] = field(default_factory=list)  # the number of steps of each owner
    step_s: float = 0.0  # the median time of a step at the slowest owner
    work_s: float = 0.0  # the CPU time that gossipd needs for one owner's round
    message_bytes: int = 0  # the size of the last whole message
    follows_plans: bool = False  # whether all scripts support a plan's spans and overlap
    can_stream: bool = False  # whether they all support streaming
    first_weights: Tensor | None = None  # the initial model, float32 [1, d]
    notes: list[str] = field(default_factory=list)  # remarks about the run, for the user


def run_script(
    script: Script,
    job: Job,
    *,
    kind: str = "gossip",
    conditions: Conditions = Conditions(),  # noqa: B008 (frozen)
    federation: Federation = Federation(),  # noqa: B008 (frozen)
    liars: Liars = Liars(),  # noqa: B008 (frozen)
    threads: int = 1,
    at_once: int = 1,
    snapshots: int = 0,
    evaluations: int = 0,
    first_weights: Tensor | None = None,
    mirrors: Mirrors | None = None,
    python: str = sys.executable,
    on_begin: Callable[[Job], None] = lambda job: None,
    on_round: Callable[[int], None] = lambda round: None,
) -> ScriptOutcome:
    """Run a job like `learner.lab.run`, but with `job.partition.parts` processes of a script.

    - `at_once`: how many owners compute at the same time. It changes no result;
    - `evaluations`: about how often the owners evaluate in the run; 0 leaves that to the job;
    - `first_weights`: the initial model; None for that of the first owner's script;
    - `mirrors`: gives each owner a folder of its own (`gossipd.trial`);
    - `python`: the interpreter of the scripts;
    - `on_begin`: is called with the completed job, before the first round.

    Raises LearnerError for a job or a script that cannot run.
    """
    _check_run(script, job, kind, conditions, liars)
    began = time.perf_counter()
    notes: list[str] = []

    def decide(proposal: Proposal) -> Job:
        decided = _job_for(kind, job, script, proposal, notes)
        count = evaluations
        if proposal.best and count:  # the job's own rounds are the candidates, if it sets them
            count = 0 if job.training.evaluate_every else max(count, CANDIDATES)
        if count:
            every = math.ceil(decided.training.rounds / count)
            decided = replace(decided, training=replace(decided.training, evaluate_every=every))
        return decided

    pools = kind == "centralized"
    with (
        torch_threads(threads),
        open_owners(
            script,
            job,
            decide,
            pools=pools,
            threads=threads,
            at_once=at_once,
            mirrors=mirrors,
            python=python,
        ) as owners,
    ):
        if first_weights is not None:
            owners.put(first_weights)
        outcome = ScriptOutcome(owners.job, kind, threads=threads, notes=notes)
        outcome.first_weights = owners.trainers[0].x.clone()
        on_begin(owners.job)
        peers = _peers(owners, kind, conditions, federation, liars)
        cpu_before_s = time.process_time()
        complete(peers, outcome, snapshots, on_round, is_over=lambda: _have_ended(owners, peers))
        # The scripts run in other processes, so this process's CPU time is gossipd's own work.
        outcome.work_s = (time.process_time() - cpu_before_s) / len(owners.trainers) / peers.round
        outcome.models = peers.x.clone()
        _summarize(outcome, owners, peers)
    outcome.seconds = time.perf_counter() - began
    return outcome


def _check_run(script: Script, job: Job, kind: str, conditions: Conditions, liars: Liars) -> None:
    """Raise LearnerError for the problems that are known before any script starts."""
    check_kind(kind)
    conditions.check(job.partition.parts)
    liars.check(job.partition.parts)
    if problems := check_script(script, job, "job"):
        raise LearnerError("job", "\n".join(map(str, problems)))
    if liars.active and (reason := why_cannot_act(liars.attack, trains_script=True)):
        raise LearnerError("job", f"liars.attack: {reason}")


def _job_for(kind: str, written: Job, script: Script, proposal: Proposal, notes: list[str]) -> Job:
    """Return the job that the owners run: the job as the user has `written` it, adapted to the
    `kind` and to the script. Adds to `notes` where gossipd departs from its usual choice.
    """
    length = proposal.job["training"]
    written = normalized_for(written, kind)
    training = replace(written.training, rounds=length["rounds"], local_steps=length["local_steps"])
    # Replace the partition's kind "none" by the default, so that each owner has a part.
    job = replace(written, training=training, partition=Partition(parts=written.partition.parts))
    if kind == "gossip":
        return _as_on_a_network(job, script, proposal, notes)

    # The other kinds are baselines, so they get none of gossipd's own features.
    training = replace(training, guard=False, delay=0, merge="never")
    if kind == "centralized" and not proposal.has_single_steps:
        raise CannotPool(NO_SINGLE_STEPS)
    if kind == "centralized" and not proposal.has_gradients:
        # Without gradients to pool, make every step a round of its own.
        notes.append("the model is not PyTorch's, so pooling averages its weights after each step")
        training = replace(
            training,
            rounds=training.rounds * training.local_steps,
            local_steps=1,
            evaluate_every=max(1, training.evaluate_every) * training.local_steps,
        )
    return replace(
        job,
        training=training,
        algorithm=Algorithm(name=PLAIN),
        gossip=Gossip(topology="complete"),
        robust=Robust(),
        plan=PlanSettings(),
    )


def _as_on_a_network(job: Job, script: Script, proposal: Proposal, notes: list[str]) -> Job:
    """Fill in the defaults that daemons would choose for this job, such as its algorithm."""
    open_algorithm_keys = script.open_keys or open_keys(job)
    weighting = proposal.job["algorithm"].get("weighting", "equal")  # a Flower client sets it
    # The script's weighting takes precedence, so gossipd must not choose that key.
    if weighting != job.algorithm.weighting:
        job = replace(job, algorithm=replace(job.algorithm, weighting=weighting))
        open_algorithm_keys = tuple(key for key in open_algorithm_keys if key != "weighting")
    if open_algorithm_keys:
        traits = ScriptTraits(proposal.uncorrected, proposal.has_samples)
        job, reason = choose(job, open_algorithm_keys, script=traits)
        if reason:
            notes.append(f"the algorithm is {job.algorithm.name}, not scaffold: {reason}")
    if proposal.has_single_steps:  # false for a Flower client, which gets no plan
        job = with_chosen_graph(job)
    training = replace(job.training, merge=job.training.merge or "end")
    return with_wire(replace(job, training=training), chosen(job).wire)


def _peers(
    owners: Owners, kind: str, conditions: Conditions, federation: Federation, liars: Liars
) -> Lockstep | Federated:
    """Build the simulated peers for this kind of run, with the owners' scripts as trainers."""
    # The scripts hold the real samples. These placeholders only have the right lengths.
    parts = [torch.zeros(1).expand(trainer.samples[0]) for trainer in owners.trainers]
    peers: Peers
    if kind == "federated":
        peers = _FederatedScripts(owners, parts, federation, liars)
    elif kind == "centralized":
        peers = _PooledScripts(owners, parts)
    else:
        peers = mixing_peers(
            owners.job,
            NO_RECORDS,
            parts,
            kind=kind,
            conditions=conditions,
            liars=liars,
            trainers=owners.trainers,
        )
    assert isinstance(peers, Lockstep | Federated)
    peers.for_each = owners.executor.map
    return peers


class _FederatedScripts(Federated):
    """Federated averaging of scripts. All owners evaluate the server's model."""

    def __init__(
        self, owners: Owners, parts: Sequence[Tensor], federation: Federation, liars: Liars
    ) -> None:
        super().__init__(
            owners.job,
            NO_RECORDS,
            parts,
            federation=federation,
            liars=liars,
            trainers=owners.trainers,
        )
        self._owners = owners

    def evaluate(self, *, keeps: bool = False) -> list[Evaluation]:
        self._owners.put(self.model)
        return [mean_of(self._owners.evaluate(range(self.count)))]


class _PooledScripts(Lockstep):
    """Owners whose scripts average their gradients in every step, and so keep equal weights. The
    exchange at the end of a round only averages buffers that they compute from their own records.
    """

    def __init__(self, owners: Owners, parts: Sequence[Tensor]) -> None:
        super().__init__(
            owners.job,
            NO_RECORDS,
            parts,
            weights=Weights(owners.job, len(parts), seed=str(owners.job.seed)),
            conditions=Conditions(),
            trainers=owners.trainers,
        )
        self._pool = owners.pool
        self._trainers = owners.trainers

    @property
    def has_joint_statistics(self) -> bool:
        return bool(self._pool.places - {STEP, BACKWARD})

    def _mixed(self, messages: Tensor) -> Tensor:
        """Give all owners the mean model of those that have taken the most steps. An owner whose
        script has ended lacks the later steps, so its model is left out.
        """
        # `steps` counts the earlier rounds' steps, and `steps_done` those of this round.
        steps = torch.tensor([trainer.steps + trainer.steps_done for trainer in self._trainers])
        return messages[steps == steps.max()].mean(0).expand_as(messages).clone()

    def step(self) -> None:
        """Do one round. Raises CannotPool if no script has pooled any gradients, unless a round is
        a single step, after which the weights are averaged anyway.
        """
        self._pool.begin_round(self.present)
        super().step()
        if not self._pool.places & {STEP, BACKWARD} and self._job.training.local_steps > 1:
            raise CannotPool(NO_GRADIENTS)


def _have_ended(owners: Owners, peers: Lockstep | Federated) -> bool:
    """Whether the scripts of all present owners have stopped training."""
    numbers = peers.present if isinstance(peers, Lockstep) else range(peers.count)
    return all(owners.trainers[number].has_ended for number in numbers)


def _summarize(outcome: ScriptOutcome, owners: Owners, peers: Lockstep | Federated) -> None:
    trainers = owners.trainers
    outcome.steps = [trainer.steps for trainer in trainers]
    step_times_s = [trainer.step_times_s or [0.0] for trainer in trainers]
    outcome.step_s = max(map(statistics.median, step_times_s))
    outcome.follows_plans = all(trainer.hello.follows_plans for trainer in trainers)
    outcome.can_stream = all(trainer.attached.can_stream for trainer in trainers)
    model_bytes = BYTES_PER_WEIGHT * trainers[0].layout.dimension
    # Pooling sends a gradient, which is as large as a model, in every step.
    if outcome.kind == "centralized":
        outcome.models_sent = max(outcome.steps)
    if isinstance(peers, Lockstep) and outcome.kind != "centralized":
        outcome.bytes_sent = max(peers.bytes_sent)
        outcome.message_bytes = peers.message_bytes
    else:  # count the bytes that a client would send to a server
        outcome.bytes_sent = outcome.models_sent * model_bytes
    if not outcome.error:
        outcome.metrics = outcome.rounds[-1].metrics
        outcome.main = _main_metric(outcome.metrics, outcome.job)
        if best := trainers[0].hello.best:
            chosen = choose_best(trainers, best, kind=outcome.kind)
            outcome.metrics = chosen.metrics or outcome.metrics
            outcome.main = best[1:] if chosen.metrics else outcome.main
            outcome.notes += chosen.notes
    training = outcome.job.training
    if training.patience:
        outcome.notes.append(NO_PATIENCE)
    run_steps = training.rounds * training.local_steps
    outcome.notes += notes_on(trainers, kind=outcome.kind, run_steps=run_steps)
    outcome.warning = "; ".join(outcome.notes)


def _main_metric(metrics: dict[str, float], job: Job) -> str:
    """Name the most important metric. That is `training.best_by` if the script reports it, and
    otherwise the first of `metrics`. The loss is taken only if there is no other metric.
    """
    # The "-" only says that smaller values are better.
    candidates = (without_sign(job.training.best_by), *metrics)
    return next((name for name in candidates if name in metrics and name != "loss"), "loss")
