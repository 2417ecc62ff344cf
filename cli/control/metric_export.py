"""Exports the metrics of runs for `gossipctl metrics`: as CSV, for TensorBoard, and to MLflow."""

from __future__ import annotations

import csv
import math
import posixpath
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, TextIO

from cli.control.run_names import settings_of
from gossipd.client import Target, call

if TYPE_CHECKING:
    from gossipd.api.metrics import StoredRound
    from gossipd.api.runs import DescribedRun
    from gossipd.script.runs.config_values import Config

PAGE = 5000  # how many rounds are requested from the daemon at once
# MLflow's limits.
BATCH = 1000  # metrics in one request
MAX_PARAMETERS = 100  # parameters in one request
MAX_VALUE = 6000  # characters in a parameter's value
MAX_NAME = 250  # characters in the name of a metric, a parameter or a run

MAX_FOLDER = 100  # the longest name of a run's folder, in ASCII characters
# Windows treats a file with one of these names as a device, whatever its extension.
WINDOWS_DEVICE = re.compile(r"(?i)(?<![^/])(con|prn|aux|nul|com\d|lpt\d)(?= *(\.|/|$))")


class MissingLibrary(Exception):
    """A library for the export is not installed; it comes with the extra `export`."""


@dataclass(slots=True)
class History:
    """A run and the metrics of its rounds."""

    # The run's id; '' for the current run.
    run: str
    # A few words that tell it apart from the other chosen runs.
    label: str
    # Its entry in `gossipctl job runs`, if it has one.
    described: DescribedRun | None
    rounds: list[StoredRound] = field(default_factory=list)

    @property
    def number(self) -> int | str:
        """The run's number in the table of `gossipctl job runs`, or else its id."""
        return (self.described.get("row") if self.described else None) or self.run

    @property
    def name(self) -> str:
        """The name that the training script has given the run, or ''."""
        return self.described.get("name", "") if self.described else ""

    @property
    def folder(self) -> str:
        """The label as a folder name. It begins with the run's number or id, so it is unique."""
        return re.sub(r"[^A-Za-z0-9.=+-]+", "_", self.label)[:MAX_FOLDER].rstrip("._")

    @property
    def parameters(self) -> Config:
        """The run's hyperparameters: its config, the job's settings that differ between runs, and
        its number and name. Empty unless the run is of a training script.
        """
        if self.described is None or "row" not in self.described:
            return {}
        parameters: Config = {"run.number": self.number, "run.name": self.name}
        for key, value in settings_of(self.described).items():
            parameters[key] = value if isinstance(value, int | float | str) else str(value)
        return parameters


def all_rounds(target: Target, since: int = 0, run: str = "") -> list[StoredRound]:
    """Fetch the stored rounds of a run ('' for the current one), from round `since` on, oldest
    first. Raises ControlError.
    """
    # The daemon sends the newest rounds that fit, so the pages go backwards in time.
    pages: list[list[StoredRound]] = []
    before = 0  # the oldest round so far, before which the next page ends; 0 for the first page
    while True:
        params: dict[str, Any] = {"since": since, "limit": PAGE} | ({"run": run} if run else {})
        if before:
            params["before"] = before
        page: list[StoredRound] = call(target, "metrics.get", params)["history"]
        if page:
            pages.append(page)
            before = page[0]["round"]
        if len(page) < PAGE:
            return [row for page in reversed(pages) for row in page]


def figures(row: StoredRound) -> dict[str, float]:
    """Return the numbers of a round by name. A script's own metric is named reported.NAME."""
    reported = {f"reported.{name}": value for name, value in (row.get("reported") or {}).items()}
    return {
        name: float(value)
        for name, value in {**row, **reported}.items()
        if isinstance(value, int | float) and name not in ("round", "at")
    }


def write_csv(histories: Sequence[History], file: TextIO, *, names_runs: bool = False) -> None:
    """Write one CSV line for each round. The columns are the run's number (only with `names_runs`),
    the round's number, its end as Unix time, and every figure that any round has.
    """
    lines: list[dict[str, Any]] = []
    for history in histories:
        run = {"run": history.number} if names_runs else {}
        for row in history.rounds:
            lines.append({**run, "round": row["round"], "at": row["at"], **figures(row)})
    names = list(dict.fromkeys(name for line in lines for name in line))
    writer = csv.DictWriter(file, names, lineterminator="\n")
    writer.writeheader()
    writer.writerows(lines)


