"""Many owners' scripts in one process.

The algorithm, the mixing weights, the wire format and the merge are those of the laboratory's
`Lockstep`, and the gradients are corrected by the hook that attached scripts get. There are no
daemons, and no guard.
"""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy
import torch
from torch import Tensor

from benchmarks.near_pooled.runs import METHODS, STRESSES, Run, Stress
from benchmarks.near_pooled.tasks import TASKS, Script
from gossipd.script.correction import GradientCorrection
from gossipd.script.optimizers import Optimizers
from gossipd.script.ranks import Ranks
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.job.settings import Job
from learner.lab import rounds
from learner.lab.conditions import Conditions
from learner.lab.weights import Weights
from learner.model.fragments import Ranges, put
from learner.model.vector import Layout
from learner.training.local_training import Correction, Progress


class ScriptTraining:
    """What the algorithms need of `LocalTraining`, for one script in this process. The script's
    tensors are views of `x`."""

    def __init__(self, script: Script, round_steps: int) -> None:
        model = script.model
        frozen = [name for name, weight in model.named_parameters() if not weight.requires_grad]
        self.layout = Layout.of(model, constant=frozen)
        self.x = self.layout.flatten(model)[None]
        self.samples = (len(script.rows),)
        self.round_steps = round_steps
        self.steps_done = 0
        self._script = script
        self._hook: GradientCorrection | None = None

        tensors = model.state_dict(keep_vars=True)
        pieces = self.x[0].split_with_sizes([entry.values for entry in self.layout.entries])
        for entry, piece in zip(self.layout.entries, pieces, strict=True):
            tensors[entry.name].data = piece.view(entry.shape)

    def __len__(self) -> int:
        return 1

    @property
    def steps_left(self) -> int:
        return self.round_steps - self.steps_done

    def begin(self, round: int, *, rests: bool = False) -> None:
        self.steps_done = 0

    def correct_by(self, correction: Correction | None) -> None:
        if self._hook is None:  # as in a script, the other algorithms get none
            weights = self._script.weights
            optimizers = Optimizers(self._script.optimizer)
            self._hook = GradientCorrection(optimizers, lambda: weights, Ranks())
        memory = None
        if correction is not None:
            both = torch.cat([correction.gradient, correction.lookahead], 1)
            memory = _memory_of(both.view(torch.uint8))
        self._hook.begin_turn(memory)

    def run(self, steps: int) -> None:
        for _ in range(steps):
            self._script.step()
        self.steps_done += steps

    def take_mean_gradient(self) -> Tensor | None:
        assert self._hook is not None
        mean = torch.empty(1, self.layout.trained)
        return mean if self._hook.write_mean(_memory_of(mean)) else None

    def put(self, x: Tensor, ranges: Ranges | None = None) -> None:
        put(self.x, ranges or (slice(0, self.layout.dimension),), x)

    def take_progress(self) -> Progress:
        return Progress(None, self.steps_done)

    def check(self) -> None:
        if not self.x.isfinite().all():
            raise LearnerError("model", "training has diverged")


def _memory_of(tensor: Tensor) -> memoryview:
    return tensor.contiguous().numpy().data.cast("B")


def simulate(run: Run, data: Path) -> float | None:
    """Train, and return the score of the final model; None if training has diverged."""
    task = TASKS[run.task]
    records = task.load(data, run.owners, run.seed)
    if run.method == "pooled":
        task = replace(task, batch=task.batch * run.owners)
        records = replace(records, parts=[numpy.concatenate(records.parts)])
    stress = STRESSES[run.stress] if run.stress else Stress()
    scripts = [
        Script(task, records, owner, steps=run.steps, seed=run.seed, rate_factor=stress.rate_factor)
        for owner in range(len(records.parts))
    ]

    local_steps = min(stress.local_steps, run.steps)
    training = {"rounds": run.steps // local_steps, "local_steps": local_steps}
    table = {"model": {"name": "script"}, "seed": run.seed, "training": training}
    job = job_from_table(table | METHODS[run.method], source=run.method)
    leaving = random.Random(run.seed).sample(
        range(len(scripts)), int(stress.leaving_share * len(scripts))
    )
    leaves = tuple((job.training.rounds // 5 + 1, owner) for owner in leaving)

    peers = _lockstep(job, scripts, Conditions(leaves=leaves))
    try:
        for _ in range(job.training.rounds):
            peers.step()
        peers.finish()
    except LearnerError as error:
        if error.kind != "model":
            raise
        return None
    peers.merge()
    return scripts[peers.present[0]].score()


def _lockstep(job: Job, scripts: list[Script], conditions: Conditions) -> rounds.Lockstep:
    """The laboratory's peers, with the scripts in the place of its built-in trainers."""
    trainers: list[Any] = [ScriptTraining(script, job.training.local_steps) for script in scripts]
    parts = [torch.from_numpy(script.rows) for script in scripts]
    weights = Weights(job, len(scripts), seed=str(job.seed))
    empty = torch.empty(0)
    no_records = Dataset(empty, empty, empty, empty, classes=0)
    return rounds.Lockstep(
        job, no_records, parts, weights=weights, conditions=conditions, trainers=trainers
    )
