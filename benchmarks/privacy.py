"""What private training costs, and what it protects: MNIST, 16 owners with 400 records each.

    python -m benchmarks.privacy [CHECK …] [--data-dir DIR] [--seeds N] [--rounds N] [--json]

Checks, each with its bound:
- head: accuracy at ε = 3 of a head on a frozen body, against the same without privacy;
- records: the same with 50 to 3,000 records each, at ε = 1, 3 and 8; one seed, no bound;
- mlp: accuracy at ε = 3 of a whole MLP with 50,890 weights;
- images: the share of training images that a neighbour reads from the messages of single steps;
- meter: for how many owners the meter notices unprotected training;
- liars: what two sign-flipping neighbours cost the rule nna, with private training;
- time: the time of a step, against one without privacy; no bound.

DIR has MNIST where torchvision finds it. The head needs examples/frozen_body/digit_body.safetensors
(`python examples/frozen_body/digit_body.py`). Exit code 1 if a bound is missed.
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
import tempfile
import time
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy
import torch
from torch import Tensor

from learner.data import dataset as data
from learner.data.dataset import Dataset
from learner.data.read_ahead import in_order
from learner.job.reading import job_from_table
from learner.job.settings import Data, Job, Model
from learner.lab.liars import Liars
from learner.lab.rounds import Lockstep
from learner.lab.run import build, peer_samples, run
from learner.model import networks
from learner.model.vector import Layout
from learner.training.assembly import many_peers
from learner.training.leaks import Leaks

BODY = Path(__file__).parents[1] / "examples" / "frozen_body"
OWNERS, RECORDS, SEEDS, ROUNDS = 16, 400, 3, 30
MLP = {"name": "mlp", "options": {"hidden": [64]}}
HEAD = {"name": "linear"}  # on the frozen body's features
PRIVATE = {"mechanism": "records", "epsilon": 3.0, "settle": 5}
# A neighbour has read an image if its guess correlates so much with it.
READ = 0.95


@dataclass(frozen=True, slots=True)
class Setup:
    """Where MNIST is, and how much a check trains. The meter trains twice the `rounds`."""

    data_dir: str
    seeds: range
    rounds: int


def job(
    model: dict[str, Any],
    *,
    seed: int = 1,
    rounds: int = ROUNDS,
    records: int = RECORDS,
    **sections: Any,
) -> Job:
    """A job for OWNERS with so many `records` each."""
    table = {
        "seed": seed,
        "algorithm": "dpsgd",
        "model": model,
        "data": {"source": "mnist"},
        "partition": {
            "kind": "ratios", "parts": OWNERS, "ratios": [[1] * 10] * OWNERS,
            "fractions": [records / 60_000] * OWNERS,
        },
        "optimizer": {"lr": 1.0, "momentum": 0.0},
        "training": {"rounds": rounds, "local_steps": 5, "batch_size": records // 5},
        **sections,
    }  # fmt: skip
    table["training"]["evaluate_every"] = rounds
    return job_from_table(table, source="benchmarks.privacy")


def accuracy(wanted: Job, data_dir: str, liars: Liars = Liars()) -> float:  # noqa: B008 (frozen)
    """The mean accuracy of the owners' models, a percentage."""
    outcome = run(wanted, data_dir=data_dir, threads=torch.get_num_threads(), liars=liars)
    if outcome.error:
        raise RuntimeError(outcome.error)
    return 100 * outcome.accuracy


@contextmanager
def features(data_dir: str) -> Iterator[dict[str, str]]:
    """The data of a job whose model is the head alone: what the frozen body makes of each image is
    computed once."""
    images = data.load(Data("mnist"), "", data_dir, 1)
    model = networks.build(Model("digit_body:make", trained="head"), (1, 28, 28), 10, 1)
    body = next(model.children()).eval()
    with torch.no_grad():
        x, x_test = (
            torch.cat([body(part) for part in in_order(inputs, 500)]).numpy()
            for inputs in (images.x_train, images.x_test)
        )
    y, y_test = images.y_train.numpy(), images.y_test.numpy()
    with tempfile.TemporaryDirectory() as folder:
        numpy.savez(f"{folder}/features.npz", x=x, y=y, x_test=x_test, y_test=y_test)
        yield {"source": f"npz:{folder}/features.npz"}


def head(setup: Setup) -> dict[str, float]:
    """Accuracy with and without privacy."""
    optimizer = {"lr": 0.2, "momentum": 0.9}
    with features(setup.data_dir) as found:
        head_job = partial(job, HEAD, rounds=setup.rounds, data=found)
        private = [accuracy(head_job(seed=s, privacy=PRIVATE), "") for s in setup.seeds]
        plain = [accuracy(head_job(seed=s, optimizer=optimizer), "") for s in setup.seeds]
    cost = statistics.mean(plain) - statistics.mean(private)
    return {**spread("private", private), **spread("plain", plain), "points lost": cost}


