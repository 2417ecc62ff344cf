"""Draft the columns of a job, and try them on the table that they came from.

`drafting` proposes each column from its cells. This module then reads the table as training will,
and leaves out what the model could not use.

Rules kept here:
- a draft fits its own table. An input that does not is left out, and its comment says so;
- there is no draft if a predicted column does not fit, if no input is left, or if the rows that are
  left out would bias the outcome (`losses.Stop`);
- a calendar date is an input only if the founder asks, or if there is no other: new records lie
  beyond all known dates;
- identifiers, and in a study free text beside other inputs, are used only if the founder asks;
- so is a column that gives the outcome away, unless there is no other input;
- comments quote no cell, because the job's file may be handed to others.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

import numpy

from gossipd.inputs.columns import number, one_line
from gossipd.inputs.units import is_unit
from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd.system import shell
from gossipd_study.choices import CHECKBOX, CODES, AnalysisPlan, Choices
from gossipd_study.drafts.amounts import with_amounts
from gossipd_study.drafts.analysis_plan import apply_roles, kinds_for
from gossipd_study.drafts.cell_doubts import with_cell_doubts
from gossipd_study.drafts.checkboxes import mark_checkboxes, with_answers
from gossipd_study.drafts.codebook import (
    codebook_of,
    coded_categories,
    event_values,
    with_descriptions,
)
from gossipd_study.drafts.column_draft import Draft, job_columns, kind_remedy, left_out
from gossipd_study.drafts.drafting import draft
from gossipd_study.drafts.giveaways import without_giveaways
from gossipd_study.drafts.headings import find_heading, list_headings, with_exact_headings
from gossipd_study.drafts.personal_columns import leave_out_identifiers, without_free_text
from gossipd_study.drafts.rare_values import with_rare_bands
from gossipd_study.drafts.redcap import bookkeeping_columns
from gossipd_study.drafts.serial_dates import ask_about_serial_dates
from gossipd_study.drafts.survival import draft_with_time
from learner.data.account import Account, Lost
from learner.data.messages import chained, suffixed
from learner.data.tables.converting import Problem
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import Table
from learner.data.tables.label_lists import labels_of
from learner.data.tables.losses import ONLY_IN_DROPPED_ROWS, column_flag
from learner.data.tables.matching import MatchedTable, fit
from learner.data.tables.own_codes import as_meant, by_column, in_jobs_words, unknown_columns
from learner.data.tables.qualifier_doubts import unit_columns
from learner.data.tables.qualifiers import Headings, named_measurements
from learner.job.columns import Column, OwnTable, tasks_for

MAX_SHOWN_STOPS = 30
MAX_SHOWN_REASONS = 3
CALENDAR_DATE = Message(
    "a calendar date misleads on later records",
    kind_remedy("to use it", "give --column NAME=date", "date"),
)
REDCAP_COLUMN = Message(
    "REDCap's bookkeeping", kind_remedy("to use it", "give --column NAME=category", "category")
)


def drafted_columns(
    table: Table,
    predict: Sequence[str],
    kind: str,
    own: OwnTable,
    *,
    least: int,
    time: str = "",
    events: Sequence[str] = (),
    classes: Sequence[str] = (),
    choices: Choices | None = None,
    account: Account | None = None,
    why_no_pictures: Message = NO_MESSAGE,
    is_study: bool = False,
    has_statistics: bool = False,
    plan: AnalysisPlan | None = None,
) -> dict[str, Draft]:
    """Draft a job's columns, by their names.

    `predict` names the outcomes, and `kind` their kind ('' to infer it). For survival data, `time`
    names the column of times, and `events` the outcome's values that mean the event. `classes` are
    further classes that other owners may have. `choices` has the kinds that the founder has set for
    single columns, and `plan` their roles in the statistics, by heading.

    What the job loses of the table is added to `account`. With `why_no_pictures`, columns of
    pictures are left out for that reason. Raises Unclear or ValueError."""
    account = account or Account()
    plan = plan or AnalysisPlan()
    _check_request(table, predict, kind, own, time=time, classes=classes)
    predict = [find_heading(table, typed) for typed in predict]
    choices = with_exact_headings(table, choices or Choices())
    _check_outcome_kinds(predict, choices, has_time=bool(time))

    checkboxes = [heading for heading, kind in choices.kinds.items() if kind == CHECKBOX]
    cleaned = apply_own_settings(with_answers(table, checkboxes), own)
    codebook = codebook_of(table, own)
    # Numbers that the codebook explains as codes (1 = ward, 2 = ICU) are categories.
    kinds = dict.fromkeys(coded_categories(codebook, cleaned, predict), "category")
    kinds.update(kinds_for(plan, cleaned))
    kinds.update(choices.kinds)
    kinds.update(dict.fromkeys(plan.at_risk.values(), "number"))  # also if left out as an input
    for heading in checkboxes:  # their cells are yes and no by now
        del kinds[heading]
    if time:
        events = event_values(codebook, cleaned, predict, events)
        drafts = draft_with_time(
            cleaned,
            predict,
            find_heading(table, time),
            events,
            least=least,
            classes=classes,
            choices=replace(choices, kinds=kinds),
        )
    elif len(predict) == 1 and not kind and predict[0] not in kinds:
        drafts = _draft_single_or_multilabel(cleaned, predict[0], classes, kinds, least, account)
    else:
        drafts = draft(cleaned, predict, kind, least=least, classes=classes, chosen=kinds)
    tasks_for(job_columns(drafts))  # raises ValueError if no task predicts such columns
    mark_checkboxes(drafts, cleaned, checkboxes=checkboxes, settled=choices.kinds)
    apply_roles(drafts, cleaned, plan)
    if has_statistics:
        for name, drafted in drafts.items():
            if drafted.heading in cleaned.columns and not plan.values.get(drafted.heading):
                drafts[name] = with_rare_bands(drafted, cleaned.columns[drafted.heading])

    # The founder asks for a date by choosing its kind, or by saying that its numbers are dates.
    numbered_dates = by_column(own.date_numbers, table.columns, own)
    _leave_out_dates(drafts, wanted={*kinds, *numbered_dates, *plan.columns})
    _leave_out_bookkeeping(drafts, bookkeeping_columns(cleaned, codebook) - kinds.keys())
    _take_stated_units(drafts, cleaned, wanted={*choices.kinds, *plan.columns})
    if why_no_pictures:
        _leave_out_pictures(drafts, why_no_pictures)
    leave_out_identifiers(drafts, cleaned, codebook, wanted={*choices.kinds, *numbered_dates})
    ask_about_serial_dates(drafts, cleaned, settled={*kinds, *plan.columns})
    fitted = _try_on_table(table, drafts, own)
    remaining = without_free_text(drafts, cleaned, wanted=choices.kinds, is_study=is_study)
    if remaining != drafts:
        drafts = remaining
        fitted = _try_on_table(table, drafts, own)
    if not _has_input(drafts, fitted, len(table)):
        _use_fallback_inputs(cleaned, drafts, least)
        fitted = _try_on_table(table, drafts, own)
    if not _has_input(drafts, fitted, len(table)):
        raise Unclear(_why_no_input(drafts))

    drafts = without_giveaways(
        cleaned,
        drafts,
        fitted.values,
        wanted={*choices.kinds, *numbered_dates, *plan.columns},
        exempt=plan.at_risk.values(),
    )
    account.losses += _explained_losses(fitted, drafts).losses
    drafts = with_amounts(drafts, fitted.values)  # may mark the outcomes as `never_negative`
    drafts = with_cell_doubts(drafts, cleaned, own, least=least)
    return with_descriptions(drafts, codebook, cleaned)


def account_of(table: Table, drafts: Mapping[str, Draft]) -> Account:
    """Count what these columns would lose of a table, before an outcome is chosen."""
    drafts = dict(drafts)
    _leave_out_dates(drafts, wanted=())
    fitted = fit(table.copy(), job_columns(drafts), is_split=False)
    return _explained_losses(fitted, drafts)


def _check_request(
    table: Table,
    predict: Sequence[str],
    kind: str,
    own: OwnTable,
    *,
    time: str,
    classes: Sequence[str],
) -> None:
    """Raise Unclear if the outcome is missing, or if flags do not suit each other or the table."""
    if not predict and not time:
        last_heading = list(table.named_columns())[-1]
        example = shell.quote(" ".join(last_heading.split()))
        request = "say which column the model is to predict"
        raise Unclear(
            Message(
                f"{request}: --predict {example} ({list_headings(table)})",
                page=request,
                field="outcome",
            )
        )
    if classes and (len(predict) != 1 or kind == "number"):
        raise Unclear(
            Message(
                "--classes needs one column to predict, and no --kind number",
                Remedy(
                    "", page="remove them, or say that the outcome has classes", field="classes"
                ),
                page="an amount has no further classes",
            )
        )
    if unknown := unknown_columns(table.columns, own):
        raise Unclear(unknown[0].with_remedies(list_headings(table)))
    for name, words in own.values.items():
        if not by_column({name: words}, table.columns, own):
            raise Unclear(Message(f"there is no column {name} to recode", list_headings(table)))


def _check_outcome_kinds(predict: Sequence[str], choices: Choices, *, has_time: bool) -> None:
    """Raise Unclear if the founder has given an outcome a kind that cannot be predicted."""
    allowed = ["category", CODES, CHECKBOX]  # CODES: a category in which 01 and 1 differ
    if not has_time:
        allowed.append("number")
    for heading, kind in choices.kinds.items():
        if heading in predict and kind not in allowed:
            raise Unclear(
                Message(
                    f"{column_flag(heading, kind)}: that cannot be predicted",
                    Remedy("leave it out", page="choose another kind", field="kinds"),
                    page=f"{heading} as “{kind}” cannot be predicted",
                )
            )


def apply_own_settings(table: Table, own: OwnTable) -> Table:
    """Empty the owner's codes for missing values, and recode what means something else."""
    columns = as_meant(table.columns, own)
    for heading, spellings in by_column(own.values, columns, own).items():
        # {"female": "F"} turns F into female, if the column has female too.
        are_spellings = spellings.keys() <= set(columns[heading].texts)
        # {"91": "300"} says what a code among measurements stands for.
        are_numbers = all(number(value) is not None for value in spellings)
        if spellings and (are_spellings or are_numbers):
            columns[heading] = in_jobs_words(columns[heading], spellings)
    return replace(table, columns=columns)


