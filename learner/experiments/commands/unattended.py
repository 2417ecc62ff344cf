"""Does all that an experiment file asks for, and continues where it stopped after an interruption.

Rules kept here:
- a run is stored as soon as it has ended, and is not computed again (`store.reuse`);
- then the measures and landscapes that are missing are computed from the stored models.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from gossipd.printable import unescaped
from gossipd.system import shell
from gossipd.tasks.metrics import title_of
from learner.experiments.landscape import drawing
from learner.experiments.landscape.evaluator import Evaluator
from learner.experiments.landscape.measures import measure_clients
from learner.experiments.report.curves import plot
from learner.experiments.report.words import aligned, number, percent
from learner.experiments.store.export import write_parquet
from learner.experiments.store.identity import Keys, with_revision
from learner.experiments.store.results import Results, StoredRun
from learner.experiments.store.reuse import find_stored
from learner.experiments.store.revisions import told_apart
from learner.job.toml_files import read_text
from learner.lab.experiment import Experiment, Line, Spec, load, run_spec, specs, table
from learner.lab.queue import Engine, completed
from learner.lab.run import Outcome, Snapshot, torch_threads

LOADED_ROUNDS = 16  # the models of at most so many rounds are in memory at a time


@dataclass(frozen=True, slots=True)
class Options:
    """The options of `gossipd lab run`."""

    folder: Path  # the results store
    again: bool = False  # whether to repeat runs that are stored already
    workers: int = 0  # runs at a time; 0 for one on each core
    threads: int = 1  # torch's threads in each run
    device: str = "auto"
    engine: Engine = "local"  # what executes the runs (`learner.lab.queue`)
    data_dir: str = ""  # the folder with data sets; '' for the default one
    is_quiet: bool = False  # whether to hide the progress bar
    has_files: bool = False  # whether to also write Parquet files and the plot
    plot: str = "plot.png"  # the plot's file name


@dataclass(frozen=True, slots=True)
class CheckedFile:
    """An experiment as it was read. Later changes of its file have no effect."""

    file: Path
    text: str  # the content of the file
    experiment: Experiment
    todo: list[Spec]  # all runs of the experiment

    @classmethod
    def of(cls, file: Path, data_dir: str) -> CheckedFile:
        """Read an experiment file, and list its runs. Raises SchemaError, OSError."""
        experiment = load(file)
        todo = specs(experiment, data_dir=data_dir, source=str(file))
        return cls(file, read_text(file), experiment, todo)


@dataclass(frozen=True, slots=True)
class Summary:
    """An experiment's results. Each `Line` summarizes the seeds of one *point*, which is one
    combination of the varied settings, and one *kind* of run, such as gossip or centralized."""

    experiment: str
    seeds: list[int]
    lines: list[Line]
    best_of: tuple[str, ...] = ()  # the varied settings of which only the best value is shown

    def as_dict(self) -> dict[str, Any]:
        """For JSON; NaN becomes null."""
        rows = [
            # Only NaN differs from itself.
            {key: None if value != value else value for key, value in asdict(line).items()}
            for line in self.lines
        ]
        return {"experiment": self.experiment, "seeds": self.seeds, "table": rows}

    def __str__(self) -> str:
        keys = ", ".join(self.best_of)
        note = f"The best {keys} was chosen on the records that report it: figures are too good."
        return shown(self.lines) + (f"\n{note}" if keys else "")


def run_experiment(file: Path, options: Options) -> Summary:
    """Read and run an experiment file. Raises SchemaError, LearnerError, OSError, sqlite3.Error."""
    return run_checked(CheckedFile.of(file, options.data_dir), options)


def run_checked(checked: CheckedFile, options: Options) -> Summary:
    """Compute the runs, measures and landscapes that the store lacks. Raises LearnerError, OSError,
    sqlite3.Error."""
    experiment = checked.experiment
    todo = checked.todo
    results = Results(options.folder)
    # Store the command and the file's text, so that a report can say how to repeat the experiment.
    results.describe(experiment.name, _command(checked.file, options), checked.text)
    keyed_outcomes = _run_all(experiment, todo, results, options)
    # Measures and landscapes need the models, so they work on the runs as the store has them.
    stored = {run.key: run for run in results.runs()}
    runs = [stored[key] for key, _ in keyed_outcomes]
    # The table has today's points. Runs can still differ in their algorithm, if a worker on another
    # machine has another release, or if the user's class was edited meanwhile.
    labelled = told_apart([replace(run, spec=spec) for run, spec in zip(runs, todo, strict=True)])
    done = [(run.spec, outcome) for run, (_, outcome) in zip(labelled, keyed_outcomes, strict=True)]
    lines = table(done, best_of=experiment.best_of)
    if experiment.measures:
        _measure_all(experiment, [run for run in runs if not run.error], results, options)
    _draw_all(experiment, runs, results, options)
    if options.has_files:
        write_parquet(results)
        # Plot only the runs that are in the table, from which `best_of` may have removed some.
        best = [(line.point, line.kind) for line in lines]
        drawn = [(spec, outcome) for spec, outcome in done if (spec.point, spec.kind) in best]
        plot(options.folder / options.plot, experiment.name, drawn)
    seeds = sorted({spec.job.seed for spec in todo})
    return Summary(experiment.name, seeds, lines, experiment.best_of)


def _command(file: Path, options: Options) -> str:
    """Return the command line that repeats the experiment."""
    folder = ["--data-dir", options.data_dir] if options.data_dir else []
    return shell.join(["gossipd", "lab", "run", str(file), *folder])


def _run_all(
    experiment: Experiment, todo: list[Spec], results: Results, options: Options
) -> list[tuple[str, Outcome]]:
    """Compute the runs that are not stored yet. Return the key and the outcome of every run, in
    order and without models.
    """
    keys = Keys(options.threads)
    stored_keys, unusable = find_stored(results, todo, keys)
    for reason, count in unusable.items():
        print(f"stored runs that are computed again: {count}, because {reason}", file=sys.stderr)
    # The finished runs, by their index in `todo`. `missing` has (index, new key) for the others.
    by_index = {
        index: (key, outcome)
        for index, key in enumerate(stored_keys)
        if key and not options.again and (outcome := results.outcome(key))
    }
    missing = [(at, keys.of(spec)) for at, spec in enumerate(todo) if at not in by_index]
    tasks = [
        partial(run_spec, todo[index], threads=options.threads, device=options.device)
        for index, _ in missing
    ]
    # The bar counts runs. For a single run it counts rounds, unless a script decides their number.
    rounds = 0
    if len(missing) == 1 and (spec := todo[missing[0][0]]).script is None:
        rounds = spec.job.training.rounds
    counts_rounds = rounds > 0
    with Bar(rounds or len(missing), "round" if counts_rounds else "run", options) as bar:
        # `completed` yields (the index of a task, its result) in the order in which they end.
        ended = completed(
            tasks,
            workers=options.workers,
            engine=options.engine,
            on_round=(lambda number: bar.update()) if counts_rounds else None,
        )
        for task, outcome in ended:
            index, key_of_settings = missing[task]
            key = with_revision(key_of_settings, outcome.revision)
            results.add(experiment.name, todo[index], outcome, key)
            # `add` replaces a run with the same key. But an earlier release may have stored this
            # run under another key, so delete that one too.
            old_key = stored_keys[index]
            if old_key not in (None, key):
                results.delete([run for run in results.runs() if run.key == old_key])
            # The models are in the store now. Free their memory.
            outcome.models = None
            outcome.snapshots = []
            by_index[index] = key, outcome
            if not counts_rounds:
                bar.update()
    return [by_index[index] for index in range(len(todo))]


def measure_run(run: StoredRun, shot: Snapshot, threads: int) -> dict[str, list[float]]:
    with torch_threads(threads):
        return measure_clients(Evaluator(run.job, run.spec.data_dir), shot)


def _measure_all(
    experiment: Experiment, runs: Sequence[StoredRun], results: Results, options: Options
) -> None:
    """Compute the peers' measures for each wanted round that has none yet."""
    first = -1 if experiment.measured == "last" else 0  # only the last snapshot, or all
    todo = [
        (run, round)
        for run in runs
        for round in results.snapshot_rounds(run)[first:]
        if round not in results.measures(run.run)
    ]
    with Bar(len(todo), "measured", options) as bar:
        for start in range(0, len(todo), LOADED_ROUNDS):
            some = todo[start : start + LOADED_ROUNDS]
            tasks = [
                partial(measure_run, run, results.snapshot(run, round), options.threads)
                for run, round in some
            ]
            for place, measures in completed(tasks, workers=options.workers, engine=options.engine):
                run, round = some[place]
                results.add_measures(run.run, round, measures)
                bar.update()