def by_records(setup: Setup) -> dict[str, float]:
    """Accuracy of the head by each owner's number of records, and by ε."""
    ways: dict[str, dict[str, Any]] = {
        **{
            f"ε {epsilon:g}": {"privacy": PRIVATE | {"epsilon": epsilon}}
            for epsilon in (1.0, 3.0, 8.0)
        },
        "plain": {"optimizer": {"lr": 0.2, "momentum": 0.9}},
    }
    with features(setup.data_dir) as found:
        head_job = partial(job, HEAD, rounds=setup.rounds, data=found)
        return {
            f"{records} {name}": accuracy(head_job(records=records, **way), "")
            for records in (50, 100, 200, 400, 1000, 3000)
            for name, way in ways.items()
        }


def mlp(setup: Setup) -> dict[str, float]:
    """Accuracy with privacy."""
    optimizer = {"lr": 0.5, "momentum": 0.0}
    jobs = [
        job(MLP, seed=seed, rounds=setup.rounds, privacy=PRIVATE, optimizer=optimizer)
        for seed in setup.seeds
    ]
    return spread("private", [accuracy(one, setup.data_dir) for one in jobs])


def liars(setup: Setup) -> dict[str, float]:
    """Accuracy among honest owners, and with two liars among six neighbours."""
    rule, attack = {"liars": 2, "rule": "nna"}, Liars(each=2, attack="SignFlipping")
    honest, attacked = [], []
    with features(setup.data_dir) as found:
        head_job = partial(job, HEAD, rounds=setup.rounds, data=found)
        for s in setup.seeds:
            honest.append(accuracy(head_job(seed=s, privacy=PRIVATE), ""))
            robust = head_job(seed=s, privacy=PRIVATE, robust=rule)
            attacked.append(accuracy(robust, "", attack))
    cost = statistics.mean(honest) - statistics.mean(attacked)
    return {**spread("honest", honest), **spread("attacked", attacked), "points lost": cost}


def images(setup: Setup) -> dict[str, float]:
    """The percentage of images that are read from single steps with 8 records."""
    training = {"rounds": setup.rounds, "local_steps": 1, "batch_size": 8}
    optimizer = {"lr": 0.1, "momentum": 0.0}
    plain = job(MLP, training=training, optimizer=optimizer)
    private = job(MLP, training=training, optimizer=optimizer, privacy=PRIVATE | {"settle": 0})
    return {
        "plain, read": share_read(plain, setup.data_dir),
        "private, read": share_read(private, setup.data_dir),
    }


def share_read(wanted: Job, data_dir: str) -> float:
    """The percentage of the images in all steps that are in the change of a model."""
    dataset = data.load(wanted.data, "", data_dir, wanted.seed)
    assert isinstance(dataset.x_train, Tensor)
    (trainer,) = many_peers(wanted, dataset, peer_samples(wanted, dataset))
    watched = trainer.compute = Watched(trainer.compute)
    read = total = 0
    for number in range(1, wanted.training.rounds + 1):
        before = trainer.x.clone()
        trainer.begin(number)
        trainer.run(1)
        steps = trainer.layout.stacked(before - trainer.x)
        for owner, batch in enumerate(watched.batches):
            guesses = steps["1.weight"][owner] / steps["1.bias"][owner][:, None]
            read += recognised(guesses, dataset.x_train[batch].flatten(1))
            total += len(batch)
    return 100 * read / total


class Watched:
    """A Computation that tells which records a step took."""

    def __init__(self, compute: Any) -> None:
        self._compute = compute
        self.batches: Sequence[Tensor] = ()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._compute, name)

    def gradients_and_losses(self, x: Tensor, batches: Sequence[Tensor]) -> tuple[Tensor, Tensor]:
        self.batches = batches
        found: tuple[Tensor, Tensor] = self._compute.gradients_and_losses(x, batches)
        return found


def recognised(guesses: Tensor, originals: Tensor) -> int:
    """How many of the originals, float [b, d], are among the guesses, float [g, d]: if one image
    alone excites a neuron, the gradient of its weights is the image times that of its bias."""
    usable = guesses[torch.isfinite(guesses).all(1)]
    if not len(usable) or not len(originals):
        return 0
    a, b = (x - x.mean(1, keepdim=True) for x in (usable, originals))
    a, b = (x / x.norm(dim=1, keepdim=True).clamp(min=1e-9) for x in (a, b))
    return int(((a @ b.T).amax(0) > READ).sum())


