"""Experiments: runs of a job for a grid of settings and several seeds, in parallel on all cores.

An experiment file is TOML:

    name = "ring"
    seeds = [1, 2, 3]
    kinds = ["gossip", "local"]
    best_of = ["optimizer.lr"]
    [job]                        # as in a job file; or job_file = "job.toml"
    algorithm = "gtadam"
    [grid]                       # one run for every combination
    "gossip.topology" = ["ring", "expander"]
    "optimizer.lr" = [0.01, 0.03]
"""

from __future__ import annotations

import functools
import itertools
import json
import math
import statistics
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from learner.errors import LearnerError
from learner.job.bases.pinning import located, written_base
from learner.job.byzantine.attacks import why_cannot_act
from learner.job.defaults import open_keys
from learner.job.reading import job_from_table, read_table
from learner.job.settings import Job
from learner.job.toml_files import MAX_LEVELS, TOO_DEEP
from learner.lab.conditions import Conditions
from learner.lab.federated import Federation
from learner.lab.liars import Liars
from learner.lab.queue import completed
from learner.lab.run import KINDS, Outcome, run
from learner.lab.script_run import run_script
from learner.lab.scripts.script import Script, ScriptSettings, check_script
from learner.schema import Problem, SchemaError, as_table, found, parse, section, setting

LANDSCAPES = ("random", "models", "paths")
MAX_RUNS = 100_000  # a month, if one takes half a minute


@dataclass(frozen=True, slots=True)
class Experiment:
    """An experiment file. The number of peers is job.partition.parts."""

    name: str = setting("experiment", "a name for users")
    seeds: tuple[int, ...] = setting(
        (), "job seeds; every point of the grid runs with each seed (default: the job's)"
    )
    kinds: tuple[str, ...] = setting(
        ("gossip",), "gossip, and as baselines local, centralized, federated"
    )
    best_of: tuple[str, ...] = setting(
        (), "keys of the grid for which the table shows only the most accurate value"
    )
    snapshots: int = setting(
        0, "in how many rounds to store the models of all peers, for landscapes and measures",
        minimum=0, maximum=1000,
    )  # fmt: skip
    measures: bool = setting(False, "measure each peer's data, update, sharpness and contribution")
    measured: str = setting(
        "last", "in the last round, or in each round whose models are stored",
        choices=("last", "stored"),
    )  # fmt: skip
    landscapes: tuple[str, ...] = setting(
        (), "what to draw for the first seed: random, models, paths"
    )
    job_file: str = setting("", "a job file, relative to this one; [job] overrides it")
    job: dict[str, Any] = setting({}, "the job")
    grid: dict[str, Any] = setting(
        {}, "keys of the job, such as optimizer.lr, of liars or of script, and their values"
    )
    conditions: Conditions = section(Conditions)
    federation: Federation = section(Federation)
    liars: Liars = section(Liars)
    script: ScriptSettings = section(ScriptSettings)
    directory: str = found(".")  # of its file, where a script runs


@dataclass(frozen=True, slots=True)
class Spec:
    """One run of an experiment: at a point of the grid, with a seed."""

    point: dict[str, Any]
    kind: str
    job: Job
    conditions: Conditions
    federation: Federation
    liars: Liars
    data_dir: str
    snapshots: int = 0
    script: Script | None = None

    @property
    def label(self) -> str:
        """The point as a label: 'ring, gtadam, 0.01'."""
        words = [str(value) for value in self.point.values()]
        return ", ".join([*words, self.kind] if self.kind != "gossip" or not words else words)


def load(path: Path) -> Experiment:
    """An experiment from its file. Raises SchemaError with every problem, OSError."""
    table = read_table(path)
    name = table.get("job_file")
    over = table.get("job", {})
    if isinstance(over, dict) and written_base(over):
        table = {**table, "job": (over := located(over, path.parent))}
    if isinstance(name, str) and name and isinstance(over, dict):
        under = read_table(path.parent / name)
        under = _unpinned(under) if written_base(over) else under
        table = {**table, "job": _merged(under, over)}
    if isinstance(table.get("script"), str):
        table = {**table, "script": {"file": table["script"]}}
    experiment = parse(Experiment, table, source=str(path), check=_check)
    return replace(experiment, directory=str(path.parent.resolve()))


