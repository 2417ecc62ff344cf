"""Many owners' scripts in one process.

The algorithm, the mixing weights, the wire format and the merge are those of the laboratory's
`Lockstep`, and the gradients are corrected by the hook that attached scripts get. There are no
daemons, and no guard.
"""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from benchmarks.near_pooled.runs import METHODS, Run, Stress
from benchmarks.near_pooled.scripts import AnyScript, script_of
from gossipd.script.correction import GradientCorrection
from gossipd.script.optimizers import Optimizers
from gossipd.script.ranks import Ranks
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.job.settings import Job
from learner.lab import rounds
from learner.lab.conditions import Conditions
from learner.lab.planned import PlannedPeers
from learner.lab.weights import Weights
from learner.model.fragments import Ranges, put
from learner.model.vector import Layout
from learner.training.local_training import Correction, Progress


class ScriptTraining:
    """What the algorithms need of `LocalTraining`, for one script in this process."""

    def __init__(self, script: AnyScript, round_steps: int, overlap: int = 0) -> None:
        """The script takes the first `overlap` steps of a round before it gets the mixed model."""
        model = script.model
        frozen = [name for name, weight in model.named_parameters() if not weight.requires_grad]
        self.layout = Layout.of(model, constant=frozen)
        self.x = self.layout.flatten(model)[None]
        self.samples = (script.samples,)
        self.round_steps = round_steps
        self.steps_done = 0
        self._script = script
        self._overlap = overlap
        self._sent: Tensor | None = None  # with an overlap, the model after the last round's steps
        self._next_correction: memoryview | None = None
        self._correction = Correction.zeros(1, self.layout.trained)
        self._hook: GradientCorrection | None = None

        tensors = model.state_dict(keep_vars=True)
        self._tensors = [tensors[entry.name] for entry in self.layout.entries]

    def __len__(self) -> int:
        return 1

    @property
    def steps_left(self) -> int:
        return self.round_steps - self.steps_done

    def begin(self, round: int, *, rests: bool = False) -> None:
        self.steps_done = 0

    def correction_buffers(self) -> Correction:
        return self._correction

    def correct_by(self, correction: Correction | None) -> None:
        if self._hook is None:  # as in a script, the other algorithms get none
            weights = self._tensors[: self.layout.parameters]
            optimizers = Optimizers(self._script.optimizers)
            self._hook = GradientCorrection(optimizers, lambda: weights, Ranks())
        self._next_correction = None
        if correction is not None:
            both = torch.cat([correction.gradient, correction.lookahead], 1)
            self._next_correction = _memory_of(both.view(torch.uint8))

    def run(self, steps: int) -> None:
        early_steps = 0 if self._sent is None else self._overlap
        for _ in range(early_steps):
            self._script.step()
        if self._sent is not None:
            self._add_mixing(self._sent)
        if self._hook is not None:
            self._hook.begin_turn(self._next_correction)
        for _ in range(steps - early_steps):
            self._script.step()
        self.steps_done += steps
        for tensor, part in zip(self._tensors, self.layout.parts(self.x[0]), strict=True):
            part.copy_(tensor.detach().view_as(part))
        self._sent = self.x.clone() if self._overlap else None

    def _add_mixing(self, sent: Tensor) -> None:
        """As in a script, the parameters get the difference, and the buffers are replaced."""
        layout = self.layout
        rows = zip(self._tensors, layout.parts(self.x[0]), layout.parts(sent[0]), strict=True)
        for index, (tensor, mixed, before) in enumerate(rows):
            if index < layout.parameters:
                tensor.detach().add_((mixed - before).view_as(tensor))
            else:
                tensor.detach().copy_(mixed.view_as(tensor))

    def take_mean_gradient(self) -> Tensor | None:
        assert self._hook is not None
        mean = torch.empty(1, self.layout.trained)
        return mean if self._hook.write_mean(_memory_of(mean)) else None

    def put(self, x: Tensor, ranges: Ranges | None = None) -> None:
        put(self.x, ranges or (slice(0, self.layout.dimension),), x)
        if self._sent is None:
            self.load()

    def load(self) -> None:
        """Give the script the model `x`."""
        for tensor, part in zip(self._tensors, self.layout.parts(self.x[0]), strict=True):
            tensor.detach().copy_(part.view_as(tensor))

    def take_progress(self) -> Progress:
        return Progress(None, self.steps_done)

    def check(self) -> None:
        if not self.x.isfinite().all():
            raise LearnerError("model", "training has diverged")


def _memory_of(tensor: Tensor) -> memoryview:
    return tensor.contiguous().numpy().data.cast("B")


def simulate(run: Run, data: Path) -> float | None:
    """Train, and return the score of the final model; None if training has diverged."""
    count = 1 if run.method == "pooled" else run.owners
    scripts = [script_of(run, data, owner) for owner in range(count)]
    training = {"rounds": run.rounds, "local_steps": run.local_steps}
    table = {"model": {"name": "script"}, "seed": run.seed, "training": training}
    stress = run.conditions if run.method.startswith("scaffold") else Stress()
    table["plan"] = {"bits": stress.bits}
    job = job_from_table(table | METHODS[run.method], source=run.method)
    leaving = random.Random(run.seed).sample(
        range(count), int(run.conditions.leaving_share * count)
    )
    leaves = tuple((job.training.rounds // 5 + 1, owner) for owner in leaving)

    trainers = [ScriptTraining(script, run.local_steps, stress.overlap) for script in scripts]
    peers = _peers(job, trainers, Conditions(leaves=leaves), stress)
    try:
        for _ in range(job.training.rounds):
            peers.step()
        peers.finish()
    except LearnerError as error:
        if error.kind != "model":
            raise
        return None
    peers.merge()
    trainers[peers.present[0]].load()
    return scripts[peers.present[0]].score()


def _peers(
    job: Job, trainers: list[Any], conditions: Conditions, stress: Stress
) -> rounds.Lockstep:
    """The laboratory's peers, with the scripts in the place of its built-in trainers."""
    parts = [torch.arange(trainer.samples[0]) for trainer in trainers]
    weights = Weights(job, len(trainers), seed=str(job.seed))
    empty = torch.empty(0)
    no_records = Dataset(empty, empty, empty, empty, classes=0)
    if stress.bits:
        bits = [stress.bits] * (len(trainers) - 1) + [stress.bits / stress.slowness]
        return PlannedPeers(
            job,
            no_records,
            parts,
            weights=weights,
            conditions=conditions,
            trainers=trainers,
            bits=bits,
        )
    return rounds.Lockstep(
        job, no_records, parts, weights=weights, conditions=conditions, trainers=trainers
    )