def meter(setup: Setup) -> dict[str, float]:
    """The percentage of owners whose meter is above 55 after unprotected training, and
    the mean of the meters."""
    guesses: list[float] = []
    data_dir, rounds = setup.data_dir, 2 * setup.rounds
    for seed in setup.seeds:
        training = {"rounds": rounds, "local_steps": 10, "batch_size": 32}
        optimizer = {"lr": 0.05, "momentum": 0.9}
        wanted = job(MLP, seed=seed, training=training, optimizer=optimizer)
        peers = build(wanted, data_dir=data_dir)
        assert isinstance(peers, Lockstep)
        dataset: Dataset = data.load(wanted.data, "", data_dir, wanted.seed)
        model = networks.build(wanted.model, dataset.input_shape, dataset.classes, wanted.seed)
        layout = Layout.of(model)
        leaks = [Leaks(wanted, dataset, owner) for owner in range(OWNERS)]
        for number in range(1, rounds + 1):
            peers.keeps_local = (rounds - number) % 10 == 0
            peers.step()
            for owner, one in enumerate(leaks) if peers.keeps_local else ():
                assert peers.local is not None
                layout.assign(model, peers.local[owner])
                one.measure(model, is_mixed=False)
                layout.assign(model, peers.x[owner])
                result = one.measure(model, is_mixed=True)
                if number == rounds and result is not None:
                    guesses.append(100 * result.right)
    noticed = 100 * sum(guess > 55 for guess in guesses) / len(guesses)
    return {"owners above 55": noticed, **spread("meter", guesses)}


def step_time(setup: Setup) -> dict[str, float]:
    """The time of a private step relative to a plain one: stacked MLPs, and one CNN."""
    found: dict[str, float] = {}
    torch.set_num_threads(1)
    for name, model in (("mlp", MLP), ("cnn", {"name": "cnn"})):
        training = {"rounds": 30, "local_steps": 5, "batch_size": 32}
        plain = job(model, training=training)
        private = job(model, training=training, privacy=PRIVATE)
        dataset = data.load(plain.data, "", setup.data_dir, 1)
        parts = peer_samples(plain, dataset)[: OWNERS if name == "mlp" else 1]
        trainers = [many_peers(one, dataset, parts)[0] for one in (plain, private)]
        for trainer in trainers:
            trainer.run(2)
        times: tuple[list[float], list[float]] = [], []
        for _ in range(30 if name == "mlp" else 10):
            for trainer, taken in zip(trainers, times, strict=True):
                began = time.perf_counter()
                trainer.run(1)
                taken.append(time.perf_counter() - began)
        slow, fast = statistics.median(times[1]), statistics.median(times[0])
        found |= {f"{name}, ms": 1000 * slow, f"{name}, times as long": slow / fast}
    return found


def spread(name: str, values: list[float]) -> dict[str, float]:
    """Mean and standard deviation."""
    deviation = statistics.stdev(values) if len(values) > 1 else 0.0
    return {name: statistics.mean(values), f"{name} ±": deviation}


# By check: how to measure it, and the figures with their bounds (at most, if negative: at least).
CHECKS: dict[str, tuple[Callable[[Setup], dict[str, float]], dict[str, float]]] = {
    "head": (head, {"points lost": 2.0}),
    "records": (by_records, {}),
    "mlp": (mlp, {"private": -82.0}),
    "images": (images, {"plain, read": -60.0, "private, read": 0.0}),
    "meter": (meter, {"owners above 55": -90.0}),
    "liars": (liars, {"points lost": 1.5}),
    "time": (step_time, {}),
}


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.privacy",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("checks", nargs="*", metavar="CHECK", help=", ".join(CHECKS))
    parser.add_argument("--data-dir", default="", help="where torchvision finds MNIST")
    parser.add_argument(
        "--seeds", type=int, default=SEEDS, help=f"number of seeds (default {SEEDS})"
    )
    parser.add_argument("--rounds", type=int, default=ROUNDS, help=f"of a run (default {ROUNDS})")
    parser.add_argument("--json", action="store_true", help="print JSON")
    chosen = parser.parse_args(arguments)
    if unknown := set(chosen.checks) - CHECKS.keys():
        parser.error(f"unknown: {', '.join(sorted(unknown))}; known: {', '.join(CHECKS)}")
    warnings.filterwarnings("ignore", module="opacus")
    sys.path.insert(0, str(BODY))
    setup, missed = Setup(chosen.data_dir, range(1, chosen.seeds + 1), chosen.rounds), False
    for name in chosen.checks or CHECKS:
        measure, bounds = CHECKS[name]
        began = time.perf_counter()
        figures = measure(setup)
        wrong = [key for key, bound in bounds.items() if not within(figures[key], bound)]
        missed |= bool(wrong)
        if chosen.json:
            print(json.dumps({"check": name, "figures": figures, "missed": wrong}), flush=True)
            continue
        text = ", ".join(f"{key} {value:.2f}" for key, value in figures.items())
        seconds = time.perf_counter() - began
        print(f"{name}: {text} ({seconds:.0f} s){' MISSED' if wrong else ''}", flush=True)
    return int(missed)


def within(value: float, bound: float) -> bool:
    """Whether a figure keeps its bound."""
    return value >= -bound if bound < 0 else value <= bound


if __name__ == "__main__":
    sys.exit(main())
