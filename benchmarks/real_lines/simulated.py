"""Runs without daemons, whose times are computed: gossipd in the laboratory, and FedAvg.

A transfer takes as long as its bytes need on the line. Nothing else takes time, so these times are
the best that the line allows.
"""

from __future__ import annotations

import json
import math
from dataclasses import asdict
from pathlib import Path

import torch

from benchmarks.quality.tasks import Script
from benchmarks.real_lines.lines import DOWNLOAD_FACTOR, upload_mbit
from benchmarks.real_lines.runs import ROUND_STEPS, Figures, Run
from benchmarks.real_lines.tasks import TASKS, load_weights, model_bytes, records_of, weights_of
from learner import lab
from learner.job.planning import Owner, Plan, Workload, plan_exchange
from learner.job.reading import job_from_table
from learner.job.streaming import streamed_s
from learner.lab.run import torch_threads

OWNER = Path(__file__).with_name("simulated_owner.py")


def plan_of(run: Run) -> Plan:
    """Return the plan that daemons with equal slices would choose on these lines."""
    weights = model_bytes(run.task) // 4
    # `scaffold`'s whole message has a tracker of one byte beside each weight.
    rounds = run.steps // ROUND_STEPS
    workload = Workload(weights, 5 * weights, ROUND_STEPS, rounds, can_span=True, latency_s=0.0)
    rate = _line_bytes_s(run) / (run.owners - 1)
    owner = Owner(ROUND_STEPS * run.step_ms / 1000, 0.0, rate, saving=run.owners / 2)
    return plan_exchange(workload, [owner] * run.owners)


def simulate_gossipd(run: Run, data: Path, folder: Path) -> Figures:
    """Run the sliced exchange with a script for each owner. Raises LearnerError."""
    plan = plan_of(run)
    rounds = run.steps // ROUND_STEPS
    exchanges = math.ceil(rounds / plan.rounds)
    table = {
        "model": {"name": "script"},
        "seed": run.seed,
        "partition": {"parts": run.owners},
        "training": {"rounds": rounds, "local_steps": ROUND_STEPS, "evaluate_every": plan.rounds},
        "plan": {"bits": plan.bits[0], "rounds": plan.rounds, "fragments": plan.fragments},
    }
    records = folder / "records.pt"  # each owner would need a second to prepare them
    torch.save(records_of(run, data), records)
    script = lab.Script(str(OWNER), (json.dumps(asdict(run)), str(records)))
    outcome = lab.run_script(script, job_from_table(table, source="the benchmark"))

    steps_s = run.steps * run.step_ms / 1000
    exchanges_s = outcome.bytes_sent / _line_bytes_s(run)
    total_s = streamed_s(steps_s, exchanges_s, turns=exchanges)
    curve = [(total_s * row.round / rounds, row.metrics.get("score")) for row in outcome.rounds]
    return Figures(
        total_s,
        steps_s / total_s,
        run.step_ms,
        min(outcome.steps),
        outcome.metrics.get("score"),
        curves=[curve],
        line_mb=[],
        messages_mb=[outcome.bytes_sent / 1e6],
        plans=[{f"{plan.bits[0]:.2f}/{plan.rounds}/{plan.fragments}": exchanges}],
        exchange_bits=32 * outcome.bytes_sent / exchanges / model_bytes(run.task),
    )


def fedavg_rounds(run: Run, within_s: float) -> int:
    """Count the rounds that FedAvg begins within this time. The last one may end later."""
    return math.ceil(within_s / _fedavg_round_s(run))


def simulate_fedavg(run: Run, data: Path, *, within_s: float) -> Figures:
    """Run FedAvg, weighted by the owners' records. Each owner keeps its optimizer's state, and its
    schedule ends with the last round. The server's line is unlimited."""
    rounds = fedavg_rounds(run, within_s)
    steps = rounds * run.round_steps
    records = records_of(run, data)
    scripts = [
        Script(TASKS[run.task], records, owner, steps=steps, seed=run.seed)
        for owner in range(run.owners)
    ]
    samples = torch.tensor([script.samples for script in scripts])
    shares = samples / samples.sum()
    with torch_threads(1):
        for _ in range(rounds):
            for script in scripts:
                for _ in range(run.round_steps):
                    script.step()
            by_tensor = zip(*(weights_of(script.model) for script in scripts), strict=True)
            mean = [torch.stack(tensors, -1) @ shares for tensors in by_tensor]
            for script in scripts:
                load_weights(script.model, mean)
        score = scripts[0].score()
    total_s = rounds * _fedavg_round_s(run)
    return Figures(
        total_s,
        steps * run.step_ms / 1000 / total_s,
        run.step_ms,
        steps,
        score,
        curves=[[(total_s, score)]],
        line_mb=[],
        messages_mb=[rounds * model_bytes(run.task) / 1e6],
        exchange_bits=32.0,
    )


def _line_bytes_s(run: Run) -> float:
    return min(upload_mbit(run)) * 1e6 / 8


def _fedavg_round_s(run: Run) -> float:
    upload_s = model_bytes(run.task) / _line_bytes_s(run)
    return run.round_steps * run.step_ms / 1000 + upload_s * (1 + 1 / DOWNLOAD_FACTOR)
