"""Do the runs that are not finished yet, in this process or in several."""

from __future__ import annotations

import json
import multiprocessing
import random
import sys
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from dataclasses import asdict
from functools import partial
from itertools import groupby
from pathlib import Path

from benchmarks.near_pooled.daemons import train_with_daemons
from benchmarks.near_pooled.runs import (
    METHODS,
    SIMULATED,
    Figures,
    Run,
    Stress,
    read_results,
    record,
)
from learner.job.reading import job_from_table
from learner.lab import Conditions, Script, run_script

OWNER = Path(__file__).with_name("owner.py")


def simulate(run: Run, data: Path) -> float | None:
    """Train in the laboratory, without the guard. Returns the score of the final model; None if
    training has diverged."""
    count = 1 if run.method == "pooled" else run.owners
    stress = run.conditions if run.method.startswith("scaffold") else Stress()
    table = {
        "model": {"name": "script"},
        "seed": run.seed,
        "partition": {"parts": count},
        "training": {"rounds": run.rounds, "local_steps": run.local_steps, "guard": False},
        "plan": {"bits": stress.bits, "overlap": stress.overlap},
    }
    job = job_from_table(table | METHODS[run.method], source=run.method)
    leaving_count = int(run.conditions.leaving_share * count)
    leaving = random.Random(run.seed).sample(range(count), leaving_count)
    conditions = Conditions(leaves=tuple((run.rounds // 5 + 1, owner) for owner in leaving))
    scorer = min(set(range(count)) - set(leaving))
    script = Script(str(OWNER), (json.dumps(asdict(run)), str(data), str(scorer)))
    return run_script(script, job, conditions=conditions, evaluations=1).metrics.get("score")


def measure(run: Run, data: Path, results: Path) -> None:
    """Do a run and record it, unless it is finished."""
    if run in read_results(results):
        return
    figures: Figures
    if run.part in SIMULATED:
        figures = {"score": simulate(run, data)}
    else:
        figures = train_with_daemons(run, data)
    record(results, run, figures)
    print(run, figures, file=sys.stderr, flush=True)


def measure_side_by_side(runs: list[Run], data: Path, results: Path) -> None:
    """Do runs with daemons at the same time, unless all are finished. The CPU time of a step varies
    by a third with the machine's other work, so only such runs can be compared."""
    if set(runs) <= read_results(results).keys():
        return
    with ThreadPoolExecutor(len(runs)) as pool:
        measured = list(pool.map(partial(train_with_daemons, data=data), runs))
    for run, figures in zip(runs, measured, strict=True):
        record(results, run, figures)
        print(run, figures, file=sys.stderr, flush=True)


def measure_all(runs: list[Run], data: Path, results: Path, processes: int) -> None:
    """The runs with daemons come after the simulated ones."""
    finished = read_results(results)
    simulated = [run for run in runs if run.part in SIMULATED and run not in finished]
    if processes > 1 and simulated:
        with ProcessPoolExecutor(processes, multiprocessing.get_context("spawn")) as pool:
            list(pool.map(partial(measure, data=data, results=results), simulated))
    for run in runs:
        if run.part != "costs":
            measure(run, data, results)
    costs = [run for run in runs if run.part == "costs"]
    for _, compared in groupby(costs, key=lambda run: (run.task, run.seed)):
        measure_side_by_side(list(compared), data, results)
