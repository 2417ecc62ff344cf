"""One trial: its plan, its folder, and the training that gossipd's and Flower's sites share.

All processes of a trial append their events to one file, with the machine's monotonic clock. They
import no PyTorch, so a killed one is back at once.
"""

from __future__ import annotations

import json
import time
from dataclasses import asdict, dataclass
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

Weights = NDArray[np.float32]

SITES = ("steady", "slow", "hanging", "killed")
SLOWDOWN = 10
LOCAL_STEPS = 10  # the default of a job, like the batch size
BATCH_SIZE = 32
LEARNING_RATE = 0.1
CLASSES = 10
DIRICHLET = 0.1  # "very unequal classes" in all measurements
TEST_RECORDS = 600  # a third, so that one point of accuracy is six records
POLL_S = 0.05


@dataclass(frozen=True)
class Plan:
    """What happens in a trial. `round_s` is gossipd's setting, `timeout_s` Flower's; 0 is off."""

    seed: int = 0
    rounds: int = 50
    step_s: float = 0.02
    hang_s: float = 30.0
    round_s: float = 0.0
    timeout_s: float = 0.0

    @property
    def hang_at_s(self) -> float:
        """When the hang begins: early, so that it lies on the way to the target."""
        return self.hang_s / 3

    @property
    def kill_at_s(self) -> float:
        """When a script is killed: soon after the hang."""
        return self.hang_s * 1.5

    @property
    def return_at_s(self) -> float:
        """When the killed script is started again."""
        return self.kill_at_s + self.hang_s / 3


@dataclass(frozen=True)
class Event:
    """A `step` or a `fault` of `value` seconds has ended, a `model` has the accuracy `value`, or a
    process is `ready` or at its `end`."""

    site: str
    kind: str
    at: float
    value: float


class Trial:
    """A folder that `create_trial` has filled."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.plan = Plan(**json.loads((folder / "plan.json").read_text()))
        with np.load(folder / "data.npz") as data:
            self.data = dict(data)

    def first_weights(self) -> Weights:
        """Return an untrained linear model, [inputs, classes]."""
        return np.zeros((self.data["x"].shape[1], CLASSES), np.float32)

    def record(self, site: str, kind: str, value: float = 0.0) -> None:
        """Append an event that happens now."""
        with (self.folder / "events").open("a") as file:
            file.write(json.dumps([site, kind, time.monotonic(), value]) + "\n")

    def record_model(self, site: str, weights: Weights) -> None:
        """Append the accuracy of a model on the test records, in per cent."""
        rows = self.data["test"]
        is_right = (self.data["x"][rows] @ weights).argmax(axis=1) == self.data["y"][rows]
        self.record(site, "model", 100 * float(is_right.mean()))

    def events(self) -> list[Event]:
        """Read the events whose lines are complete."""
        lines = (self.folder / "events").read_text().split("\n")[:-1]
        return [Event(*json.loads(line)) for line in lines]

    def begin(self) -> None:
        """Let the processes train."""
        (self.folder / "begun").touch()

    def await_beginning(self, site: str) -> None:
        """Wait for `begin`, so that no process is still importing while others are measured."""
        self.record(site, "ready")
        while not (self.folder / "begun").exists():
            time.sleep(POLL_S)


class Site:
    """Trains on one site's records, at that site's speed."""

    def __init__(self, trial: Trial, name: str) -> None:
        self.rows = trial.data[name]
        self._trial = trial
        self._name = name
        self._rng = np.random.default_rng([trial.plan.seed, SITES.index(name)])
        self._step_s = trial.plan.step_s * (SLOWDOWN if name == "slow" else 1)
        self._hang_at = time.monotonic() + trial.plan.hang_at_s if name == "hanging" else None

    def step(self, weights: Weights) -> None:
        """Take one step of SGD on the cross-entropy, in place."""
        trial = self._trial
        if self._hang_at is not None and time.monotonic() > self._hang_at:
            self._hang_at = None
            time.sleep(trial.plan.hang_s)
            trial.record(self._name, "fault", trial.plan.hang_s)
        began = time.monotonic()
        batch = self._rng.choice(self.rows, BATCH_SIZE)
        x = trial.data["x"][batch]
        logits = x @ weights
        errors = np.exp(logits - logits.max(axis=1, keepdims=True))
        errors /= errors.sum(axis=1, keepdims=True)
        errors[np.arange(BATCH_SIZE), trial.data["y"][batch]] -= 1
        weights -= LEARNING_RATE * x.T @ errors / BATCH_SIZE
        time.sleep(max(0.0, began + self._step_s - time.monotonic()))
        trial.record(self._name, "step", time.monotonic() - began)


def create_trial(folder: Path, plan: Plan) -> Trial:
    """Write the plan, and split the digits by its seed."""
    from sklearn.datasets import load_digits  # slow, and the sites do not need it

    pixels, y = load_digits(return_X_y=True)
    x = np.column_stack([pixels / 16, np.ones(len(y))]).astype(np.float32)
    rng = np.random.default_rng(plan.seed)
    test, train = np.split(rng.permutation(len(y)), [TEST_RECORDS])
    while True:
        shares = rng.dirichlet([DIRICHLET] * len(SITES), CLASSES)
        owners = np.array([rng.choice(SITES, p=shares[label]) for label in y[train]])
        parts = {site: train[owners == site] for site in SITES}
        if min(map(len, parts.values())) >= BATCH_SIZE:
            break
    np.savez(folder / "data.npz", x=x, y=y, test=test, **parts)
    (folder / "plan.json").write_text(json.dumps(asdict(plan)))
    (folder / "events").touch()
    return Trial(folder)
