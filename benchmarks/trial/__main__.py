"""Train LeNet with a script in the laboratory, as `gossipd local --compare` does.

    python -m benchmarks.trial costs --data DIR [--owners N] [--steps N]
    python -m benchmarks.trial niid [--fashion FOLDER] [--steps N]

costs   the memory of all processes (PSS), and each way's CPU time beside that of its steps in a
        plain loop. A way's time has the owners' start and their evaluation, but not the import of
        PyTorch, which all ways share. DIR has MNIST/raw. Exit code 1 above 4 GB, or 1.5 times.
niid    the default's accuracy on Fashion-MNIST with ten owners and three splits, beside what
        Flower's baselines/niid_bench has published for FedAvg. That takes 50 rounds of 10 epochs,
        about 47,000 steps, and reports the best round. Debian has the data: dataset-fashion-mnist.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import subprocess
import sys
import time
from pathlib import Path

from benchmarks.helpers.processes import descendants, machine, pss_mb, tree_cpu_s
from cli.tables import percent, size, table
from gossipd.cores import usable_cores
from learner.job.reading import job_from_table
from learner.job.settings import Job
from learner.lab import Script, run_script
from learner.lab.comparison import KINDS

LENET = Path(__file__).with_name("lenet.py")
MAX_MB = 4000
MAX_CPU_RATIO = 1.5
MEMORY_READINGS = 5  # in a run
# By the classes of an owner, with 0 for Dirichlet 0.5.
PUBLISHED_FEDAVG = {0: 0.881, 2: 0.781, 1: 0.284}
PUBLISHED_ROUNDS = 50


def job_for(owners: int) -> Job:
    """Return the default job."""
    return job_from_table({"model": {"name": "script"}, "partition": {"parts": owners}}, source="")


def plain_step_s(folder: Path, steps: int) -> float:
    """Return the CPU time of a step without gossipd."""
    variables = {"GOSSIPD_ALONE": "1", "OMP_NUM_THREADS": "1"}
    variables["GOSSIPD_SET"] = json.dumps({"steps": steps})
    command = [sys.executable, str(LENET), str(folder)]
    return float(subprocess.check_output(command, env=os.environ | variables)) / steps


def costs(folder: Path, owners: int, steps: int) -> bool:
    """Print each way's costs. Returns whether they keep the bounds."""
    script = Script(str(LENET), (str(folder),), {"steps": steps})
    run_script(Script(str(LENET), (str(folder),), {"steps": 1}), job_for(1))  # the shared import
    rows = []
    holds = True
    for way, kind in KINDS.items():
        memory_mb = [0.0]

        def read_memory(round: int, memory_mb: list[float] = memory_mb) -> None:
            if round % max(1, steps // 10 // MEMORY_READINGS) == 0:
                with contextlib.suppress(OSError):
                    memory_mb.append(sum(map(pss_mb, {os.getpid(), *descendants(os.getpid())})))

        steps_s = owners * steps * plain_step_s(folder, steps)
        began_s = time.monotonic()
        cpu_before_s = tree_cpu_s([os.getpid()])
        outcome = run_script(
            script,
            job_for(owners),
            kind=kind,
            at_once=usable_cores(),
            evaluations=1,
            on_round=read_memory,
        )
        ratio = (tree_cpu_s([os.getpid()]) - cpu_before_s) / steps_s
        seconds = time.monotonic() - began_s
        holds &= ratio <= MAX_CPU_RATIO and max(memory_mb) <= MAX_MB
        memory = f"{max(memory_mb):.0f} MB"
        rows.append((way, percent(outcome.accuracy), memory, f"{ratio:.2f}", f"{seconds:.0f} s"))
    print(table(("WAY", "ACCURACY", "MEMORY", "CPU / STEPS", "TIME"), rows))
    return holds


def niid(folder: Path, steps: int, splits: list[int]) -> None:
    """Print the default's last accuracy for each split."""
    rows = []
    for classes in splits:
        script = Script(str(LENET), (str(folder),), {"steps": steps, "classes": classes})
        outcome = run_script(script, job_for(10), at_once=usable_cores(), evaluations=1)
        assert outcome.first_weights is not None
        fedavg_bytes = PUBLISHED_ROUNDS * outcome.first_weights.nbytes
        split = f"{classes} of 10 classes" if classes else "Dirichlet 0.5"
        accuracies = (
            outcome.error or percent(outcome.accuracy),
            percent(PUBLISHED_FEDAVG[classes]),
        )
        rows.append((split, *accuracies, size(outcome.bytes_sent), size(fedavg_bytes)))
    print(table(("SPLIT", "GOSSIPD", "FEDAVG", "SENT", "FEDAVG SENT"), rows))


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.trial",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("part", choices=("costs", "niid"))
    parser.add_argument("--data", type=Path, default=Path(), metavar="DIR")
    parser.add_argument("--fashion", type=Path, default=Path("/usr/share/datasets/fashion-mnist"))
    parser.add_argument("--owners", type=int, default=32, help="of costs")
    parser.add_argument("--steps", type=int, help="default: 300 for costs, and 4,700 for niid")
    parser.add_argument(
        "--classes", nargs="+", type=int, choices=PUBLISHED_FEDAVG, help="of niid; 0: Dirichlet"
    )
    given = parser.parse_args(argv)
    print(machine(), file=sys.stderr)
    if given.part == "niid":
        niid(given.fashion.resolve(), given.steps or 4700, given.classes or list(PUBLISHED_FEDAVG))
        return 0
    mnist = given.data.resolve() / "MNIST" / "raw"
    return 0 if costs(mnist, given.owners, given.steps or 300) else 1


if __name__ == "__main__":
    sys.exit(main())
