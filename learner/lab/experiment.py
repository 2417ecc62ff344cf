"""Reads an experiment file, runs it on all cores, and summarizes the results in a table.

The file's *grid* lists values for some settings, and a *point* of the grid is one combination of
these values. There is one run for each point, each seed and each kind:

    name = "ring"
    seeds = [1, 2, 3]
    kinds = ["gossip", "local"]
    best_of = ["optimizer.lr"]
    [job]                        # as in a job file; or job_file = "job.toml"
    algorithm = "gtadam"
    [grid]                       # one run for every combination
    "gossip.topology" = ["ring", "expander"]
    "optimizer.lr" = [0.01, 0.03]

The commands of `learner.experiments` call `load` (read the file), `specs` (list the runs),
`outcomes` (do the runs) and `table` (summarize them).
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
from learner.job.plans import with_chosen_graph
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

LANDSCAPES = ("random", "models", "paths")  # the kinds of plots of the loss landscape
MAX_RUNS = 100_000  # a month, if one takes half a minute
# All simulated peers are there from the start, so a script's job waits for no partner.
SCRIPT_JOB = {"model": {"name": "script"}, "training": {"min_peers": 1}}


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
    directory: str = found(".")  # the folder of the experiment file; a script runs in it


@dataclass(frozen=True, slots=True)
class Spec:
    """All that is needed for one run of an experiment: one point of the grid, kind and seed."""

    point: dict[str, Any]  # the value of each key of the grid
    kind: str  # one of KINDS
    job: Job  # the job, with the point's values and the seed filled in
    conditions: Conditions
    federation: Federation  # the server's settings; only the kind federated uses them
    liars: Liars
    data_dir: str  # the folder with data sets; '' for the default one
    snapshots: int = 0  # the number of rounds in which all models are stored
    script: Script | None = None  # the user's training script; None for the built-in trainer

    @property
    def label(self) -> str:
        """The point's values, and the kind of a baseline, such as 'ring, 0.01, local'."""
        words = [str(value) for value in self.point.values()]
        if self.kind != "gossip" or not words:
            words.append(self.kind)
        return ", ".join(words)


def load(path: Path) -> Experiment:
    """Read an experiment file. Raises SchemaError with every problem, or OSError."""
    toml = read_table(path)
    job_file = toml.get("job_file")
    overrides = toml.get("job", {})
    # A base in a local folder is relative to the file that names it.
    if isinstance(overrides, dict) and written_base(overrides):
        overrides = located(overrides, path.parent)
        toml = {**toml, "job": overrides}
    if isinstance(job_file, str) and job_file and isinstance(overrides, dict):
        job_from_file = read_table(path.parent / job_file)
        job_from_file = _unpinned(job_from_file) if written_base(overrides) else job_from_file
        toml = {**toml, "job": _merged(job_from_file, overrides)}
    # `script = "FILE"` is short for a table with that file.
    if isinstance(toml.get("script"), str):
        toml = {**toml, "script": {"file": toml["script"]}}
    experiment = parse(Experiment, toml, source=str(path), check=_check)
    return replace(experiment, directory=str(path.parent.resolve()))


