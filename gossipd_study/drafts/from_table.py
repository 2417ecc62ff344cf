"""Draft the columns and the model of a job from the founder's table."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, replace

import numpy

from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd_study.drafts import analysis_plan
from gossipd_study.drafts.cell_doubts import table_questions
from gossipd_study.drafts.column_draft import as_toml, job_columns
from gossipd_study.drafts.columns import apply_own_settings, drafted_columns
from gossipd_study.drafts.design_effect import design_effect
from gossipd_study.drafts.exchange import weights_for_table
from gossipd_study.drafts.footers import footer_questions
from gossipd_study.drafts.model_draft import (
    HEAD_ON_BASE,
    TABLE_NETWORK,
    ModelDraft,
    preparation_line,
)
from gossipd_study.drafts.options import NO_BASE, DraftOptions, Notify
from gossipd_study.drafts.personal_columns import warning_about_words
from gossipd_study.drafts.statistics import StatisticsDraft
from gossipd_study.drafts.table_bases import TableInputs, with_picture_base, with_text_base
from gossipd_study.drafts.wide import Adjustment, adjust_for_width
from learner.data.account import Account
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import Table
from learner.data.tables.files.second_headers import second_headers_in
from learner.data.tables.matching import fit
from learner.data.tables.source import opened
from learner.errors import LearnerError
from learner.job.columns import Column, OwnTable, tasks_for

COLUMNS_COMMENT = """\
# What the columns mean, for all owners. Each owner's columns and values are found by their names.
# The model sees (number - typical) / spread. Correct what is wrong; all members read this file.
"""
PICTURES_WITHOUT_BASE = Message(
    "pictures, which need a base",
    Remedy("leave out --base none", page="use a pretrained model", field="pretrained"),
)
# Vague on purpose: this becomes a comment in the job, and the real error may name a file.
PICTURES_NOT_USED = Message("pictures that could not be used when this was drafted")


def draft_from_table(options: DraftOptions, notify: Notify) -> ModelDraft:
    """Read the table, and choose columns, base and network. Raises LearnerError."""
    table = opened(options.path, options.own)
    second_headers = second_headers_in(table.notes)
    for note in second_headers:
        if note.is_misread:
            raise LearnerError("data", note.message.prefixed(f"{options.path}: "))
    try:
        options = replace(options, plan=analysis_plan.with_headings(options.plan, table))
        inputs = _choose_inputs(table, options, notify)
        event_line = _event_line(inputs, options)
        statistics, questions = _draft_statistics(table, inputs, options, notify)
    except ValueError as error:  # also Unclear
        raise LearnerError("data", Message.of(error).prefixed(f"{options.path}: ")) from error

    if options.trains and (warning := warning_about_words(inputs.names_of_kind("text"))):
        notify(warning)

    cleaned = apply_own_settings(table, options.own)
    questions = [*table_questions(inputs.drafts, cleaned, options.own), *questions]
    columns = job_columns(inputs.drafts)
    task = tasks_for(columns)[0]  # the default among the tasks that suit the outcomes
    outcomes = [column for column in columns.values() if column.predict]
    network = HEAD_ON_BASE if inputs.base_reads_all else TABLE_NETWORK
    column_dicts = {name: asdict(column) for name, column in columns.items()}
    # One output for each outcome, or for each class of a single outcome.
    output_count = max(len(outcomes), len(outcomes[0].classes))

    adjustment = adjust_for_width(column_dicts, len(table), task)
    is_wide = bool(adjustment.options_line)  # few rows for its many columns
    if is_wide:  # the adjustment has a linear model and a strong L2 penalty already
        weight_count = weights_for_table("linear", column_dicts, output_count)
    else:
        weight_count = weights_for_table(network.name, column_dicts, output_count)
        adjustment = Adjustment(penalty_factor=_design_effect(table, columns, options))

    settings = preparation_line(table.preparation)
    settings += event_line + inputs.picture_settings
    return ModelDraft(
        network=network,
        base=inputs.base,
        task=task,
        weight_count=weight_count,
        data_settings=f"{settings}\n{COLUMNS_COMMENT}{as_toml(inputs.drafts)}",
        class_counts=_class_counts(table, columns, options.own)
        if task.has_classes
        else [len(table)],
        account=inputs.account,
        columns=inputs.drafts,
        reads_words=inputs.base is None and _has_only_texts(inputs),
        outcome_count=1 if task.has_events else len(outcomes),  # time and status count as one
        adjustment=adjustment,
        statistics_section=statistics,
        questions=[
            *(note.message for note in second_headers),
            *footer_questions(table),
            *questions,
        ],
    )


def _event_line(inputs: TableInputs, options: DraftOptions) -> str:
    if options.time:  # the status column lists its events
        return ""
    columns = job_columns(inputs.drafts)
    outcomes = {name: column for name, column in columns.items() if column.predict}
    return analysis_plan.event_line(outcomes, options.events)


def _draft_statistics(
    table: Table, inputs: TableInputs, options: DraftOptions, notify: Notify
) -> tuple[str, list[Message]]:
    """Return the section [statistics] or '', and the open questions. Raises Unclear."""
    if not options.has_statistics and not options.time:
        return "", []
    statistics = StatisticsDraft(table, inputs.drafts, options)
    if not options.has_statistics:  # late entry misleads a trained model too
        question = statistics.entry_question()
        return "", [question] if question else []
    section = statistics.section()
    for note in statistics.notes:
        notify(note)
    return section, statistics.questions


def _choose_inputs(table: Table, options: DraftOptions, notify: Notify) -> TableInputs:
    """Draft the columns with their base. Unusable pictures are left out, if other inputs remain."""
    if options.base == NO_BASE:
        return _draft_columns(table, options, why_no_pictures=PICTURES_WITHOUT_BASE)
    inputs = _draft_columns(table, options)
    if not inputs.names_of_kind("picture"):
        return with_text_base(table, inputs, options, notify)
    try:
        return with_picture_base(table, inputs, options, notify)
    except (Unclear, LearnerError) as picture_error:
        try:
            inputs = _draft_columns(table, options, why_no_pictures=PICTURES_NOT_USED)
            inputs = with_text_base(table, inputs, options, notify)
        except (Unclear, LearnerError):
            raise picture_error from None
        notify(Message.of(picture_error).prefixed("warning: drafted without the pictures: "))
        return inputs


def _draft_columns(
    table: Table, options: DraftOptions, *, why_no_pictures: Message = NO_MESSAGE
) -> TableInputs:
    account = Account()
    drafts = drafted_columns(
        table,
        options.predict,
        options.kind,
        options.own,
        least=options.least,
        time=options.time,
        events=options.events,
        classes=options.classes,
        choices=options.choices,
        account=account,
        why_no_pictures=why_no_pictures,
        is_study=options.is_study,
        has_statistics=options.has_statistics,
        plan=options.plan,
    )
    return TableInputs(drafts, account)


def _class_counts(table: Table, columns: Mapping[str, Column], own: OwnTable) -> list[int]:
    """Count the rows of each class that occurs in the one predicted column."""
    (outcome,) = [name for name, column in columns.items() if column.predict]
    classes = fit(table.copy(), {outcome: columns[outcome]}, own, is_split=False).values[outcome]
    _, counts = numpy.unique(classes[~numpy.isnan(classes)], return_counts=True)
    return [int(count) for count in counts]


def _design_effect(table: Table, columns: Mapping[str, Column], options: DraftOptions) -> int:
    """Return how many rows are worth one independent row; more than 1 if patients have several."""
    has_patient_ids = any(column.kind == "group" for column in columns.values())
    if not has_patient_ids:
        return 1
    return design_effect(fit(table.copy(), columns, options.own), least=options.least)


def _has_only_texts(inputs: TableInputs) -> bool:
    kinds = {draft.column.kind for draft in inputs.drafts.values() if draft.is_input}
    return kinds == {"text"}
