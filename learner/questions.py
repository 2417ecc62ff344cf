"""The questions of the daemon and the command line, and the types of their answers.

To add one, write a class here, and a function that takes it and returns the answer. Questions and
answers travel as JSON, so paths are strings, and a job is its canonical JSON. An answer that goes
unchanged to the owner, through the control API or --json, is a dictionary.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, ClassVar, Generic, TypeVar

Answer = TypeVar("Answer")
Table = dict[str, Any]  # a JSON object, not a table of data


class Question(Generic[Answer]):
    """The base class of questions. The type parameter is the type of the answer."""

    answered_by: ClassVar[str]  # the function that answers, as MODULE:NAME
    # Whether a caller in a terminal shows the child's output.
    tells_progress: ClassVar[bool] = False

    @property
    def descriptors(self) -> tuple[int, ...]:
        """The open files that `learner.programs.ask` passes on to the child."""
        return ()


# Questions about data.


@dataclass(frozen=True)
class Checked:
    """The result of checking data or a device."""

    fits: bool  # whether it can be used
    lines: list[str]  # the report for the owner; the text is not escaped


@dataclass(frozen=True)
class ColumnFigures(Question[Table]):
    """Compute the rounded mean and spread of the columns of a table that fits the job."""

    answered_by = "learner.data.tables.own_scales:answer"

    source: str  # where the table is, as in `data.source`
    job: str
    own: Table  # how the owner's table matches the job (`learner.job.columns.OwnTable`)
    least: int  # the fewest records behind a shared number (`share.least_records`)


# Code and bases.


@dataclass(frozen=True)
class CheckCode(Question[None]):
    """Check that the classes and functions that a job names can be imported."""

    answered_by = "learner.job.references:check_code"

    references: list[str]  # their names
    code: str = ""  # the source text, if the job brings its own code


@dataclass(frozen=True)
class PinBase(Question[Table]):
    """Pin a base, and store its files."""

    answered_by = "learner.job.bases.answers:pinned"
    tells_progress = True

    written: str  # the value of `model.base`
    bases_dir: str = ""  # where to store the files; '' for the current user's folder


@dataclass(frozen=True)
class DownloadBase(Question[None]):
    """Put a pinned base into `bases_dir`, from Hugging Face if it is not on this machine."""

    answered_by = "learner.job.bases.answers:download"

    pinned: Table
    bases_dir: str


# Trained models.


@dataclass(frozen=True)
class SavedModel(Question[Table]):
    """Export or evaluate the model of a stored run."""

    answered_by = "learner.saved_model:answer"

    folder: str  # the folder with the run's checkpoints
    job: str
    export: str = ""  # the file to write; '' to evaluate the model
    source: str = ""  # this peer's data source, or '' for the job's
    data_dir: str = ""  # where torchvision finds or stores data sets
    own: Table = field(default_factory=dict)  # as in `ColumnFigures`
    # Set only if it is unknown which version of the preparation the run has used: the error message
    # with which the child fails if the version matters for these data.
    unknown_preparation: str = ""
    bases: str = ""  # the folder of bases


@dataclass(frozen=True)
class ScriptFolder(Question[list[str]]):
    """Export a script's model as a folder for transformers or PEFT. The answer lists the files."""

    answered_by = "learner.script.folder:answer"

    file: str  # the exported weights
    run: str  # the folder of the run
    folder: str  # the empty folder to write to


@dataclass(frozen=True)
class RepairCheckpoint(Question[bool]):
    """Write a run's lost final checkpoint from weights that another peer has sent. The answer says
    whether these weights cover the whole model.
    """

    answered_by = "learner.script.finished_runs:repair"

    folder: str  # the folder of the run
    received: str  # the file with the weights (`learner.metadata.final_weights`)
    round: int  # the run's last round
    ranges: list[tuple[int, int]]  # which weights to take, as (start, stop)


@dataclass(frozen=True)
class DrawLandscape(Question[Table]):
    """Plot the loss landscape around the models in `folder`, into the file `picture`."""

    answered_by = "learner.experiments.live:answer"

    folder: str
    picture: str


# Privacy budgets.


@dataclass(frozen=True)
class SpentEpsilon(Question[list[float]]):
    """Compute the ε that each of several lists of private steps has spent."""

    answered_by = "learner.privacy.report:spent"

    # Each entry is (steps, δ). The steps are (noise multiplier, sampling rate, count).
    parts: list[tuple[list[tuple[float, float, int]], float]]


@dataclass(frozen=True)
class AffordableRounds(Question[list[tuple[float, int]]]):
    """Compute how many rounds of `steps` steps stay within the privacy budget (ε, δ). The answer
    has pairs of a noise multiplier and the number of rounds that it allows.
    """

    answered_by = "learner.privacy.report:affordable_rounds"

    records: int
    epsilon: float
    delta: float
    batch_size: int
    steps: int


# Devices.


@dataclass(frozen=True)
class TryGpu(Question[Checked]):
    """Try small jobs on a GPU."""

    answered_by = "learner.gpu_trial:answer"

    device: str  # as in the setting `learner.device`
    is_confined: bool = False  # if true, try only one job, and what libraries do in the sandbox
