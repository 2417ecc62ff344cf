"""The *questions*: requests that the daemon and the command line run in a child process
(`learner.programs`), because they need PyTorch or a job's code.

A new program is a question here, and a function that takes it and returns its answer. Questions and
answers are written as JSON, so paths are texts, and a job is its canonical JSON. Answers that go
unchanged to the owner, as results of the control API or with --json, are dictionaries.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, ClassVar, Generic, TypeVar

Answer = TypeVar("Answer")
Table = dict[str, Any]


class Question(Generic[Answer]):
    """`answered_by` names the function as MODULE:NAME. If it `tells_progress`, a caller in a
    terminal lets the owner see what it prints."""

    answered_by: ClassVar[str]
    tells_progress: ClassVar[bool] = False

    @property
    def descriptors(self) -> tuple[int, ...]:
        """The open files that `learner.programs.ask` passes on to the child."""
        return ()


# Data. `source` is as in `data.source`, `own` as `learner.job.columns.OwnTable`, and `least` is the
# owner's `share.least_records`.


@dataclass(frozen=True)
class Checked:
    """Whether data or a device can be used, and what the owner reads. It is not escaped."""

    fits: bool
    lines: list[str]


@dataclass(frozen=True)
class ColumnFigures(Question[Table]):
    """The rounded means and spreads of a table that fits the job."""

    answered_by = "learner.data.tables.own_scales:answer"

    source: str
    job: str
    own: Table
    least: int


# Code and bases.


@dataclass(frozen=True)
class CheckCode(Question[None]):
    """Whether the `references` can be imported. `code` is the text of the one that a job brings."""

    answered_by = "learner.job.references:check_code"

    references: list[str]
    code: str = ""


@dataclass(frozen=True)
class PinBase(Question[Table]):
    """The pin of what `model.base` names. Its files go into `bases_dir`, '' for the user's."""

    answered_by = "learner.job.bases.answers:pinned"
    tells_progress = True

    written: str
    bases_dir: str = ""


@dataclass(frozen=True)
class DownloadBase(Question[None]):
    """Put a pinned base into `bases_dir`, from the hub if it is not on this machine."""

    answered_by = "learner.job.bases.answers:download"

    pinned: Table
    bases_dir: str


# Trained models.


@dataclass(frozen=True)
class SavedModel(Question[Table]):
    """Export or evaluate the model of a stored run. `folder` has the run's checkpoints. `export`:
    the file to write, '' to evaluate the model. `unknown_preparation`: what to ask the owner if the
    version of the preparation matters, '' if the job has it. The others are this peer's data, as in
    `messages.Configure`."""

    answered_by = "learner.saved_model:answer"

    folder: str
    job: str
    export: str = ""
    source: str = ""
    data_dir: str = ""
    own: Table = field(default_factory=dict)
    unknown_preparation: str = ""
    bases: str = ""


@dataclass(frozen=True)
class ScriptFolder(Question[list[str]]):
    """Write the empty `folder` from a script's exported `file` and the folder of its `run`. The
    answer has the names of the files."""

    answered_by = "learner.script.folder:answer"

    file: str
    run: str
    folder: str


@dataclass(frozen=True)
class RepairCheckpoint(Question[bool]):
    """Give the run in `folder` a checkpoint of its last `round`, with these `ranges` of the weights
    in the file `received` (`learner.metadata.final_weights`). The answer: whether these are all."""

    answered_by = "learner.script.finished_runs:repair"

    folder: str
    received: str
    round: int
    ranges: list[tuple[int, int]]


@dataclass(frozen=True)
class DrawLandscape(Question[Table]):
    """Draw the loss around the models in `folder` into `picture`. The answer has the cost."""

    answered_by = "learner.experiments.live:answer"

    folder: str
    picture: str


# Privacy budgets.


@dataclass(frozen=True)
class SpentEpsilon(Question[list[float]]):
    """The ε of each part, which is its steps as (noise, sampling rate, count), and its δ."""

    answered_by = "learner.privacy.report:spent"

    parts: list[tuple[list[tuple[float, float, int]], float]]


@dataclass(frozen=True)
class AffordableRounds(Question[list[tuple[float, int]]]):
    """For some noise multipliers, how many rounds of `steps` steps stay within the budget."""

    answered_by = "learner.privacy.report:affordable_rounds"

    records: int
    epsilon: float
    delta: float
    batch_size: int
    steps: int


# Devices.


@dataclass(frozen=True)
class TryGpu(Question[Checked]):
    """Whether small jobs work on a `device`, as in `learner.device`. With `is_brief`, only one."""

    answered_by = "learner.gpu_trial:answer"

    device: str
    is_brief: bool = False
