"""The baseline without any communication, as a program.

    python -m learner.lab.alone --job FILE.json --parts 0,1,2

This trains a model on each given part by itself, with the job's algorithm and number of rounds. It
prints the held-out accuracies as one JSON object.
"""

from __future__ import annotations

import argparse
import json
import math
import sys
import time
from pathlib import Path

from learner.algorithms import build
from learner.algorithms.finishing import finish
from learner.data import dataset as data
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job
from learner.schema import SchemaError
from learner.training.assembly import one_peer


def main(arguments: list[str] | None = None) -> int:
    """Run the command line. Returns the exit status: 0, or 1 with the reason on standard error."""
    parser = argparse.ArgumentParser(
        prog="learner.lab.alone", description="train each part without gossip"
    )
    parser.add_argument("--job", type=Path, required=True, help="the job as JSON")
    parser.add_argument("--parts", type=_parts, required=True, help="zero-based, as in 0,1,2")
    parser.add_argument("--data-dir", default="", help="where torchvision's data sets lie")
    options = parser.parse_args(arguments)
    try:
        job = job_from_json(
            options.job.read_text(encoding="utf-8"),
            source=str(options.job),
            limit=MAX_WHOLE_JOB_BYTES,
        )
        print(json.dumps(report(job, options.parts, options.data_dir)))
    except (LearnerError, SchemaError, OSError) as error:
        print(error, file=sys.stderr)
        return 1
    return 0


def report(job: Job, parts: list[int], data_dir: str) -> dict[str, object]:
    """The held-out accuracy (a fraction) of each part, their mean, and the run time in seconds."""
    started = time.perf_counter()
    dataset = data.load_job(job, "", data_dir)
    accuracy = {str(part): alone(job, dataset, part) for part in parts}
    mean = sum(accuracy.values()) / len(accuracy)
    return {"accuracy": accuracy, "mean": mean, "seconds": time.perf_counter() - started}


def alone(job: Job, dataset: Dataset, part: int) -> float:
    """Train on one part alone, and return the held-out accuracy; NaN if the task has none."""
    algorithm = build(one_peer(job, dataset, part), job)
    for round in range(1, job.training.rounds + 1):
        algorithm.trainer.begin(round, rests=job.rests(round))
        algorithm.receive(algorithm.message(round))
    finish(algorithm, job.training.rounds)
    (evaluation,) = algorithm.evaluate(dataset)
    return math.nan if evaluation.accuracy is None else evaluation.accuracy


def _parts(text: str) -> list[int]:
    return [int(word) for word in text.split(",")]


if __name__ == "__main__":
    raise SystemExit(main())