def specs(experiment: Experiment, *, data_dir: str = "", source: str = "experiment") -> list[Spec]:
    """List all runs of an experiment. Raises SchemaError if a point gives an invalid job."""
    point_count = math.prod(map(len, experiment.grid.values()))
    if point_count * max(len(experiment.kinds), 1) * max(len(experiment.seeds), 1) > MAX_RUNS:
        message = f"with seeds and kinds has more than {MAX_RUNS:,} runs, which is the limit"
        raise SchemaError([Problem(source, "grid", message, "split it into several experiments")])
    points = [
        dict(zip(experiment.grid, values, strict=True))
        for values in itertools.product(*experiment.grid.values())
    ]
    runs = []
    # Each base is pinned only once, so that all runs with that base use the same version.
    pins: dict[str, dict[str, Any]] = {}
    # Measures and loss landscapes are computed from stored models, so store at least one round's.
    needs_models = experiment.measures or experiment.landscapes
    snapshots = max(experiment.snapshots, 1 if needs_models else 0)
    seed_overrides = [{"seed": seed} for seed in experiment.seeds] or [{}]
    for point, kind, seed_override in itertools.product(points, experiment.kinds, seed_overrides):
        where = f"{source} at {point}" if point else source
        # Write the point's values into the job, or into the sections [liars] and [script].
        toml = {
            "job": experiment.job,
            "liars": as_table(experiment.liars),
            "script": as_table(experiment.script),
        }
        for key, value in {**point, **seed_override}.items():
            is_job_key = not key.startswith(("liars.", "script."))
            toml = _with_value(toml, f"job.{key}" if is_job_key else key, value, where)
        script_settings = parse(ScriptSettings, toml["script"], source=where)
        if script_settings.file:
            toml["job"] = _merged(SCRIPT_JOB, toml["job"])
        # If the grid chooses another base than the job, the job's pin does not apply to it.
        if "model.base" in point and point["model.base"] != written_base(experiment.job):
            toml["job"] = _unpinned(toml["job"])
        if base_name := written_base(toml["job"]):
            if base_name not in pins:
                pins[base_name] = job_from_table(toml["job"], source=where).model.pinned
            toml = _with_value(toml, "job.model.pinned", pins[base_name], where)
        job = job_from_table(toml["job"], source=where)
        liars = parse(Liars, toml["liars"], source=where)
        script = _script_of(script_settings, experiment, job, liars, where)
        simulated = experiment.conditions, experiment.federation, liars
        # Choose the graph now, because a stored job no longer shows what its file left open. A
        # folder is a Flower app, which gets no plan and so keeps its graph.
        if script is not None and kind == "gossip" and not script.path.is_dir():
            job = with_chosen_graph(job)
        runs.append(Spec(point, kind, job, *simulated, data_dir, snapshots, script))
    return runs


def _script_of(
    settings: ScriptSettings, experiment: Experiment, job: Job, liars: Liars, source: str
) -> Script | None:
    """Return the script of a run, or None if it has none. Raises SchemaError."""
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
    """Return a job's TOML table without its pin, for an experiment that names another base."""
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
    """Do all runs in `todo`, and yield their outcomes in the same order.

    The runs use `workers` processes (default: one per core). With one worker or one run they use
    this process, and only then is `on_round` called after each round. Raises LearnerError for a job
    that cannot run.
    """
    # Runs end in any order. An outcome waits here until all earlier ones have been yielded.
    ended: dict[int, Outcome] = {}
    runs = [functools.partial(run_spec, spec, threads=threads, device=device) for spec in todo]
    next_number = 0
    for number, outcome in completed(runs, workers=workers, on_round=on_round):
        ended[number] = outcome
        while next_number in ended:
            yield todo[next_number], ended.pop(next_number)
            next_number += 1


def run_spec(
    spec: Spec,
    *,
    threads: int = 1,
    device: str = "auto",
    on_round: Callable[[int], None] = lambda round: None,
) -> Outcome:
    """Do one run. Raises LearnerError, whose message begins with the run's label."""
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
    """A row of the results table: the runs of one point and one kind, summarized over the seeds.

    Accuracies are fractions from 0 to 1. Unless a comment says otherwise, a field is the mean over
    the runs that did not diverge.
    """

    point: dict[str, Any]
    kind: str
    accuracy: float  # the mean over all runs; a run that diverged counts as 0
    spread: float | None  # the sample standard deviation of the accuracy; None with one seed
    worst: float  # the accuracy of the least accurate peer in any run that did not diverge
    test_loss: float  # the loss on held-out records; NaN if all runs diverged
    distance: float | None  # how much the peers' models differ (`Figures`); None if unknown
    models_sent: int  # the most models that a peer has sent in any run
    seconds: float  # the mean duration of all runs
    diverged: int  # the number of runs that diverged
    metrics: dict[str, float] = field(default_factory=dict)  # the final metrics, by name
    main: str = ""  # the name of the most important metric; '' if unknown
    warning: str = ""  # the first warning of a run that did not diverge; '' if there is none


