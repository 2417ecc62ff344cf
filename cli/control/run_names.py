"""Finds the run that a user has named on the command line, and makes short labels for runs.

A `word` is what the user has typed (`gossipd.run_words`). An id is sent to the daemon unchanged.
So it needs no list of the runs, and works with daemons of all releases.
"""

from __future__ import annotations

import argparse
import functools
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from gossipd.client import REFUSED, ControlError, Target, call
from gossipd.run_words import AMBIGUOUS, KnownRun, ids_named, is_id

if TYPE_CHECKING:
    from gossipd.api.runs import DescribedRun

Command = Callable[[Target, argparse.Namespace], None]

HELP = "a run's number or name from 'gossipctl job runs', or its id"
MAX_CHOICES = 12  # how many matching runs an error message lists


def listed_runs(target: Target) -> list[DescribedRun]:
    """Fetch the runs of `gossipctl job runs`, the oldest first. The list is empty if the daemon
    lacks the study package. Raises ControlError.
    """
    try:
        return call(target, "job.runs")["runs"][::-1]
    except ControlError as error:
        kind = error.data.get("kind") if isinstance(error.data, dict) else None
        if kind in ("method_not_found", "network_refused"):
            return []
        raise


def runs_named(runs: Sequence[DescribedRun], word: str) -> list[DescribedRun]:
    """Return the runs whose name or number is `word`."""
    known = [KnownRun(run["run"], run.get("row"), run.get("name", "")) for run in runs]
    ids = ids_named(word, known, has_table=any("row" in run for run in runs))
    return [run for run in runs if run["run"] in ids]


def find_run(runs: Sequence[DescribedRun], word: str) -> DescribedRun | None:
    """Return the run that a word names, or None for an id that is not among `runs`.

    Raises ControlError if a name or number belongs to no run, or to several.
    """
    if is_id(word):
        # A run may have trained under several versions of its job. Each version has its own id, and
        # any of these ids names the run.
        return next((run for run in runs if word in run.get("versions", [run["run"]])), None)
    named = runs_named(runs, word)
    if len(named) == 1:
        return named[0]
    if not named:
        message = f"no run has the number or name {word[:100]!r}; gossipctl job runs shows them"
        raise ControlError(REFUSED, message, {"kind": "unknown_run"})
    choices = [f"{label} ({run['run']})" for run, label in zip(named, labels(named), strict=True)]
    if len(choices) > MAX_CHOICES:
        choices[:-MAX_CHOICES] = [f"{len(choices) - MAX_CHOICES} earlier ones: gossipctl job runs"]
    first = f"{AMBIGUOUS.format(word=word, count=len(named))}:"
    raise ControlError(REFUSED, "\n".join([first, *choices]), {"kind": "unknown_run"})


def run_id(target: Target, word: str) -> str:
    """Return the id of the run that a word names. Raises ControlError."""
    run = None if is_id(word) else find_run(listed_runs(target), word)
    return word if run is None else run["run"]


def finding_run(command: Command) -> Command:
    """Wrap a command, so that its argument RUN, `arguments.earlier`, is converted to an id."""

    @functools.wraps(command)
    def with_id(target: Target, arguments: argparse.Namespace) -> None:
        if word := getattr(arguments, "earlier", None):
            arguments.earlier = run_id(target, word)
        command(target, arguments)

    return with_id


def differing_settings(runs: Sequence[DescribedRun]) -> dict[str, list[Any]]:
    """Return the config keys and job settings in which the runs differ, with each run's value.

    The value is None where a run lacks the key. Config keys, which have no dot, come first.
    """
    tables = [settings_of(run) for run in runs]
    keys = sorted({key for table in tables for key in table}, key=lambda key: ("." in key, key))
    columns = {key: [table.get(key) for table in tables] for key in keys}
    # The values are compared as texts, because 1 and True are equal to Python.
    return {key: values for key, values in columns.items() if len(set(map(repr, values))) > 1}


def settings_of(run: DescribedRun) -> dict[str, Any]:
    """Return a run's config and job settings in one dict, such as `{"lr": 0.03, "job.seed": 1}`.

    The daemon lists only the job settings in which the runs differ. A setting without a dot in its
    key gets the prefix "job.", so that it cannot collide with a key of the config.
    """
    settings = run.get("settings", {})
    dotted = {key if "." in key else f"job.{key}": value for key, value in settings.items()}
    return {**run.get("config", {}), **dotted}


def labels(runs: Sequence[DescribedRun]) -> list[str]:
    """Return short labels that tell the runs apart, such as '4: fold0, lr=0.03, repeat 2'."""
    columns = differing_settings(runs)
    texts = []
    for place, run in enumerate(runs):
        words = [run["name"]] if run.get("name") else []
        for key, values in columns.items():
            if values[place] is not None:
                words.append(f"{key}={values[place]}")
        if run.get("repeat", 1) > 1:
            words.append(f"repeat {run['repeat']}")
        number = run.get("row") or run["run"]
        texts.append(f"{number}: {', '.join(words)}" if words else f"run {number}")
    return texts
