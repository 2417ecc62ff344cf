"""What the study asks of child processes about data and models (`learner.questions`). No torch.

`source` is as in `data.source`, `own` as `learner.job.columns.OwnTable`, and `least` is the owner's
`share.least_records`.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from gossipd.inputs.proposal import Proposal
from gossipd.messages import Message
from gossipd.tasks.withholding import MIN_RECORDS
from learner.questions import Checked, Question, Table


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
    """A preview of data. `file` and `match` are those of the method steps.state."""

    file: Table
    match: Table | None = None
    given: Table = field(default_factory=dict)  # the owner's settings that hold for these data
    matching: Table = field(default_factory=dict)  # the owner's matching, with the proposed one


@dataclass(frozen=True)
class ShowData(Question[Shown]):
    """The first rows of data, and how they fit the `job` with the proposed matching."""

    answered_by = "gossipd_study.drafts.proposals.previews:show_data"

    source: str
    job: str
    own: Table


@dataclass(frozen=True)
class Predict(Question[Table]):
    """What the model in `file` says of the `records`.

    They are a table, an archive of arrays, a picture or a folder of pictures. Without records (''),
    the answer has the `facts` about the model."""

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
    """Compare the joint model in `folder`, as the daemon wrote it, with models of this site."""

    answered_by = "gossipd_study.results.comparison.answers:answer"

    folder: str
    seconds: float = 0.0  # the time limit for training
    train: list[str] | None = None  # the names of the models to train; None for all
    export: bool = False  # whether to write those models into the folder
    is_script: bool = False  # the folder has a script's outputs in place of models