def _draft_single_or_multilabel(
    table: Table,
    outcome: str,
    classes: Sequence[str],
    kinds: Mapping[str, str],
    least: int,
    account: Account,
) -> dict[str, Draft]:
    """Draft for one outcome. If it has lists such as 'Edema|Mass', each label becomes a yes/no."""
    labels = labels_of(table, outcome, classes, account)
    if not labels:
        return draft(table, [outcome], least=least, classes=classes, chosen=kinds)
    inputs = table.copy()
    del inputs.columns[outcome]
    drafts = draft(inputs, predict=(), least=least, chosen=kinds)
    for label in labels:
        drafts[label] = Draft(
            Column("yes/no", predict=True, listed_in=one_line(outcome)), heading=label
        )
    return drafts


def _take_stated_units(drafts: dict[str, Draft], table: Table, *, wanted: Collection[str]) -> None:
    """Replace a column with a single unit by the `unit` of its measurements."""
    stated: dict[str, str] = {}
    replaced = set()
    numeric = {drafted.heading for drafted in drafts.values() if drafted.column.kind == "number"}
    headings = Headings(table.columns)
    for heading, measurements, units in unit_columns(table.columns):
        unit, *other_units = units
        # Between two measurements, a bare "unit" may belong to either.
        is_named = bool(named_measurements(heading, headings))
        is_clear = is_named or headings.after(heading) not in numeric
        if is_clear and measurements and is_unit(unit) and not other_units:
            replaced.add(heading)
            stated |= dict.fromkeys(measurements, one_line(unit))
    for name, drafted in drafts.items():
        column = drafted.column
        if drafted.heading in stated and column.kind == "number" and not column.unit:
            drafts[name] = replace(drafted, column=replace(column, unit=stated[drafted.heading]))
        elif drafted.heading in replaced and drafted.is_input and drafted.heading not in wanted:
            drafts[name] = left_out("it only states a unit", drafted.heading)


