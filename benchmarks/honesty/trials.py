"""One trial: two owners train a drafted job, one compares, and fresh records tell the truth.

The learners are gossipd's own, in this process. They read and split the files, train, mix, evaluate
and export. This module takes the daemon's place: it passes their messages on, and keeps the best
model by the daemon's rule. The truth is what scikit-learn finds for the exported files.
"""

from __future__ import annotations

import json
import shutil
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy
import pyarrow
import torch
from scipy import special
from sklearn import metrics

import gossipd
from benchmarks.honesty.scenarios import TARGET, Scenario, save
from daemon.job.monitors.choice import Choice
from daemon.job.state.round_result import RoundResult
from gossipd.inputs.columns import inputs_of, read_columns, width
from gossipd.tasks.amounts import KNEE
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.results.comparison import compared
from learner.data.held_out.history import FILE
from learner.data.tables.encoding import write_inputs
from learner.job.columns import Column, OwnTable
from learner.job.reading import job_from_toml
from learner.job.settings import Job, Model, Optimizer
from learner.learner import Learner
from learner.protocol import messages

RUN = "1-0123456789abcdef"
ROUNDS, STEPS, HIDDEN = 6, 6, 32  # smaller than in a drafted job, to be cheap
FRESH = 5000  # records
MODELS = ("alone", "last", "best", "at home")
FIGURES = ("auroc", "accuracy", "r2", "loss")


@dataclass(frozen=True, slots=True)
class Trial:
    """The result of `gossipctl compare`, and the true figures of its models by name."""

    shown: dict[str, Any]
    truth: dict[str, dict[str, float]]

    @property
    def gain(self) -> float:
        """By how much the last model's main figure is truly above that of the one alone."""
        main = self.shown["main"]
        return self.truth["last"][main] - self.truth["alone"][main]


def trial(scenario: Scenario, seed: int) -> Trial:
    """Equal seeds give equal trials."""
    random = numpy.random.default_rng([seed, *scenario.name.encode()])
    with tempfile.TemporaryDirectory(prefix="honesty-") as name:
        folder, table = Path(name), scenario.table(scenario.patients, random)
        source = save(table, folder / "own.parquet")
        other = save(scenario.table(scenario.partner_patients, random), folder / "partner.parquet")
        job = _drafted(source, scenario, seed)
        owner, partner = _Site(job, source, folder / "own"), _Site(job, other, folder / "partner")
        for number in range(1, ROUNDS + 1):
            if scenario.added and number == ROUNDS // 2 + 1:
                table = pyarrow.concat_tables([table, scenario.table(scenario.added, random)])
                save(table.take(random.permutation(len(table))), folder / "own.parquet")
                owner.ask(messages.SaveCheckpoint())
                owner = _Site(job, source, folder / "own")
            sent = [site.ask(messages.RunLocal(number))[1] for site in (owner, partner)]
            for site, theirs in zip((partner, owner), sent, strict=True):
                site.ask(messages.Mix.of_whole(number, 0.5, (0.5,), senders=("other",)), theirs)
            owner.keep_best(number, folder / "best.safetensors")
        owner.ask(messages.Export(str(folder / "last.safetensors")))
        shutil.copy(folder / "own" / RUN / FILE, folder)
        about = {"job": job.to_json(), "source": source, "data_dir": "", "part": 0, "own": {}}
        (folder / "about.json").write_text(json.dumps(about | {"round": ROUNDS, "run": RUN}))
        shown = compared(folder, limit_s=600, export=True, only=FIGURES)
        x, y = as_arrays(scenario.table(FRESH, random, rows=1), job)
        known = [name for name in MODELS if name in shown["models"]]
        with torch.no_grad():
            said = {one: gossipd.load(folder / f"{one}.safetensors").network()(x) for one in known}
        return Trial(shown, {name: truth(outputs, y, job) for name, outputs in said.items()})


