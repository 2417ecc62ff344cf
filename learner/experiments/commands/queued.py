"""Implements `gossipd lab run`: runs one experiment file, or a queue of several.

Rules kept for a queue:
- all files are checked before the first runs, as far as that needs no data. If one has a mistake,
  all mistakes are printed and nothing runs;
- an experiment that fails, for whatever reason, does not stop the following ones;
- each table is printed as soon as it is there, and the last line names the files that failed.
"""

from __future__ import annotations

import argparse
import json
import sqlite3
import sys
import traceback
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from learner.errors import LearnerError
from learner.experiments.commands import EXIT_REFUSED, EXIT_USAGE, STORE
from learner.experiments.commands.unattended import (
    CheckedFile,
    Options,
    run_checked,
    run_experiment,
)
from learner.experiments.store.results import Results
from learner.schema import Problem, SchemaError


def run(arguments: argparse.Namespace) -> int:
    """Return the command's exit status. For a single file, errors are raised instead."""
    options = Options(
        folder=arguments.out or STORE,
        again=arguments.again,
        workers=arguments.workers,
        threads=arguments.threads,
        device=arguments.device,
        engine=arguments.engine,
        data_dir=arguments.data_dir,
        is_quiet=arguments.quiet or arguments.json,
        has_files=arguments.out is not None,
    )
    if len(arguments.files) == 1:
        summary = run_experiment(arguments.files[0], options)
        print(json.dumps(summary.as_dict()) if arguments.json else summary)
        return 0
    checked_files, mistakes = _checked(arguments.files, options.data_dir)
    if mistakes:
        print(*mistakes.values(), sep="\n", file=sys.stderr)
        print(f"nothing has run; correct {_named(list(mistakes))}", file=sys.stderr)
        return EXIT_USAGE
    Results(options.folder)  # open the store now: if that fails, all experiments would fail
    failed = _run_queue(checked_files, options, as_json=arguments.json)
    if failed:
        message = f"{len(failed)} of {len(checked_files)} experiments failed: {_named(failed)}"
        print(message, file=sys.stderr)
    return EXIT_REFUSED if failed else 0


def _checked(files: Sequence[Path], data_dir: str) -> tuple[list[CheckedFile], dict[Path, str]]:
    """Read the files. Return the valid experiments, and an error text for each other file."""
    checked_files: dict[str, CheckedFile] = {}  # by the experiment's name
    mistakes = {}
    for file in files:
        try:
            checked = CheckedFile.of(file, data_dir)
            # In each run, the simulated faults and Byzantine peers must be possible with the number
            # of peers. There is one peer for each part.
            for spec in checked.todo:
                spec.conditions.check(spec.job.partition.parts)
                spec.liars.check(spec.job.partition.parts)
        except SchemaError as error:
            mistakes[file] = str(error)
        except (LearnerError, OSError) as error:
            mistakes[file] = f"{file}: {error}"
        else:
            name = checked.experiment.name
            if (first := checked_files.setdefault(name, checked)) is not checked:
                message = f"{first.file} is also called {name!r}, so reports would mix their runs"
                hint = 'give each file once, and each its own name = "…"'
                mistakes[file] = str(Problem(str(file), "name", message, hint))
    return list(checked_files.values()), mistakes


def _run_queue(
    checked_files: Sequence[CheckedFile], options: Options, *, as_json: bool
) -> list[Path]:
    """Run all experiments and print their results. Returns the files of those that failed."""
    failed = []
    for number, checked in enumerate(checked_files, 1):
        # With `as_json`, each experiment prints one line, which begins with these entries.
        head = {"file": str(checked.file), "experiment": checked.experiment.name}
        if not as_json:
            title = f"{checked.file}: {checked.experiment.name} ({number} of {len(checked_files)})"
            print(title if number == 1 else f"\n{title}", flush=True)
        try:
            summary = run_checked(checked, replace(options, plot=f"plot-{number}.png"))
        # This includes errors of the user's own code, and a killed worker.
        except Exception as error:
            reason = str(error)
            # The expected errors explain themselves. Any other needs its traceback.
            if not isinstance(error, LearnerError | SchemaError | OSError | sqlite3.Error):
                traceback.print_exc()
                reason = f"{type(error).__name__}: {error}"
            failed.append(checked.file)
            print(f"{checked.file}: {reason}", file=sys.stderr)
            print(json.dumps(head | {"error": reason}) if as_json else "failed", flush=True)
        else:
            print(json.dumps(head | summary.as_dict()) if as_json else summary, flush=True)
    return failed


def _named(files: Sequence[Path]) -> str:
    return ", ".join(map(str, files))