def _draw_all(
    experiment: Experiment, runs: Sequence[StoredRun], results: Results, options: Options
) -> None:
    """Compute the requested landscapes for the runs with the lowest seed. A centralized run has
    only one model, so it gets only the landscape along random directions.
    """
    first_seed = min((run.spec.job.seed for run in runs), default=0)
    wanted = [
        (run, kind)
        for run in runs
        for kind in experiment.landscapes
        if run.spec.job.seed == first_seed
        and not run.error
        and (kind == "random" or run.spec.kind != "centralized")
    ]
    with Bar(len(wanted), "landscape", options) as bar:
        for run, kind in wanted:
            drawing.compute(results, run, kind)
            bar.update()


class Bar:
    """A progress bar with the time left, on a terminal."""

    def __init__(self, total: int, unit: str, options: Options) -> None:
        self._bar = None if options.is_quiet or not total else _tqdm(total, unit)

    def __enter__(self) -> Bar:
        return self

    def __exit__(self, *error: object) -> None:
        if self._bar is not None:
            self._bar.close()

    def update(self) -> None:
        if self._bar is not None:
            self._bar.update()


def _tqdm(total: int, unit: str) -> Any:
    try:
        from tqdm import tqdm
    except ImportError:
        return None
    # With `disable=None`, tqdm shows the bar only on a terminal.
    return tqdm(total=total, unit=f" {unit}", disable=None, file=unescaped(sys.stderr))