def to_tensorboard(history: History, folder: Path) -> None:
    """Write event files, with the parameters as hparams. Raises MissingLibrary, OSError."""
    try:
        from tensorboard.compat.proto.event_pb2 import Event
        from tensorboard.plugins.hparams.summary_v2 import hparams_pb
        from tensorboard.summary import Writer
        from tensorboard.summary.writer.event_file_writer import EventFileWriter
    except ImportError:
        raise MissingLibrary("tensorboard") from None
    if parameters := history.parameters:
        began_at = history.rounds[0]["at"]
        summary = hparams_pb(parameters, trial_id=history.folder, start_time_secs=began_at)
        events = EventFileWriter(str(folder))
        events.add_event(Event(wall_time=began_at, summary=summary))
        events.close()
    writer = Writer(str(folder))
    for row, name, value in _points(history.rounds):
        writer.add_scalar(name, value, row["round"], wall_time=row["at"])
    writer.close()


def to_mlflow(
    history: History, experiment: str, *, name: str, peer: str, job: dict[str, Any]
) -> str:
    """Write a run with its parameters and the job's settings to the server in $MLFLOW_TRACKING_URI.

    Returns MLflow's id of the run. Raises MissingLibrary, and OSError if MLflow refuses something.
    """
    try:
        from mlflow import MlflowClient
        from mlflow.entities import Metric, Param
        from mlflow.exceptions import MlflowException
    except ImportError:
        raise MissingLibrary("mlflow-skinny") from None
    from learner.schema import flat  # imported here: few commands need it

    settings = flat(job)
    for key, value in history.parameters.items():
        # If the job and the script's config both have a key such as `seed`, keep the job's value as
        # `job.seed`. A parameter with a dot is the job's own setting, so it needs no copy.
        if "." not in key and key in settings:
            settings[f"job.{key}"] = settings[key]
        settings[key] = value
    points = list(_points(history.rounds))
    keys = mlflow_names(settings)
    names = mlflow_names(name for _, name, _ in points)
    parameters = [Param(keys[key], str(value)[:MAX_VALUE]) for key, value in settings.items()]
    metrics = [
        Metric(names[name], value, int(1000 * row["at"]), row["round"])
        for row, name, value in points
    ]
    try:
        client = MlflowClient()
        known = client.get_experiment_by_name(experiment)
        where = known.experiment_id if known else client.create_experiment(experiment)
        run = client.create_run(where, run_name=name[:MAX_NAME], tags={"peer": peer}).info.run_id
        for start in range(0, len(parameters), MAX_PARAMETERS):
            client.log_batch(run, params=parameters[start : start + MAX_PARAMETERS])
        for start in range(0, len(metrics), BATCH):
            client.log_batch(run, metrics=metrics[start : start + BATCH])
        client.set_terminated(run)
    except MlflowException as error:
        raise OSError(f"MLflow: {error}") from error
    return str(run)


def mlflow_names(names: Iterable[str]) -> dict[str, str]:
    """Map each name to a name that MLflow accepts.

    Different names stay different, even if case is ignored. If two names would become equal, the
    one that was valid already stays unchanged, and the other gets a number.
    """
    accepted = {name: _accepted(name) for name in names}
    unique = {}
    taken = set()
    for name in sorted(accepted, key=lambda name: name != accepted[name]):  # valid names first
        candidate = accepted[name]
        number = 1
        while candidate.casefold() in taken:
            number += 1
            candidate = f"{accepted[name][: MAX_NAME - 10]}-{number}"
        taken.add(candidate.casefold())
        unique[name] = candidate
    return {name: unique[name] for name in accepted}


def _accepted(name: str) -> str:
    """Replace what MLflow would refuse in a name.

    The server may run on Windows and store each name as a file. It then accepts only letters,
    digits and '/_-. '. The name must be a normalized path, and no part of it may end with a space
    or a dot (mlflow.utils.validation).
    """
    accepted = re.sub(r"[^/\w.\- ]", "_", name)[:MAX_NAME]
    is_normal = accepted not in ("", ".") and posixpath.normpath(accepted) == accepted
    if not is_normal or accepted.startswith(("/", "..")):
        accepted = accepted.replace("/", "_").lstrip(".") or "_"
    accepted = WINDOWS_DEVICE.sub(r"\g<0>_", accepted)[:MAX_NAME]  # "nul" becomes "nul_"
    return re.sub(r"[ ./]$|[ .](?=/)", "_", accepted)


def _points(rows: list[StoredRound]) -> Iterator[tuple[StoredRound, str, float]]:
    for row in rows:
        for name, value in figures(row).items():
            if math.isfinite(value):
                yield row, name, value
