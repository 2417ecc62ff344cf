"""How long does a peer take to load a large table, beside another version of gossipd?

    python -m benchmarks.tables.speed [--rows N] [--runs N] [--only JOB …] [--against COMMIT]

The table is invented: a patient's number, 12 measurements with gaps, two categories, a yes/no, and
the outcome. The figure is the CPU seconds from the file to the split data set, the least of several
runs, each in a new process. The other version is a `COMMIT` of this repository.

Exit code 0 if, with the same columns, this version is not slower than the other.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import numpy
import pyarrow
from pyarrow import csv

HERE = Path(__file__).parents[2]
MEASUREMENTS, WARDS = 12, ["east", "north", "south", "west"]
# Works in every version since protocol 17.
LOAD = """
import json, resource, sys, time
import pyarrow.csv
from learner.data import dataset
from learner.job.reading import job_from_table
data = job_from_table({"data": json.loads(sys.argv[2])}, source="the job").data
begin = time.process_time()
dataset.load(data, "csv:" + sys.argv[1], "", 1)
print(time.process_time() - begin, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 2**20)
"""


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.tables.speed",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rows", type=int, default=5_000_000, help="default 5,000,000")
    parser.add_argument("--runs", type=int, default=4, help="default 4")
    parser.add_argument("--only", nargs="+", choices=jobs(), default=list(jobs()), metavar="JOB")
    parser.add_argument("--against", metavar="COMMIT")
    given = parser.parse_args(arguments)
    cases = {name: (HERE, data) for name, data in jobs().items() if name in given.only}
    found: dict[str, list[tuple[float, float]]] = {}
    with tempfile.TemporaryDirectory() as folder:
        if given.against:
            files = subprocess.check_output(["git", "archive", given.against], cwd=HERE)
            subprocess.run(["tar", "-x"], input=files, cwd=folder, check=True)
            cases["the other version"] = Path(folder), jobs()["stored job"]
        write(file := Path(folder, "ward.csv"), given.rows)
        print(f"{given.rows:,} rows, {file.stat().st_size / 1e6:,.0f} MB")
        for run in range(given.runs):
            # In both orders: a process gets memory faster just after another one has freed it.
            for name, (source, data) in [*cases.items()][:: -1 if run % 2 else 1]:
                found.setdefault(name, []).append(load(source, file, data))
    seconds = {name: min(runs)[0] for name, runs in found.items()}
    for name, runs in found.items():
        span = f"{seconds[name]:6.2f} CPU s (at most {max(runs)[0]:.2f})"
        print(f"{name:28}{span}{min(runs)[1]:6.1f} GiB")
    slowest = max(seconds.get(name, 0.0) for name in ("stored job", "split by digests"))
    return int(slowest > seconds.get("the other version", slowest))


def jobs() -> dict[str, dict[str, Any]]:
    """The section `data` of some jobs for the table."""
    numbers = {f"m{n}": {"typical": 50, "spread": 10} for n in range(MEASUREMENTS)}
    columns = numbers | {
        "patient": {"kind": "left out"},
        "ward": {"kind": "category", "values": WARDS},
        "sex": {"kind": "category", "values": ["f", "m"]},
        "smoker": {"kind": "yes/no"},
        "outcome": {"kind": "category", "values": ["home", "transfer"], "predict": True},
    }
    flagged = columns | {name: {**column, "flag": True} for name, column in numbers.items()}
    return {
        "stored job": {"columns": columns},
        "split by digests": {"columns": columns, "preparation": 3},
        "and flags, as init drafts": {"columns": flagged, "preparation": 3},
        "and groups": {"columns": flagged | {"patient": {"kind": "group"}}, "preparation": 3},
    }


def write(file: Path, rows: int) -> None:
    """The invented table."""
    random = numpy.random.default_rng(1)
    columns = {"patient": pyarrow.array(random.integers(1, rows // 2, rows))}
    for n in range(MEASUREMENTS):
        values = random.normal(50, 10, rows).round(n % 3)
        columns[f"m{n}"] = pyarrow.array(values, mask=random.random(rows) < 0.05 * (n % 2))
    texts = {"ward": WARDS, "sex": ["f", "m"], "smoker": ["no", "yes"]}
    for name, words in (texts | {"outcome": ["home", "transfer"]}).items():
        columns[name] = pyarrow.array(words).take(random.integers(0, len(words), rows))
    csv.write_csv(pyarrow.table(columns), file, csv.WriteOptions(quoting_style="none"))


def load(source: Path, file: Path, data: dict[str, Any]) -> tuple[float, float]:
    """The CPU seconds and the peak memory in GiB of the version in the folder `source`."""
    done = subprocess.run(
        [sys.executable, "-c", LOAD, str(file), json.dumps(data)],
        cwd=source,
        env={**os.environ, "OMP_NUM_THREADS": "1"},
        stdout=subprocess.PIPE,
        check=True,
    )
    seconds, memory = map(float, done.stdout.split())
    return seconds, memory


if __name__ == "__main__":
    sys.exit(main())
