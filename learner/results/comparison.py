"""Compare the joint model with one that this owner trains alone: `gossipctl compare` starts this.

    python -m learner.results.comparison FOLDER SECONDS

FOLDER has the joint model, as the daemon wrote it, and the best one that was kept. Two others are
trained on this peer's own data: one from the beginning, with as many steps as the joint model had
here, and one from the joint model (`at home`). All are evaluated on the same held-out records.
Prints one JSON object.

Rules kept here:
- of each model the best state counts, by the figure that is shown, because that is what an owner
  would keep;
- before the first joint round there is only the model of this owner's data: a first trial;
- training takes SECONDS at most, at low priority. What did not fit is said;
- figures come with their 95 % interval, and models are compared record by record: a difference
  counts if its interval does not contain 0.
"""

from __future__ import annotations

import json
import math
import os
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from gossipd.tasks.metrics import is_larger_better
from learner import algorithms
from learner.data import dataset as data
from learner.data.dataset import Dataset
from learner.data.read_ahead import in_order
from learner.errors import LearnerError
from learner.job.reading import MAX_WHOLE_JOB_BYTES, job_from_json
from learner.job.settings import Job, Privacy
from learner.job.tables.columns import Own
from learner.model import model_file
from learner.schema import SchemaError
from learner.training.assembly import one_peer
from learner.training.objective import Objective
from learner.training.trainer import Trainer

# The model that is taken home trains this share of the job's rounds, with this share of its rate.
HOME_ROUNDS, HOME_RATE = 0.1, 0.1
LOOKS = 20  # evaluations of a model while it trains
BEST = "best.safetensors"
PORTION = 256  # records that are evaluated at a time
SURE = 1.96  # standard errors of a 95 % interval
ALONE, TOGETHER, AT_HOME = "alone", "together", "at home"


def main(folder: str, limit_s: str) -> int:
    """Returns the exit status: 0, or 1 with the reason on standard error."""
    os.nice(19)  # the learner goes first
    torch.set_num_threads(1)
    try:
        print(json.dumps(compared(Path(folder), float(limit_s))))
    except (LearnerError, SchemaError, OSError) as error:
        print(error, file=sys.stderr)
        return 1
    return 0


def compared(folder: Path, limit_s: float) -> dict[str, Any]:
    """The figures of the three models, in total and by class; `last` is that of the last joint
    model, if an earlier one was better and counts. Raises LearnerError."""
    about = json.loads((folder / "about.json").read_text())
    job = job_from_json(about["job"], source="the job", limit=MAX_WHOLE_JOB_BYTES)
    if job.trains_script:
        raise LearnerError(
            "job", "the job trains a script, so say which one: gossipctl compare train.py",
        )  # fmt: skip
    if about["source"]:
        job = replace(job, partition=replace(job.partition, kind="none"))
    # These models stay on this machine, so they need no privacy.
    job = replace(job, privacy=Privacy())
    dataset = data.load(job.data, about["source"], about["data_dir"], job.seed, Own(**about["own"]))
    if not len(dataset.y_test):
        raise LearnerError("data", "there are no held-out records to compare models on")
    began, part = time.monotonic(), about["part"] or 0
    values, effort, last = {}, {}, None
    if trained := about["round"]:
        home_job, rounds = _at_home(job), math.ceil(HOME_ROUNDS * trained)
        home = one_peer(home_job, dataset, part)
        values[TOGETHER], of_last = _joint(folder, home, dataset, job)
        last = None if of_last is values[TOGETHER] else _mean(of_last)
        at_home, done = _train(home, home_job, dataset, rounds, began + limit_s / 4)
        values[AT_HOME] = _better(values[TOGETHER], at_home, job)
        effort[AT_HOME] = [done, rounds]
    rounds = trained or job.training.rounds
    alone = one_peer(job, dataset, part)
    values[ALONE], done = _train(alone, job, dataset, rounds, began + limit_s)
    effort[ALONE] = [done, rounds]
    return {
        "figure": job.data.task.main_metric,
        "records": len(dataset.y_test),
        "round": about["round"],
        "all": {name: _mean(of_model) for name, of_model in values.items()},
        "last": last,
        "gains": {name: _mean(values[name] - values[ALONE]) for name in values.keys() - {ALONE}},
        "classes": _by_class(values, dataset) if job.data.task.has_classes else [],
        "rounds": effort,
        "seconds": time.monotonic() - began,
    }


