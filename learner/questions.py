"""What the daemon and the command line ask of the learner's programs (`learner.programs`).

A new program is a question here, and a function that takes it and returns its answer. Questions and
answers are written as JSON, so paths are texts, and a job is its canonical JSON. Answers that go
unchanged to the owner, as results of the control API or with --json, are dictionaries.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, ClassVar, Generic, TypeVar

from gossipd.inputs.proposal import Proposal
from gossipd.messages import Message
from gossipd.tasks.withholding import MIN_RECORDS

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
    """Whether the data can be used, and what the owner reads. The lines are not escaped."""

    fits: bool
    lines: list[str]


@dataclass(frozen=True)
class CheckData(Question[Checked]):
    """What a model will see of data, and whether they fit the `job`, if there is one."""

    answered_by = "gossipd_study.drafts.answers:answer_check"
    tells_progress = True

    source: str
    job: str = ""
    own: Table = field(default_factory=dict)


@dataclass(frozen=True)
class ProposeMatching(Question[Proposal]):
    """How the columns, values and units of a table may correspond to the job's."""

    answered_by = "gossipd_study.drafts.proposals:answer"

    source: str
    job: str
    own: Table


@dataclass(frozen=True)
class Drafted:
    """The TOML text of a drafted job, the warnings by their columns, and its open questions."""

    text: str
    warnings: dict[str, Message]
    questions: list[Message]


@dataclass(frozen=True)
class DraftJob(Question[Drafted]):
    """A job for these data; `gossipd_study.drafts.options.DraftOptions` explains the fields."""

    answered_by = "gossipd_study.drafts.answers:answer_draft"
    tells_progress = True

    source: str
    predict: list[str]
    kind: str
    owners: int
    base: str
    own: Table = field(default_factory=dict)
    least: int = MIN_RECORDS
    rows: int = 0
    time: str = ""
    events: list[str] = field(default_factory=list)
    classes: list[str] = field(default_factory=list)
    secure_aggregation: bool = False
    sites: list[str] = field(default_factory=list)
    epsilon: float = 0.0
    choices: Table = field(default_factory=dict)
    statistics: bool = False
    trains: bool = True
    closed: bool = False
    plan: Table = field(default_factory=dict)


@dataclass(frozen=True)
class ShowDraft(Question[tuple[str, Table]]):
    """The text of a drafted job, and the `draft` of the method steps.state."""

    answered_by = "gossipd_study.drafts.proposals.previews:show_draft"

    draft: DraftJob


@dataclass(frozen=True)
class Shown:
    """`file` and `match` are those of the method steps.state. `given`: the owner's settings that
    hold for these data; `matching`: their names, values and factors with the proposed ones."""

    file: Table
    match: Table | None = None
    given: Table = field(default_factory=dict)
    matching: Table = field(default_factory=dict)


@dataclass(frozen=True)
class ShowData(Question[Shown]):
    """The first rows of data, and how they fit the `job` with the proposed matching."""

    answered_by = "gossipd_study.drafts.proposals.previews:show_data"

    source: str
    job: str
    own: Table


@dataclass(frozen=True)
class ColumnFigures(Question[Table]):
    """The rounded means and spreads of a table that fits the job."""

    answered_by = "gossipd_study.drafts.answers:column_figures"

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
class Predict(Question[Table]):
    """What the model in `file` says of the `records`: a table, an archive of arrays, a picture or a
    folder of pictures. Without records (''), the answer has the `facts` about the model."""

    answered_by = "gossipd_study.results.prediction:answer"

    file: str
    records: str
    own: Table
    keep: list[str] = field(default_factory=list)  # the columns to show beside the answers
    network: str = ""  # the function that makes a network of own code
    code: str = ""  # the text of its file, for `net.py:function`
    trained_by: str = ""  # the job's file, for a model with weights only
    threshold: float | None = None  # see `Model.decide`, also for `event`
    event: str = ""
    base: str = ""  # the folder of the model's base
    site: str = ""  # see `Model.assume_site`
    # Of more records, the answer has the first, their `count`, and the `first_right` answer.
    most_rows: int | None = None
    descriptor: int | None = None  # an open file that gets all answers (`Answered.line`)
    device: str = "auto"

    @property
    def descriptors(self) -> tuple[int, ...]:
        return () if self.descriptor is None else (self.descriptor,)


@dataclass(frozen=True)
class Compare(Question[Table]):
    """Compare the joint model in `folder`, as the daemon wrote it, with the models in `train`
    (None: all), which train for `seconds` at most. With `export`, they are written to the folder.
    If it `is_script`, the folder has the outputs of a script instead."""

    answered_by = "gossipd_study.results.comparison.answers:answer"

    folder: str
    seconds: float = 0.0
    train: list[str] | None = None
    export: bool = False
    is_script: bool = False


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