def specs(experiment: Experiment, *, data_dir: str = "", source: str = "experiment") -> list[Spec]:
    """All runs. Raises SchemaError if a point of the grid is not a valid job."""
    count = math.prod(map(len, experiment.grid.values()))
    if count * max(len(experiment.kinds), 1) * max(len(experiment.seeds), 1) > MAX_RUNS:
        message = f"with seeds and kinds has more than {MAX_RUNS:,} runs, which is the limit"
        raise SchemaError([Problem(source, "grid", message, "split it into several experiments")])
    points = [
        dict(zip(experiment.grid, values, strict=True))
        for values in itertools.product(*experiment.grid.values())
    ]
    runs = []
    # Each base is pinned once, so that all its runs use the same version.
    pins: dict[str, dict[str, Any]] = {}
    needs_models = experiment.measures or experiment.landscapes
    snapshots = max(experiment.snapshots, 1 if needs_models else 0)
    varied = [{"seed": seed} for seed in experiment.seeds] or [{}]
    for point, kind, seeded in itertools.product(points, experiment.kinds, varied):
        where = f"{source} at {point}" if point else source
        table = {
            "job": experiment.job,
            "liars": as_table(experiment.liars),
            "script": as_table(experiment.script),
        }
        for key, value in {**point, **seeded}.items():
            is_of_job = not key.startswith(("liars.", "script."))
            table = _put(table, f"job.{key}" if is_of_job else key, value, where)
        script_settings = parse(ScriptSettings, table["script"], source=where)
        if script_settings.file:
            table["job"] = _merged({"model": {"name": "script"}}, table["job"])
        if "model.base" in point and point["model.base"] != written_base(experiment.job):
            table["job"] = _unpinned(table["job"])
        if written := written_base(table["job"]):
            if written not in pins:
                pins[written] = job_from_table(table["job"], source=where).model.pinned
            table = _put(table, "job.model.pinned", pins[written], where)
        job = job_from_table(table["job"], source=where)
        liars = parse(Liars, table["liars"], source=where)
        script = _script_of(script_settings, experiment, job, liars, where)
        simulated = experiment.conditions, experiment.federation, liars
        runs.append(Spec(point, kind, job, *simulated, data_dir, snapshots, script))
    return runs


def _script_of(
    settings: ScriptSettings, experiment: Experiment, job: Job, liars: Liars, source: str
) -> Script | None:
    """Return the script of a run, if it has one. Raises SchemaError."""
    if not settings.file:
        if job.trains_script or settings != ScriptSettings():
            hint = 'write script = "train.py" at the top of the experiment'
            raise SchemaError([Problem(source, "script.file", "is missing", hint)])
        return None
    script = Script(
        settings.file, settings.arguments, settings.config, experiment.directory, open_keys(job)
    )
    problems = check_script(script, job, source)
    if liars.active and "federated" in experiment.kinds:
        message = "federated averaging has no neighbours that lie"
        problems.append(Problem(source, "kinds", message, "leave it out, or [liars]"))
    if liars.active and (reason := why_cannot_act(liars.attack, trains_script=True)):
        problems.append(Problem(source, "liars.attack", reason))
    if experiment.measures:
        message = "need the records and the gradients, which a script keeps to itself"
        problems.append(Problem(source, "measures", message, "leave them out"))
    if problems:
        raise SchemaError(problems)
    return script


def _unpinned(job: dict[str, Any]) -> dict[str, Any]:
    """The table of a job whose base the experiment replaces."""
    if not isinstance(model := job.get("model"), dict):
        return job
    return {**job, "model": {key: value for key, value in model.items() if key != "pinned"}}


def outcomes(
    todo: list[Spec],
    *,
    workers: int = 0,
    threads: int = 1,
    device: str = "auto",
    on_round: Callable[[int], None] = lambda round: None,
) -> Iterator[tuple[Spec, Outcome]]:
    """Run all `todo` and yield their outcomes in order: in `workers` processes (default: one per
    core), or in this process for a single run, which calls `on_round`. Raises LearnerError for a
    job that cannot run."""
    ended: dict[int, Outcome] = {}
    runs = [functools.partial(run_spec, spec, threads=threads, device=device) for spec in todo]
    following = 0
    for number, outcome in completed(runs, workers=workers, on_round=on_round):
        ended[number] = outcome
        while following in ended:
            yield todo[following], ended.pop(following)
            following += 1


def run_spec(
    spec: Spec,
    *,
    threads: int = 1,
    device: str = "auto",
    on_round: Callable[[int], None] = lambda round: None,
) -> Outcome:
    """Do one run. Raises LearnerError with the run's label."""
    try:
        if spec.script is not None and device != "auto":
            raise LearnerError("job", "a script chooses its own device; leave --device out")
        if spec.script is not None:
            return run_script(
                spec.script,
                spec.job,
                kind=spec.kind,
                conditions=spec.conditions,
                federation=spec.federation,
                liars=spec.liars,
                threads=threads,
                snapshots=spec.snapshots,
                on_round=on_round,
            )
        return run(
            spec.job,
            kind=spec.kind,
            conditions=spec.conditions,
            federation=spec.federation,
            liars=spec.liars,
            data_dir=spec.data_dir,
            threads=threads,
            device=device,
            snapshots=spec.snapshots,
            on_round=on_round,
        )
    except LearnerError as error:
        raise LearnerError(error.kind, error.message.prefixed(f"{spec.label}: ")) from error