def _leave_out_dates(drafts: dict[str, Draft], *, wanted: Collection[str]) -> None:
    for name, drafted in drafts.items():
        if drafted.column.kind == "date" and drafted.heading not in wanted:
            drafts[name] = left_out(CALENDAR_DATE, drafted.heading, fallback_kind="date")


def _leave_out_bookkeeping(drafts: dict[str, Draft], headings: Collection[str]) -> None:
    for name, drafted in drafts.items():
        if drafted.heading in headings and not drafted.column.predict:
            kind = "number" if drafted.column.kind == "number" else "category"
            drafts[name] = left_out(REDCAP_COLUMN, drafted.heading, fallback_kind=kind)


def _leave_out_pictures(drafts: dict[str, Draft], why: Message) -> None:
    for name, drafted in drafts.items():
        if drafted.column.kind == "picture":
            drafts[name] = left_out(why, drafted.heading, fallback_kind="category")


def _try_on_table(table: Table, drafts: dict[str, Draft], own: OwnTable) -> MatchedTable:
    """Read the table as training will, and leave the unusable inputs out of `drafts`.

    Raises Unclear if an outcome is unusable."""
    fitted = fit(table.copy(), job_columns(drafts), own, is_split=False)
    # A stop is a loss that would make the model wrong, such as all rows of one class.
    if fitted.stops:
        stops = [
            stop.for_leader.prefixed(f"{stop.column}: ") for stop in fitted.stops[:MAX_SHOWN_STOPS]
        ]
        message = stops[0]
        for stop in stops[1:]:
            message = suffixed(message, f"\n{stop}", page=f"\n{stop.for_page()}")
        raise Unclear(message)
    for problem in fitted.problems:
        column = fitted.columns[problem.column]
        if column.predict:
            raise Unclear(_why_outcome_fails(problem))
        why = Message(
            f'your cells do not fit kind = "{column.kind}"',
            Remedy("set it, and data check says why", page="correct them, or choose another kind"),
            page=f"your cells do not fit the kind “{column.kind}”",
        )
        drafts[problem.column] = left_out(why, drafts[problem.column].heading)
    for name in fitted.emptied:  # inputs that have values only in unusable rows
        drafts[name] = left_out(ONLY_IN_DROPPED_ROWS, drafts[name].heading, is_warning=True)

    outcomes = [name for name, column in fitted.columns.items() if column.predict]
    lacks_outcome = numpy.isnan([fitted.values[name] for name in outcomes]).any(axis=0)
    if lacks_outcome.all():
        raise Unclear(f"no row has a value for each of {named(outcomes)}")
    return fitted