def shown(lines: list[Line]) -> str:
    """Format the lines as a table: the varied settings, accuracies in percent, other figures."""
    keys = list(dict.fromkeys(key for line in lines for key in line.point))
    head = [*(key.rpartition(".")[2] for key in keys), "kind", "accuracy", "±", "worst peer",
            "test loss", "distance", "models sent", "time"]  # fmt: skip
    rows = [
        [
            *(str(line.point.get(key, "")) for key in keys),
            line.kind,
            "diverged" if line.diverged and not line.accuracy else percent(line.accuracy),
            percent(line.spread),
            percent(line.worst),
            number(line.test_loss),
            number(line.distance),
            str(line.models_sent),
            f"{line.seconds:.1f} s",
        ]
        for line in lines
    ]
    # Each warning begins with the first cells of its row: the varied settings and the kind.
    warnings = [
        f"{' '.join(filter(None, row[: len(keys) + 1]))}: {line.warning}"
        for line, row in zip(lines, rows, strict=True)
        if line.warning
    ]
    # Add a column for each task's main metric, if that is neither the accuracy nor the loss. These
    # columns stand last, because users' programs read the others by their positions.
    for name in sorted({line.main for line in lines} - {"", "accuracy", "loss"}):
        head.append(title_of(name))
        for line, row in zip(lines, rows, strict=True):
            row.append(number(line.metrics.get(name)))
    return "\n".join([aligned([head, *rows]), *warnings])