@dataclass(frozen=True, slots=True)
class Line:
    """A row of the table: a point of the grid. Figures are means over the seeds, accuracies
    fractions.

    `spread` is the sample standard deviation of the accuracy over the seeds (None with one),
    `worst` the least accurate peer of any seed. A run that diverged counts as accuracy 0.
    `metrics`, `main` and `warning` as in `Outcome`, of the other runs; one warning is enough.
    """

    point: dict[str, Any]
    kind: str
    accuracy: float
    spread: float | None
    worst: float
    test_loss: float
    distance: float | None
    models_sent: int
    seconds: float
    diverged: int
    metrics: dict[str, float] = field(default_factory=dict)
    main: str = ""
    warning: str = ""


def table(results: Iterable[tuple[Spec, Outcome]], *, best_of: tuple[str, ...] = ()) -> list[Line]:
    """One line per point and kind, in the order of the runs. For the keys in `best_of` only the
    value with the best accuracy, or without accuracies the lowest test loss."""
    groups: dict[str, list[tuple[Spec, Outcome]]] = {}
    for spec, outcome in results:
        key = json.dumps([spec.point, spec.kind], sort_keys=True)
        groups.setdefault(key, []).append((spec, outcome))
    best: dict[str, Line] = {}
    for group in groups.values():
        line = _line(group)
        shown = {key: value for key, value in line.point.items() if key not in best_of}
        name = json.dumps([shown, line.kind], sort_keys=True)
        if name not in best or _merit(line) > _merit(best[name]):
            best[name] = line
        if best_of and line.metrics and not {"accuracy", "loss"} & line.metrics.keys():
            raise LearnerError(
                "job",
                "best_of needs an accuracy or a loss from `evaluate`; leave it out",
            )
    return list(best.values())


def _merit(line: Line) -> float:
    """The accuracy, or for values, which have none, the negative test loss."""
    if math.isnan(line.test_loss):  # every run diverged, or a script gives no loss
        return line.metrics.get("accuracy", -math.inf)
    return -line.test_loss if math.isnan(line.accuracy) else line.accuracy


def _line(group: list[tuple[Spec, Outcome]]) -> Line:
    spec = group[0][0]
    accuracies = [0.0 if o.error else o.accuracy for _, o in group]
    ended = [o for _, o in group if not o.error and o.rounds]
    distances = [o.rounds[-1].distance for o in ended if o.rounds[-1].distance is not None]
    return Line(
        spec.point,
        spec.kind,
        statistics.fmean(accuracies),
        None
        if len(accuracies) < 2 or math.isnan(sum(accuracies))
        else statistics.stdev(accuracies),
        min((min(o.rounds[-1].accuracy, default=math.nan) for o in ended), default=0.0),
        statistics.fmean(o.test_loss for o in ended) if ended else math.nan,
        statistics.fmean(distances) if distances else None,
        max(o.models_sent for _, o in group),
        statistics.fmean(o.seconds for _, o in group),
        sum(bool(o.error) for _, o in group),
        {
            name: statistics.fmean(o.metrics[name] for o in ended)
            for name in (ended[0].metrics if ended else ())
            if all(name in o.metrics for o in ended)
        },
        next((o.main for o in ended if o.main), ""),
        next((o.warning for o in ended if o.warning), ""),
    )


def _check(experiment: Experiment, source: str) -> list[Problem]:
    problems = [
        Problem(source, "kinds", f"{kind!r} is not a kind", f"known: {', '.join(KINDS)}")
        for kind in experiment.kinds
        if kind not in KINDS
    ]
    problems += [
        Problem(source, f"grid.{key}", "must be a list of values")
        for key, values in experiment.grid.items()
        if not isinstance(values, list) or not values
    ]
    problems += [
        Problem(source, "best_of", f"{key!r} is not in the grid")
        for key in experiment.best_of
        if key not in experiment.grid
    ]
    problems += [
        Problem(source, "landscapes", f"{name!r} is none", f"known: {', '.join(LANDSCAPES)}")
        for name in experiment.landscapes
        if name not in LANDSCAPES
    ]
    if "seed" in experiment.grid:
        problems.append(Problem(source, "grid.seed", "is not possible", "write seeds = [1, 2, 3]"))
    return problems


def _merged(base: dict[str, Any], over: dict[str, Any]) -> dict[str, Any]:
    both = {
        key: _merged(base[key], value)
        for key, value in over.items()
        if isinstance(value, dict) and isinstance(base.get(key), dict)
    }
    return {**base, **over, **both}


def _put(table: dict[str, Any], key: str, value: Any, source: str) -> dict[str, Any]:
    if key.count(".") >= MAX_LEVELS:
        raise SchemaError([Problem("grid", f"{key:.40}…", TOO_DEEP, "use fewer dots")])
    head, _, rest = key.partition(".")
    inner = table.get(head, {})
    if rest and head == "algorithm" and isinstance(inner, str):
        inner = {"name": inner}  # algorithm = "NAME" is short for a table
    if rest and not isinstance(inner, dict):
        raise SchemaError([Problem(source, head, f"is not a table and cannot have {rest!r}")])
    return {**table, head: _put(inner, rest, value, source) if rest else value}