def _better(one: Tensor, other: Tensor, job: Job) -> Tensor:
    """Of two models, the values of the better one: the first, if they are equal."""
    sign = 1 if is_larger_better(job.data.task.main_metric) else -1
    return other if sign * float((other - one).mean()) > 0 else one


def _at_home(job: Job) -> Job:
    optimizer = replace(job.optimizer, lr=HOME_RATE * job.optimizer.lr, schedule="constant")
    return replace(job, optimizer=optimizer)


def _joint(folder: Path, trainer: Trainer, dataset: Dataset, job: Job) -> tuple[Tensor, Tensor]:
    """Put the joint model into the trainer: the last one, or the best one that this peer has kept.
    Returns what this one does, and what the last one does."""
    last = torch.frombuffer(bytearray((folder / "own.000").read_bytes()), dtype=torch.float32)
    trainer.put(last[None])
    seen = _look(trainer, dataset, job)
    if not (folder / BEST).exists():
        return seen, seen
    best = model_file.read(folder / BEST, trainer.module(), trainer.layout).vector
    trainer.put(best[None])
    kept = _look(trainer, dataset, job)
    if _better(seen, kept, job) is seen:
        trainer.put(last[None])
        return seen, seen
    return kept, seen


def _train(
    trainer: Trainer, job: Job, dataset: Dataset, rounds: int, until: float
) -> tuple[Tensor, int]:
    """Train without neighbours. Returns what its best model does, and how many rounds there was
    time for."""
    algorithm, best = algorithms.build(trainer, job), _look(trainer, dataset, job)
    for number in range(1, rounds + 1):
        if time.monotonic() > until:
            return best, number - 1
        trainer.begin(number)
        algorithm.receive(algorithm.message(number))
        trainer.check()
        if number % math.ceil(rounds / LOOKS) == 0 or number == rounds:
            best = _better(best, _look(trainer, dataset, job), job)
    return best, rounds


def _look(trainer: Trainer, dataset: Dataset, job: Job) -> Tensor:
    """The task's main metric of the trainer's model for each held-out record, float64 [n]."""
    objective, task = Objective.of(job), job.data.task
    module, found = trainer.module().eval(), []
    with torch.no_grad():
        portions = in_order(dataset.x_test, PORTION), torch.split(dataset.y_test, PORTION)
        for inputs, y in zip(*portions, strict=True):
            outputs = module(inputs)
            right = task.correct(outputs, y) if task.main_metric == "accuracy" else None
            found.append(objective.losses(outputs, y) if right is None else right)
    module.train()
    return torch.cat(found).double()


def _mean(values: Tensor) -> dict[str, float]:
    """The mean and half of its 95 % interval. One more success and failure keep the interval of a
    few equal records from vanishing."""
    count, mean = len(values), float(values.mean())
    spread = float((values - mean).square().sum()) + 0.5
    return {"mean": mean, "error": SURE * math.sqrt(spread / (count + 2) / count)}


def _by_class(found: dict[str, Tensor], dataset: Dataset) -> list[dict[str, Any]]:
    names = dataset.class_names or tuple(map(str, range(dataset.classes)))
    rows = []
    for number, name in enumerate(names):
        of_class = dataset.y_test == number
        if bool(of_class.any()):
            means = {model: float(values[of_class].mean()) for model, values in found.items()}
            rows.append({"class": name, "records": int(of_class.sum()), **means})
    return rows


if __name__ == "__main__":
    raise SystemExit(main(*sys.argv[1:]))