def table(results: Iterable[tuple[Spec, Outcome]], *, best_of: tuple[str, ...] = ()) -> list[Line]:
    """Summarize the results in one line for each point and kind, in the order of the runs.

    Of lines that differ only in the keys `best_of`, only the best line is kept. That is the one
    with the highest accuracy, or with the lowest test loss if there are no accuracies.
    """
    # Group the runs that differ only in their seeds. JSON makes a hashable key of a point.
    groups: dict[str, list[tuple[Spec, Outcome]]] = {}
    for spec, outcome in results:
        key = json.dumps([spec.point, spec.kind], sort_keys=True)
        groups.setdefault(key, []).append((spec, outcome))
    best: dict[str, Line] = {}
    for group in groups.values():
        line = _line(group)
        other_settings = {key: value for key, value in line.point.items() if key not in best_of}
        rivals_key = json.dumps([other_settings, line.kind], sort_keys=True)
        if rivals_key not in best or _line_score(line) > _line_score(best[rivals_key]):
            best[rivals_key] = line
        # A script may report only metrics of its own, by which lines cannot be ranked.
        if best_of and line.metrics and not {"accuracy", "loss"} & line.metrics.keys():
            raise LearnerError(
                "job",
                "best_of needs an accuracy or a loss from `evaluate`; leave it out",
            )
    return list(best.values())


def _line_score(line: Line) -> float:
    """Score a line, so that higher is better."""
    if math.isnan(line.test_loss):  # every run diverged, or a script gives no loss
        return line.metrics.get("accuracy", -math.inf)
    return -line.test_loss if math.isnan(line.accuracy) else line.accuracy


def _line(group: list[tuple[Spec, Outcome]]) -> Line:
    spec = group[0][0]
    # An outcome with an `error` is a run that diverged.
    accuracies = [0.0 if outcome.error else outcome.accuracy for _, outcome in group]
    successful = [outcome for _, outcome in group if not outcome.error and outcome.rounds]
    distances = [
        outcome.rounds[-1].distance
        for outcome in successful
        if outcome.rounds[-1].distance is not None
    ]
    has_spread = len(accuracies) >= 2 and not math.isnan(sum(accuracies))
    worst_peers = [min(outcome.rounds[-1].accuracy, default=math.nan) for outcome in successful]
    test_losses = [outcome.test_loss for outcome in successful]
    return Line(
        point=spec.point,
        kind=spec.kind,
        accuracy=statistics.fmean(accuracies),
        spread=statistics.stdev(accuracies) if has_spread else None,
        worst=min(worst_peers, default=0.0),
        test_loss=statistics.fmean(test_losses) if test_losses else math.nan,
        distance=statistics.fmean(distances) if distances else None,
        models_sent=max(outcome.models_sent for _, outcome in group),
        seconds=statistics.fmean(outcome.seconds for _, outcome in group),
        diverged=sum(bool(outcome.error) for _, outcome in group),
        metrics={
            name: statistics.fmean(outcome.metrics[name] for outcome in successful)
            for name in (successful[0].metrics if successful else ())
            if all(name in outcome.metrics for outcome in successful)
        },
        main=next((outcome.main for outcome in successful if outcome.main), ""),
        warning=next((outcome.warning for outcome in successful if outcome.warning), ""),
    )


def _check(experiment: Experiment, source: str) -> list[Problem]:
    """List the problems of an experiment's own keys. Its job is checked later, by `specs`."""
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


def _merged(below: dict[str, Any], over: dict[str, Any]) -> dict[str, Any]:
    """Combine two nested TOML tables. Where both have a value, that of `over` is taken."""
    both = {
        key: _merged(below[key], value)
        for key, value in over.items()
        if isinstance(value, dict) and isinstance(below.get(key), dict)
    }
    return {**below, **over, **both}


def _with_value(toml: dict[str, Any], key: str, value: Any, source: str) -> dict[str, Any]:
    """Return a copy of a nested TOML table in which a dotted key, such as 'a.b', has `value`."""
    if key.count(".") >= MAX_LEVELS:
        raise SchemaError([Problem("grid", f"{key:.40}…", TOO_DEEP, "use fewer dots")])
    head, _, rest = key.partition(".")
    inner = toml.get(head, {})
    if rest and head == "algorithm" and isinstance(inner, str):
        inner = {"name": inner}  # algorithm = "NAME" is short for a table
    if rest and not isinstance(inner, dict):
        raise SchemaError([Problem(source, head, f"is not a table and cannot have {rest!r}")])
    return {**toml, head: _with_value(inner, rest, value, source) if rest else value}
