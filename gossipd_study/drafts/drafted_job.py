"""Draft a job from an owner's data, short enough to be read and corrected.

First, `from_table` or `from_pictures` looks at the data, and chooses the model and the section
[data]. This module then writes job.toml, section by section. It writes text and not a dictionary,
because each setting gets a comment.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from gossipd.bases.storage import Say
from gossipd.messages import Message, Remedy
from gossipd_study.drafts import bases, study
from gossipd_study.drafts.column_draft import Draft
from gossipd_study.drafts.exchange import exchange_for, masked_exchange
from gossipd_study.drafts.from_pictures import draft_from_pictures
from gossipd_study.drafts.from_table import draft_from_table
from gossipd_study.drafts.length import length_lines
from gossipd_study.drafts.model_draft import (
    SMALL_CONVNET,
    ModelDraft,
    model_section,
    optimizer_section,
)
from gossipd_study.drafts.options import NO_BASE, DraftOptions, Notify
from gossipd_study.drafts.private import PrivateDraft
from learner.data.account import Account
from learner.data.messages import terminal_only
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.schema import toml_value

START_COMMENT = "# Start the network: gossipd start --config gossipd.toml --job job.toml\n"
WEIGHTING_LINE = (
    'weighting = "samples"  # each record counts the same; for a private job:'
    " gossipd init --epsilon\n"
)
SCAFFOLD_LINE = 'name = "scaffold"  # owners send mean gradients too, which gains on words\n'
SECURE_AGGREGATION_LINE = (
    "secure_aggregation = true  # owners get only the sum of the updates (gossipd manual privacy)\n"
)
SMALLEST_GROUP_COMMENT = """\
# The smallest group. Name all owners if a round covers all rows of one: else the sums with and
# without that owner would reveal its update.
"""
ONLY_REGRESSION = Message(
    "only the regression can use an exposure or a late entry, so there is no model and no curve"
)
NO_PRIVATE_SURVIVAL = Message(
    "cannot protect a time to an event, whose loss compares records with each other",
    Remedy(
        "leave out --time, and predict whether the event came by a fixed time",
        page="leave out the time, and predict whether the event came by a fixed time",
    ),
    field="epsilon",
).prefixed("--epsilon ", page="ε ")
NO_PRIVATE_CONVNET = Message(
    "needs a pretrained base for pictures, because the noise grows with the number of trained"
    " weights",
    Remedy("name one with --base (gossipd manual pretrained)", page="use a pretrained model"),
    field="epsilon",
).prefixed("--epsilon ", page="ε ")


@dataclass(frozen=True, slots=True)
class DraftedJob:
    """The text of job.toml, and what only its founder is shown."""

    text: str
    columns: Mapping[str, Draft]  # of a table
    classes: Sequence[str]  # of a folder of pictures
    account: Account
    questions: list[Message]  # that the draft has answered in the cautious way


def draft_job(
    source: str,
    predict: Sequence[str],
    kind: str,
    own: OwnTable,
    owners: int,
    *,
    say: Say = lambda _: None,
    **other_options: Any,
) -> str:
    """Draft a job and return only its text. The arguments are the fields of `DraftOptions`.

    `say` gets the notes as lines, then what is left out and what is open. Raises LearnerError."""
    options = DraftOptions(source, predict, kind, own, owners, **other_options)
    job = draft_from_options(options, notify=lambda note: say(str(note)))
    for line in job.account.lines():
        say(line)
    for question in job.questions:
        say(f"open question: {question}")
    return job.text


def draft_from_options(options: DraftOptions, notify: Notify) -> DraftedJob:
    """Draft a job. `notify` gets the notes for the founder. Raises LearnerError."""
    if options.epsilon and options.time:
        raise LearnerError("job", NO_PRIVATE_SURVIVAL)
    if options.trains and not options.plan.allows_model:
        notify(ONLY_REGRESSION)
        options = replace(options, trains=False)
    if options.plan.regression or "exposure" in options.plan.at_risk:
        options = replace(options, kind="number")  # a few small counts look like classes
    if not options.trains:  # a study with statistics only
        options = replace(options, base=NO_BASE)
    model = _draft_model(options, notify)

    private = None
    if options.epsilon:
        private = _draft_privacy(model, options)
        for note in private.notes():
            notify(note)
        if options.sites:
            notify(study.NOT_FOR_PRIVATE_JOBS)
    questions = [
        drafted.question.about(drafted.heading)
        for drafted in model.columns.values()
        if drafted.question
    ]
    questions += model.questions
    return DraftedJob(
        _job_text(model, private, options), model.columns, model.classes, model.account, questions
    )


def _draft_model(options: DraftOptions, notify: Notify) -> ModelDraft:
    source_kind = options.source.partition(":")[0]
    if source_kind == "csv":
        return draft_from_table(options, notify)
    if source_kind == "folder":
        return draft_from_pictures(options, notify)
    message = Message(
        f"{options.source}: a job can be drafted from a table or a folder of images",
        "check the path.",
        terminal_only(
            "Volumes, sound and other files need a training script (gossipd manual scripts)"
        ),
    )
    raise LearnerError("data", message)


def _draft_privacy(model: ModelDraft, options: DraftOptions) -> PrivateDraft:
    """Derive the private settings from ε, rows, owners and [data]. Raises LearnerError."""
    if model.network is SMALL_CONVNET:
        raise LearnerError("job", NO_PRIVATE_CONVNET)
    return PrivateDraft(
        epsilon=options.epsilon,
        owners=max(1, options.all_owners),
        rows=options.rows,
        data=tomllib.loads(_data_section(model))["data"],
        base_width=model.base.width if model.base else 0,
        class_counts=model.class_counts,
    )


def _job_text(model: ModelDraft, private: PrivateDraft | None, options: DraftOptions) -> str:
    """Put the sections of job.toml together."""
    name = re.sub(r"[^\w -]", " ", Path(options.path).stem).strip() or "job"
    text = f"{START_COMMENT}name = {toml_value(name)}\n\n"
    text += study.study_section(
        options.sites,
        _evaluation(model, options),
        is_private=private is not None,
        is_closed=options.closed,
    )
    text += model.statistics_section
    text += _privacy_section(private, options)
    if options.trains:
        text += _training_sections(model, private, options)
        text += model_section(model, options) + "\n"
        text += private.optimizer_section() if private else optimizer_section(model)
        text += "\n"
    text += _data_section(model)
    if model.base is not None:
        text += bases.pin_sections(model.base)
    return text


def _evaluation(model: ModelDraft, options: DraftOptions) -> str:
    """Choose `study.evaluation`. Cross-validation trains repeatedly, so it needs a cheap model."""
    if not options.trains:
        return ""
    return "held-out" if model.network is SMALL_CONVNET else "cross-validation"


def _privacy_section(private: PrivateDraft | None, options: DraftOptions) -> str:
    lines = ""
    if private is not None:
        lines += private.privacy_lines()
    if options.secure_aggregation:
        lines += SECURE_AGGREGATION_LINE
    return f"[privacy]\n{lines}\n" if lines else ""


def _training_sections(
    model: ModelDraft, private: PrivateDraft | None, options: DraftOptions
) -> str:
    """Write [algorithm], [training] and [gossip]."""
    if options.secure_aggregation:
        exchange = masked_exchange(model.weight_count)
    else:
        exchange = exchange_for(model.weight_count, options.all_owners)
    min_peers = f"min_peers = {options.owners}  # training waits until so many owners are there\n"
    if private is not None:
        return f"[training]\n{min_peers}{private.length_lines()}\n{exchange.section}"

    if options.secure_aggregation:
        min_peers = SMALLEST_GROUP_COMMENT + min_peers
    # Without classes, `class_counts` is [rows]. A folder of pictures has no columns.
    table_rows = sum(model.class_counts) if model.columns else 0
    length = length_lines(options.rows, table_rows, options.all_owners, exchange)
    algorithm = _algorithm_section(model, options)
    return f"{algorithm}[training]\n{min_peers}{length}\n{exchange.section}"


def _algorithm_section(model: ModelDraft, options: DraftOptions) -> str:
    """Name scaffold only for hashed words, where it gains ten points; tables and pretrained bases
    gain nothing. A study keeps the default, which its cross-validation can follow."""
    name = SCAFFOLD_LINE if model.reads_words and not options.is_study else ""
    return f"[algorithm]\n{name}{WEIGHTING_LINE}\n"


def _data_section(model: ModelDraft) -> str:
    return f"[data]\n{model.data_settings}"
