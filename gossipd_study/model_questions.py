"""What the study asks of child processes about an exported model (`learner.questions`). No torch.

These are apart from `questions`, because their answers are the API's types, which gossipctl does
not load at its start.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from gossipd.api.model_use import ModelInputs, RecordAnswer, Validation
from gossipd_study.questions import Shown
from learner.questions import Question, Table


@dataclass(frozen=True)
class DescribeModel(Question[ModelInputs]):
    """What the model in `file` predicts, and from which columns."""

    answered_by = "gossipd_study.results.model_inputs:describe"

    file: str


@dataclass(frozen=True)
class MatchRecords(Question[Shown]):
    """How a table or a folder of pictures fits the model in `file`, with the proposed matching."""

    answered_by = "gossipd_study.results.model_inputs:match"

    file: str
    records: str
    own: Table


@dataclass(frozen=True)
class UsedModel:
    """An exported model, with what it needs to answer."""

    file: str
    site: str = ""  # see `Model.assume_site`
    base: str = ""  # the folder of the model's base
    data_dir: str = ""  # a data directory that may have the base


@dataclass(frozen=True)
class PredictRecord(Question[RecordAnswer]):
    """What a model says of the cells of one `record`, or of the file of a `picture`."""

    answered_by = "gossipd_study.results.one_record:answer"

    model: UsedModel
    record: dict[str, str]
    picture: str = ""


@dataclass(frozen=True)
class Validate(Question[Validation]):
    """How well a model does on the `records`: a table, or a folder of pictures."""

    answered_by = "gossipd_study.results.validation.answer:validate"

    model: UsedModel
    records: str
    own: Table
    run_folders: list[str] = field(default_factory=list)  # of this user's sites that trained it
    dismissed: list[str] = field(default_factory=list)  # the doubts to which the owner has said no
    on_page: bool = False  # for the wording of the notes
    device: str = "auto"  # as `learner.device`