def _why_outcome_fails(problem: Problem) -> Message:
    if not problem.is_guess:  # a guess is a problem that only the size of the numbers suggests
        return problem.with_column()
    # The founder's numbers are far from the draft's scale only if the real scale was withheld.
    too_few = f"too few rows (or groups) have {problem.column} to put its scale"
    return Message(
        f"{too_few} into a job that others read",
        Remedy("add rows, or lower --least-records", page="add rows"),
        page=f"{too_few} into a study that others read",
    )


def _has_input(drafts: Mapping[str, Draft], fitted: MatchedTable, rows: int) -> bool:
    """Return whether the model reads a column that is not empty."""
    return any(
        drafted.is_input and fitted.missing.get(name) != rows for name, drafted in drafts.items()
    )


def _use_fallback_inputs(table: Table, drafts: dict[str, Draft], least: int) -> None:
    """Make inputs, with a warning, of the columns that were left out only as a precaution."""
    fallbacks = {
        drafted.heading: drafted.fallback_kind
        for drafted in drafts.values()
        if drafted.fallback_kind
    }
    redrafted = draft(table, predict=(), least=least, chosen=fallbacks)
    usable = {drafted.heading: drafted for drafted in redrafted.values() if drafted.is_input}
    for name, drafted in drafts.items():
        if drafted.fallback_kind and drafted.heading in usable:
            precaution = Message(drafted.why.text, page=drafted.why.page)  # without its advice
            why = suffixed(
                precaution,
                f"; it is used as a {drafted.fallback_kind} only because there is no other input",
            )
            drafts[name] = replace(usable[drafted.heading], why=why, is_warning=True)


def _why_no_input(drafts: Mapping[str, Draft]) -> Message:
    finding = "there is no column to predict from"
    reasons = [
        drafted.why.prefixed(f"{name}: ")
        for name, drafted in drafts.items()
        if not drafted.column.predict
    ]
    if not reasons:
        return Message(finding)
    shown = chained(reasons[:MAX_SHOWN_REASONS])
    return Message(
        f"{finding} ({shown})", page=f"{finding} ({shown.for_page()})", field=shown.field
    )


def _explained_losses(fitted: MatchedTable, drafts: Mapping[str, Draft]) -> Account:
    """Return the losses that `fit` found, with the reasons for unused and retyped columns."""
    # These columns are "left out" but not lost: the time to an event is computed from them.
    parts_of_time = set()
    for drafted in drafts.values():
        parts_of_time |= {drafted.column.censored_at, drafted.column.since}
    account = Account()
    unused = set()
    for name, drafted in drafts.items():
        column = drafted.column
        is_left_out = column.kind == "left out" and name not in parts_of_time
        if is_left_out or not column.spread:  # without a spread, the model sees no value
            account.add(Lost.COLUMNS, drafted.why, name=name)
            unused |= {name, drafted.heading}
        elif drafted.is_retyped:
            account.add(Lost.RETYPED, drafted.why.prefixed(f"a {column.kind}, because "), name=name)
    account.losses += [loss for loss in fitted.account.losses if loss.name not in unused]
    return account
