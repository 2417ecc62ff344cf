"""Compares four ways to train a script, for `gossipd local --compare`.

The ways are each owner alone, federated averaging, gossipd, and all data pooled. The module runs as
a program:

    python -m learner.lab.comparison

Standard input has a `Request` as JSON. Each line of standard output is a JSON object with one key:
`progress`, `result` for a way and a seed, or `error` (`learner.protocol.comparison`).

Rules kept here:
- for each seed, all ways have the same first weights, the same parts and the same steps;
- a way that diverges, or that this script cannot have, does not stop the others.
"""

from __future__ import annotations

import json
import math
import os
import sys
from collections.abc import Callable, Iterator
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from torch import Tensor

from gossipd.cores import usable_cores
from gossipd.system import signals
from gossipd.trial.folders import Mirrors
from learner.errors import LearnerError
from learner.job.planning import ENOUGH_BITS, Owner, Plan, Workload, plan_exchange
from learner.job.plans import can_overlap, has_joint_model, may_have_plan, with_chosen_graph
from learner.job.reading import job_from_table
from learner.job.sections.plan import PlanSettings
from learner.job.settings import Job
from learner.job.streaming import MIN_WEIGHTS, streamed_s
from learner.lab.script_run import CannotPool, ScriptOutcome, run_script
from learner.lab.scripts.script import Script
from learner.protocol.comparison import WAYS, Progress, Request, Result
from learner.schema import SchemaError

# For each way, the laboratory's kind of run.
KINDS = {"alone": "local", "fedavg": "federated", "gossipd": "gossip", "pooled": "centralized"}
NO_METRICS = (
    "there is nothing to compare: the script's `evaluate` has given no finite metric. In a Flower"
    " app, the ClientApp has to evaluate, and the strategy has to ask it to"
)
CURVE_POINTS = 20  # the evaluations in a run, if the request wants learning curves
# The rounds of a *probe*, a short run that only measures. It needs several, because the first
# exchange has no changes to compress.
PROBE_ROUNDS = 4


