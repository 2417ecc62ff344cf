"""Apply a study's analysis plan to the drafted columns.

Rules kept here:
- the compared column lists all its arms, however few records have them. Only their names get into
  the job, and no share of a rare one;
- a column that the analysis plan names is an input, or there is no draft;
- statistics do not guess which of two codes is the event.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from gossipd.inputs.columns import MANY_BUCKETS, NUMBER, folded, yes_or_no
from gossipd.messages import Message, Remedy
from gossipd.tasks.scoring import event_of
from gossipd_study.choices import NO_COLUMN, AnalysisPlan
from gossipd_study.drafts import meanings
from gossipd_study.drafts.codebook import event_setting, read_as_listed_value
from gossipd_study.drafts.column_draft import Draft
from gossipd_study.drafts.headings import find_heading
from gossipd_study.drafts.listed_values import with_listed_values
from learner.data.messages import terminal_only
from learner.data.tables.files.cells import Cells
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import Table
from learner.data.tables.forms import as_codes
from learner.job import analysis
from learner.job.columns import Column
from learner.schema import toml_value

MAX_ARMS = 10  # Table 1 has a column for each; more values are rather amounts or ids
CONTROL = re.compile(
    r"(\d+ )?(placebo|control|ctrl|sham|none|no|untreated|standard|(usual|standard( of)?) care)|0"
)


def with_headings(plan: AnalysisPlan, table: Table) -> AnalysisPlan:
    """Replace the typed names of columns by the table's headings. Raises Unclear."""
    plan = _renamed(plan, partial(find_heading, table))
    listed = {find_heading(table, typed): values for typed, values in plan.values.items()}
    plan = replace(plan, values=listed)
    roles = [name for name in (plan.compare, plan.exposure, plan.entry) if name in plan.columns]
    if len(set(roles)) < len(roles):
        raise Unclear(Message(f"{roles[0]} has two roles in the plan", "choose one of them"))
    return plan


def with_job_names(plan: AnalysisPlan, drafts: Mapping[str, Draft]) -> AnalysisPlan:
    """Replace the headings by the job's names. Raises Unclear if one is no usable input."""
    names = {drafted.heading: name for name, drafted in drafts.items()}

    def job_name(heading: str) -> str:
        if heading not in names or drafts[names[heading]].column.predict:
            raise Unclear(Message(f"{heading} belongs to the outcome", "choose another column"))
        drafted = drafts[names[heading]]
        if drafted.column.kind not in analysis.KINDS:
            raise Unclear(drafted.remarks.prefixed(f"{heading} is no input of the statistics: "))
        if heading in (plan.exposure, plan.entry) and drafted.column.kind != "number":
            raise Unclear(Message(f"{heading} is not read as a number", "choose another column"))
        return names[heading]

    return _renamed(plan, job_name)


def _renamed(plan: AnalysisPlan, rename: Callable[[str], str]) -> AnalysisPlan:
    names = {name: rename(name) for name in plan.columns}
    return replace(
        plan,
        compare=names.get(plan.compare, ""),
        exposure=names.get(plan.exposure, plan.exposure),
        entry=names.get(plan.entry, plan.entry),
        adjust=[names.get(name, NO_COLUMN) for name in plan.adjust],
        references={names.get(name, name): value for name, value in plan.references.items()},
    )


def kinds_for(plan: AnalysisPlan, table: Table) -> dict[str, str]:
    """Return the kinds of the columns whose values are compared or listed, by heading."""
    kinds = {}
    for heading in (plan.compare, *plan.references, *plan.values):
        if heading in table.columns:
            values = values_in(table.columns[heading])
            values += plan.values.get(heading, ())
            if heading == plan.compare:
                values += plan.arms
            if {yes_or_no(value) for value in values} != {-1.0, 1.0}:
                kinds[heading] = "category"
    return kinds


def values_in(cells: Cells, *, exact: bool = False) -> list[str]:
    """Return a column's different values in their usual spelling, without missing ones."""
    counts = meanings.without_missing((as_codes(cells) if exact else cells).counts)
    counts = meanings.without_texts(counts, meanings.words_for_unknown(counts))
    return sorted(meanings.group_spellings(counts, exact=exact))


