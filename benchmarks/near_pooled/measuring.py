"""Do the runs that are not finished yet, in this process or in several."""

from __future__ import annotations

import multiprocessing
import sys
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from itertools import groupby
from pathlib import Path

import torch

from benchmarks.near_pooled.daemons import train_with_daemons
from benchmarks.near_pooled.runs import SIMULATED, Figures, Run, read_results, record
from benchmarks.near_pooled.simulation import simulate
from learner.lab.run import torch_threads


def measure(run: Run, data: Path, results: Path) -> None:
    """Do a run and record it, unless it is finished."""
    if run in read_results(results):
        return
    began = time.process_time()
    figures: Figures
    if run.part in SIMULATED:
        torch.set_flush_denormal(True)
        try:
            with torch_threads(1):
                score = simulate(run, data)
        finally:
            torch.set_flush_denormal(False)
        figures = {"score": score, "cpu_s": round(time.process_time() - began, 1)}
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