def _drafted(source: str, scenario: Scenario, seed: int) -> Job:
    """The job that `gossipd init` drafts, which has to find the patients' column itself. Without
    its penalty the models overfit, which is where figures are most easily too good."""
    text = draft_job(source, [TARGET], "", OwnTable(), 2)
    job = job_from_toml(text, source="job.toml")
    return replace(
        job,
        seed=seed,
        model=Model(scenario.model, {"hidden": [HIDDEN]} if scenario.model == "mlp" else {}),
        optimizer=Optimizer(lr=job.optimizer.lr),
        data=replace(job.data, holdout=scenario.holdout),
        training=replace(job.training, rounds=ROUNDS, local_steps=STEPS, passes=0),
    )


class _Site:
    """A learner that continues from its checkpoint, if it has one."""

    def __init__(self, job: Job, source: str, folder: Path) -> None:
        self._learner, self._by = Learner(), job.training.best_by
        self._choice, self._best = Choice(self._by), -numpy.inf
        self.ask(messages.Configure(job.to_json(), source, "", 0, str(folder / RUN), True, 1))

    def ask(self, command: messages.Message, payload: bytes = b"") -> tuple[Any, bytes]:
        reply, sent = self._learner.answer(command, bytearray(payload))
        if isinstance(reply, messages.Failed):
            raise RuntimeError(reply.message)
        return reply, bytes(sent)

    def keep_best(self, number: int, file: Path) -> None:
        seen, _ = self.ask(messages.Evaluate())
        result = RoundResult(number, evaluation=seen).with_halves(self._by)
        self._choice.see(result)
        score = self._choice.score(result)
        if score is not None and score > self._best:
            self._best = score
            self.ask(messages.Export(str(file), self._choice.on))


def as_arrays(table: pyarrow.Table, job: Job) -> tuple[torch.Tensor, Any]:
    """Inputs and targets, scaled as the job says."""
    columns = job.data.columns
    names = read_columns(columns)
    x = numpy.zeros((len(table), width(columns)), numpy.float32)
    ends = numpy.cumsum([inputs_of(columns[name]) for name in names])
    for name, part in zip(names, numpy.split(x, ends[:-1], 1), strict=True):
        write_inputs(part, Column(**columns[name]), table[name].to_numpy().astype(float))
    y, target = table[TARGET].to_numpy(), columns[TARGET]
    if target["kind"] != "number":
        return torch.from_numpy(x), y == "yes"
    origin = 0.0 if target.get("never_negative") else target["typical"]
    return torch.from_numpy(x), (y - origin) / target["spread"]


def truth(outputs: torch.Tensor, y: Any, job: Job) -> dict[str, float]:
    """The figures of a network's outputs for the targets of `as_arrays`, without gossipd's code."""
    target, outputs = Column(**job.data.columns[TARGET]), outputs.double()
    if target.never_negative:
        return _of_amounts(outputs[:, 0].numpy(), y)
    if target.kind == "number":
        said = outputs[:, 0].numpy()
        return {"r2": metrics.r2_score(y, said), "loss": metrics.mean_squared_error(y, said)}
    risk = outputs.softmax(1)[:, list(target.classes).index("yes")].numpy()
    return {
        "auroc": float(metrics.roc_auc_score(y, risk)),
        "accuracy": float(((risk > 0.5) == y).mean()),
        "loss": float(-numpy.log(numpy.where(y, risk, 1 - risk)).mean()),
    }


def _of_amounts(outputs: Any, y: Any) -> dict[str, float]:
    """The deviance is twice the integral of (y − t) / min(t / KNEE, 1), from the answer to y."""

    def integral(t: Any) -> Any:
        below, above = numpy.minimum(t, KNEE), numpy.maximum(t, KNEE)
        return KNEE * (special.xlogy(y, below) - below) - (y - above) ** 2 / 2

    said = numpy.where(outputs < 0, KNEE * numpy.exp(outputs / KNEE), KNEE + outputs)
    return {"r2": metrics.r2_score(y, said), "loss": 2 * (integral(y) - integral(said)).mean()}