def apply_roles(drafts: dict[str, Draft], table: Table, plan: AnalysisPlan) -> None:
    """List the founder's values and all arms, and let exposure and entry have any number.

    Raises Unclear."""
    for name, drafted in drafts.items():
        first_arms: Sequence[str] = ()
        if plan.values.get(drafted.heading) and drafted.heading in table.columns:
            cells = table.columns[drafted.heading]
            drafted = with_listed_values(drafted, cells, plan.values[drafted.heading])
            drafts[name] = drafted
            first_arms = drafted.column.values
        column = drafted.column
        if column.predict:
            continue
        if drafted.heading == plan.compare and column.kind != "yes/no":
            drafts[name] = _with_all_arms(
                drafted, table.columns[plan.compare], first_arms, plan.arms
            )
        elif drafted.heading in (plan.exposure, plan.entry):
            drafts[name] = replace(drafted, column=replace(column, levels=()))


def _with_all_arms(
    drafted: Draft, cells: Cells, first_arms: Sequence[str], further_arms: Sequence[str]
) -> Draft:
    """List the `first_arms` in their order, and then all others by their names."""
    heading = drafted.heading
    exact = drafted.column.exact
    arms: dict[str, str] = {}
    for arm in (*first_arms, *values_in(cells, exact=exact), *further_arms):
        arms.setdefault(folded(arm, exact=exact), arm)
    values = (*first_arms, *sorted(set(arms.values()) - set(first_arms)))
    if len(values) > MAX_ARMS or not all(value.isprintable() for value in values):
        finding = f"{heading} has {len(values)} different values"
        advice = f"compare a column with 2 to {MAX_ARMS} groups, each named on one line"
        raise Unclear(Message(finding, advice, field="compare"))
    if len(values) < 2:
        remedy = Remedy(
            "name those of all sites, as in --arms placebo,drug",
            page="name the others under further groups",
            field="arms",
        )
        raise Unclear(Message(f"{heading} has fewer than two values to compare", remedy))
    column = Column(
        "category",
        values=values,
        shares={arm: share for arm, share in drafted.column.shares.items() if arm in values},
        exact=exact,
        missing_words=bool(meanings.words_for_unknown(meanings.without_missing(cells.counts))),
    )
    why = Message("the compared groups: all are listed, also rare ones")
    return Draft(column, why, heading)


def has_unlisted_values(column: Column) -> bool:
    """Return whether a small category expects values that the job does not list."""
    return column.kind == "category" and 0 < column.buckets < MANY_BUCKETS


def control_arm(column: Column) -> str:
    """Return the one arm whose name says that it is the control, or ''."""
    controls = [
        arm
        for arm in column.classes
        if CONTROL.fullmatch(meanings.words_of(column.labels.get(arm, arm)))
    ]
    return controls[0] if len(controls) == 1 else ""


def listed_value(name: str, column: Column, typed: str, *, field: str) -> str:
    """Return the job's value that a typed value or label means. Raises Unclear."""
    if typed in column.classes:
        return typed
    by_label = {folded(label): value for value, label in column.labels.items()}
    value = read_as_listed_value(typed, column) or by_label.get(folded(typed), "")
    if value in column.classes:
        return value
    advice = f"choose one of {named(column.classes)}" if column.classes else "choose a category"
    raise Unclear(Message(f"{name} lists no value {typed}", advice, field=field))


def event_line(outcomes: Mapping[str, Column], typed: Sequence[str]) -> str:
    """Write the line of [data] that says which of two classes is the event, or ''.

    Raises Unclear if the `typed` values of --event do not suit the outcome."""
    name, column = next(iter(outcomes.items()))
    has_two_classes = len(outcomes) == 1 and len(column.classes) == 2
    if typed:
        if not has_two_classes or len(typed) > 1:
            finding = "without a time, the event is one value of an outcome that has two"
            raise Unclear(Message(finding, terminal_only("correct --event"), field="events"))
        return f"event = {toml_value(listed_value(name, column, typed[0], field='events'))}\n"
    return event_setting(list(outcomes.values()))


def event_question(name: str, column: Column) -> Message:
    """Ask which of two classes is the event, unless their names or labels tell it.

    The answer names the event, so a word misleads no reader. Raises Unclear for numeric codes."""
    classes = column.classes
    index = event_of(classes)
    if event_setting([column]) or meanings.which_is_event(classes) == index:
        return Message()
    remedy = Remedy("Name it with --event VALUE", page="Choose that value", field="events")
    question = f"{name} has {named(classes)}: which is the event?"
    if any(NUMBER.fullmatch(value) for value in classes):
        raise Unclear(Message(question, remedy))
    return Message(f"{question} The odds are those of {classes[index]}.", remedy)