class _Comparison:
    """The runs of one seed."""

    def __init__(
        self,
        request: Request,
        job: Job,
        mirrors: Mirrors | None,
        on_progress: Callable[[str, float | None], None],
    ) -> None:
        self._request = request
        self._job = job
        self._mirrors = mirrors  # gives each owner its own copy of the script's folder
        self._script = Script(request.file, request.arguments, request.config)
        self._on_progress = on_progress
        # The initial weights of the first way, from which all later ways start. None before that.
        self._first_weights: Tensor | None = None
        # The job as the first way has run it, with the number of rounds that the script chose.
        self._first_job = job
        self._step_s = 0.0  # the duration of one training step, as measured in the first way

    def result_of(self, way: str) -> Result:
        """Run a way. Raises LearnerError."""
        job = self._job
        if way == "gossipd" and self._request.uplink_mbit:
            job = self._with_plan()
        try:
            outcome = self._run(way, job)
        except CannotPool as error:
            return Result(way, job.seed, failure=str(error))
        if not outcome.metrics and not outcome.error:
            raise LearnerError("script", "\n".join([NO_METRICS, *outcome.notes]))
        if self._first_weights is None:
            self._first_weights = outcome.first_weights
            self._first_job = outcome.job
            self._step_s = outcome.step_s
        training = outcome.job.training
        plan = outcome.job.plan
        return Result(
            way,
            job.seed,
            metrics=outcome.metrics,
            main_metric=outcome.main,
            failure=outcome.error,
            algorithm=outcome.job.algorithm.name,
            local_steps=training.local_steps,
            steps=outcome.steps,
            bytes_sent=outcome.bytes_sent,
            plan=asdict(plan) if plan.is_fixed else {},
            step_s=self._step_s,
            estimated_s=self._estimated_s(way, outcome),
            # The learning curve: (steps so far, metrics) for each evaluation.
            curve=[
                (min(figures.round * training.local_steps, max(outcome.steps)), figures.metrics)
                for figures in outcome.rounds
            ],
            notes=outcome.notes,
        )

    def _run(self, way: str, job: Job, *, is_probe: bool = False) -> ScriptOutcome:
        """Run the script in one way, and report the progress: a fraction, or None if unknown."""
        rounds = 0

        def on_begin(decided: Job) -> None:
            nonlocal rounds
            rounds = decided.training.rounds

        def on_round(round: int) -> None:
            self._on_progress(way, None if is_probe else round / rounds)

        # With an uplink speed, the first way measures the duration of a step. It then runs one
        # owner at a time, because owners that share the cores or a GPU would seem too slow.
        is_timed = self._request.uplink_mbit and self._first_weights is None
        self._on_progress(way, None)
        if self._mirrors is not None:
            self._mirrors.begin_run("probe" if is_probe else way)
        return run_script(
            self._script,
            job,
            kind=KINDS[way],
            at_once=1 if is_timed else usable_cores(),
            evaluations=CURVE_POINTS if self._request.wants_curves and not is_probe else 1,
            first_weights=self._first_weights,
            mirrors=self._mirrors,
            python=self._request.python,
            on_begin=on_begin,
            on_round=on_round,
        )

    @property
    def _bytes_per_s(self) -> float:
        return self._request.uplink_mbit * 1e6 / 8

    def _with_plan(self) -> Job:
        """Return the job with the plan that real peers would choose for the request's uplink.

        Two probes, with and without compression, measure the size of a message and the CPU time of
        an exchange (`work_s`). A job that would get no automatic plan is returned as it is.
        """
        job = self._job
        owners = job.partition.parts
        if not (job.leaves_plan or job.plan.auto) or not may_have_plan(job) or owners == 1:
            return job
        training = self._first_job.training
        probe_job = replace(
            job,
            training=replace(job.training, rounds=PROBE_ROUNDS, merge="never"),
            length_keys=None,  # so that the script cannot choose the run length
        )
        whole = self._run("gossipd", replace(probe_job, plan=PlanSettings()), is_probe=True)
        if not whole.follows_plans or whole.error or self._first_weights is None:
            return job
        compressed_job = replace(probe_job, plan=PlanSettings(bits=ENOUGH_BITS))
        compressed = self._run("gossipd", compressed_job, is_probe=True)

        # All owners are taken to be equal. An owner's uplink is divided among those to whom it
        # sends: all others if the owners keep one joint model, and otherwise its neighbours.
        is_joint = has_joint_model(job, owners)
        sent_messages = whole.bytes_sent / whole.message_bytes
        neighbours = max(1.0, sent_messages / whole.rounds[-1].round)
        workload = Workload(
            weights=self._first_weights.numel(),
            whole_bytes=whole.message_bytes,
            round_steps=training.local_steps,
            rounds=training.rounds,
            can_span=is_joint and can_overlap(job),
            latency_s=0.0
            if whole.can_stream and self._first_weights.numel() >= MIN_WEIGHTS
            else None,
        )
        owner = Owner(
            steps_s=training.local_steps * self._step_s,
            work_s=compressed.work_s,
            rate=self._bytes_per_s / (owners - 1 if is_joint else neighbours),
            whole_work_s=whole.work_s,
            saving=owners / 2 if is_joint else 1.0,
        )
        plan = plan_exchange(workload, [owner] * owners)
        return replace(with_chosen_graph(job), plan=_as_fixed(plan))

    def _estimated_s(self, way: str, outcome: ScriptOutcome) -> float | None:
        """Estimate how long the run would take if each owner had a machine like this, and the
        request's uplink. Return None without an uplink, or after a failure.
        """
        if not self._request.uplink_mbit or outcome.error:
            return None
        steps_s = max(outcome.steps) * self._step_s
        exchanges_s = outcome.bytes_sent / self._bytes_per_s
        if way != "gossipd":
            return steps_s + exchanges_s
        # For gossipd, add its CPU time in each round, and subtract the overlap. There is one
        # exchange in `plan.rounds` rounds, and the last exchange has no steps to overlap with.
        job = outcome.job
        rounds = max(outcome.steps) / job.training.local_steps
        exchanges_s += rounds * outcome.work_s
        turns = math.ceil(rounds / job.plan.rounds)
        if job.plan.fragments > 1:
            return streamed_s(steps_s, exchanges_s, turns=turns)
        overlap = job.plan.overlap or job.training.delay
        overlapped_s = (turns - 1) * overlap * self._step_s
        return steps_s + max(0.0, exchanges_s - overlapped_s)


def _as_fixed(plan: Plan) -> PlanSettings:
    """Convert a plan for equal owners to a job's section [plan]."""
    bits = plan.bits[0] if plan.bits else 0.0
    return PlanSettings(
        bits=bits, rounds=plan.rounds, overlap=plan.overlap, fragments=plan.fragments
    )


def compare(request: Request, on_progress: Callable[[Progress], None]) -> Iterator[Result]:
    """Yield the result of each way with each seed. Raises LearnerError, SchemaError."""
    job = job_from_table(request.job, source="the job")
    mirrors = Mirrors(Path(request.folder), Path(), Path(request.file)) if request.folder else None
    for seed in request.seeds:

        def on_fraction(way: str, fraction: float | None, seed: int = seed) -> None:
            on_progress(Progress(way, seed, fraction))

        comparison = _Comparison(request, replace(job, seed=seed), mirrors, on_fraction)
        for way in WAYS:
            yield comparison.result_of(way)


def main() -> int:
    """Answer the request on standard input. Returns the exit code."""
    # Keep the real standard output for the JSON lines, and send all other output to stderr.
    answers = os.fdopen(os.dup(sys.stdout.fileno()), "w", encoding="utf-8")
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # the job's own code may print

    def write(**line: Any) -> None:
        print(json.dumps(line), file=answers, flush=True)

    def interrupt(_number: int) -> None:
        raise KeyboardInterrupt

    signals.on_termination(interrupt)
    request = Request.from_json(sys.stdin.read())
    try:
        for result in compare(request, lambda progress: write(progress=asdict(progress))):
            write(result=asdict(result))
    except (LearnerError, SchemaError) as error:
        write(error=str(error))
        return 1
    except (KeyboardInterrupt, BrokenPipeError):  # the calling command has ended
        return 1
    finally:
        signals.on_termination(lambda number: None)  # it is ending anyway
    return 0


if __name__ == "__main__":
    sys.exit(main())
