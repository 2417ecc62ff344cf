"""What the founder's data decide of a job: its model, its optimizer and the section [data].

The `Task`, such as classification, suggests a learning rate and an L2 penalty, which are scaled
here.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from gossipd.bases.pin import Base
from gossipd.messages import Message
from gossipd.tasks import Task
from gossipd_study.drafts import bases
from gossipd_study.drafts.column_draft import Draft
from gossipd_study.drafts.options import DraftOptions
from gossipd_study.drafts.wide import Adjustment
from learner.data.account import Account
from learner.job.settings import Optimizer
from learner.schema import toml_value

# A base's features and pixels tell more than a table's columns, and spread it over many inputs. So
# they get only this share of a table's penalty.
PENALTY_SHARE_OF_FEATURES = 0.25


@dataclass(frozen=True, slots=True)
class Network:
    """A built-in network, its comment in the job, and a factor for the task's learning rate."""

    name: str
    comment: str
    rate_factor: float = 1.0


TABLE_NETWORK = Network(
    "table", "a linear path beside a hidden layer, with bends of the numbers; or linear"
)
HEAD_ON_BASE = Network("linear", "the head on the base's features; or mlp")
SMALL_CONVNET = Network("convnet", "small, and not pretrained", rate_factor=0.3)
PRIVATE_NETWORK = Network("linear", "few weights, because each gets noise")


@dataclass(frozen=True, slots=True)
class ModelDraft:
    """The result of looking at a table or a folder of pictures."""

    network: Network
    base: Base | None
    task: Task
    weight_count: int
    """About how many weights are trained."""
    data_settings: str
    """The TOML of [data], without that line."""
    class_counts: Sequence[int]
    """The founder's records of each class; one number if no classes are predicted."""
    account: Account
    classes: Sequence[str] = ()
    """The classes of a folder of pictures."""

    # Only a table has the following.
    columns: Mapping[str, Draft] = field(default_factory=dict)
    reads_words: bool = False
    """Whether all inputs are texts, and the network learns weights for their words, without a
    base."""
    outcome_count: int = 1
    """The loss is the mean over so many columns, so each weighs less against the penalty."""
    adjustment: Adjustment = field(default_factory=Adjustment)
    """Changes for a table with very many columns, or with several rows for each patient."""
    questions: Sequence[Message] = ()
    """The open questions about the rows, cells or folders, and about the statistics."""
    statistics_section: str = ""
    """The TOML of [statistics], or ''."""


def model_section(model: ModelDraft, options: DraftOptions) -> str:
    """Write the section [model]."""
    is_private = bool(options.epsilon)
    network = PRIVATE_NETWORK if is_private else model.network
    text = "[model]\n"
    if model.base is not None:
        text += bases.base_lines(model.base, options.base)
    text += f'name = "{network.name}"  # {network.comment}\n'
    if is_private:
        return text
    # The loss for a time to an event only compares records, so an intercept would cancel out.
    if len(options.sites) > 1 and not model.task.has_events:
        sites = toml_value(list(options.sites))
        text += f"site_intercepts = {sites}  # each has its own base rate, which the others see\n"
    return text + model.adjustment.options_line


def optimizer_section(model: ModelDraft) -> str:
    """Write the section [optimizer] of a job without differential privacy."""
    task_rate = model.task.drafted_rate or Optimizer().lr
    rate = task_rate * model.network.rate_factor * model.adjustment.rate_factor
    penalty = model.task.drafted_penalty / model.outcome_count
    if model.network is not TABLE_NETWORK or model.base is not None:
        penalty *= PENALTY_SHARE_OF_FEATURES
    penalty *= model.adjustment.penalty_factor
    return (
        "[optimizer]\n"
        f"lr = {rate:g}\n"
        'schedule = "cosine"  # the rate falls to 0 in the last round\n'
        f"penalty = {penalty:.3g}  # L2, divided by all owners' rows; raise it if the model"
        " overfits\n"
    )


def preparation_line(version: int) -> str:
    """Write `data.preparation`."""
    return f"preparation = {version}  # the version of the rules by which files become inputs\n"
