"""The metrics of a run for other programs: CSV, TensorBoard and MLflow."""

from __future__ import annotations

import csv
import math
import posixpath
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, TextIO

from gossipd.client import Target, call

if TYPE_CHECKING:
    from gossipd.api.metrics import StoredRound

PAGE = 5000  # rounds in one answer
BATCH = 1000  # metrics in one request to MLflow, its limit; and 100 parameters
MAX_PARAMETERS, MAX_VALUE = 100, 6000
MAX_NAME = 250


class MissingLibrary(Exception):
    """A library of the extra `export` is not installed."""


def all_rounds(target: Target, since: int = 0, run: str = "") -> list[StoredRound]:
    """The stored rounds of the current run, or of another one, from `since` on, oldest first.
    Raises ControlError."""
    pages: list[list[StoredRound]] = []
    before = 0
    while True:
        params: dict[str, Any] = {"since": since, "limit": PAGE} | ({"run": run} if run else {})
        if before:  # daemons of the first release do not know it
            params["before"] = before
        page: list[StoredRound] = call(target, "metrics.get", params)["history"]
        if page:
            pages.append(page)
            before = page[0]["round"]
        if len(page) < PAGE:
            return [row for page in reversed(pages) for row in page]


def figures(row: StoredRound) -> dict[str, float]:
    """The numbers of a round by name; those of a training script as reported.NAME."""
    reported = {f"reported.{name}": value for name, value in (row.get("reported") or {}).items()}
    return {
        name: float(value)
        for name, value in {**row, **reported}.items()
        if isinstance(value, int | float) and name not in ("round", "at")
    }


def write_csv(rows: list[StoredRound], file: TextIO) -> None:
    """One line a round: its number, its end as Unix time, and all figures that any round has."""
    found = [figures(row) for row in rows]
    names = list(dict.fromkeys(name for values in found for name in values))
    writer = csv.writer(file, lineterminator="\n")
    writer.writerow(["round", "at", *names])
    for row, values in zip(rows, found, strict=True):
        writer.writerow([row["round"], row["at"], *(values.get(name, "") for name in names)])


def to_tensorboard(rows: list[StoredRound], folder: Path) -> None:
    """Write an event file. Raises MissingLibrary, OSError."""
    try:
        from tensorboard.summary import Writer
    except ImportError:
        raise MissingLibrary("tensorboard") from None
    writer = Writer(str(folder))
    for row, name, value in _samples(rows):
        writer.add_scalar(name, value, row["round"], wall_time=row["at"])
    writer.close()


def to_mlflow(rows: list[StoredRound], experiment: str, name: str, job: dict[str, Any]) -> str:
    """Write a run with the job's settings, to the server in $MLFLOW_TRACKING_URI; returns its id.
    Raises MissingLibrary, and OSError for what MLflow refuses."""
    try:
        from mlflow import MlflowClient
        from mlflow.entities import Metric, Param
        from mlflow.exceptions import MlflowException
    except ImportError:
        raise MissingLibrary("mlflow-skinny") from None
    from learner.schema import flat  # imported here: few commands need it

    settings, samples = flat(job), list(_samples(rows))
    keys, names = mlflow_names(settings), mlflow_names(name for _, name, _ in samples)
    parameters = [Param(keys[key], str(value)[:MAX_VALUE]) for key, value in settings.items()]
    metrics = [
        Metric(names[name], value, int(1000 * row["at"]), row["round"])
        for row, name, value in samples
    ]
    try:
        client = MlflowClient()
        known = client.get_experiment_by_name(experiment)
        where = known.experiment_id if known else client.create_experiment(experiment)
        run = client.create_run(where, run_name=name).info.run_id
        for start in range(0, len(parameters), MAX_PARAMETERS):
            client.log_batch(run, params=parameters[start : start + MAX_PARAMETERS])
        for start in range(0, len(metrics), BATCH):
            client.log_batch(run, metrics=metrics[start : start + BATCH])
        client.set_terminated(run)
    except MlflowException as error:
        raise OSError(f"MLflow: {error}") from error
    return str(run)


def mlflow_names(names: Iterable[str]) -> dict[str, str]:
    """How these names are written in MLflow, which accepts letters, digits, '/_-.: ' and normal
    paths (mlflow.utils.validation). Different names stay different: of two that would become
    equal, the one that MLflow accepts as it is keeps its name."""
    written = {name: _accepted(name) for name in names}
    taken = {name for name, accepted in written.items() if name == accepted}
    for name, accepted in written.items():
        number = 1
        while name != accepted and written[name] in taken:
            number += 1
            written[name] = f"{accepted[: MAX_NAME - 10]}-{number}"
        taken.add(written[name])
    return written


def _accepted(name: str) -> str:
    accepted = re.sub(r"[^/\w.\- :]", "_", name)[:MAX_NAME]
    is_normal = accepted not in ("", ".") and posixpath.normpath(accepted) == accepted
    if is_normal and not accepted.startswith(("/", "..")):
        return accepted
    return accepted.replace("/", "_").lstrip(".") or "_"


def _samples(rows: list[StoredRound]) -> Iterator[tuple[StoredRound, str, float]]:
    for row in rows:
        for name, value in figures(row).items():
            if math.isfinite(value):
                yield row, name, value
