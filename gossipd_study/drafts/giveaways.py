"""Find inputs that give the outcome away, such as a date of death or the time of follow-up.

They are not known when a prediction is needed, so a model that reads them looks perfect on held-out
records and is useless on new ones (leakage: Kaufman et al., 2012). Only the owner can tell that for
sure, so they are left out with a question. The reasons quote no figures, because all members read
them in the job.

Rules kept here:
- the thresholds are beyond what strong inputs without leakage reach, such as a tumour's size;
- only one row of each patient counts, because repeated rows would look like a pattern;
- a time of follow-up need not differ between the outcomes, so it is detected by its heading.

`inputs` is one input column, with a number for each sampled row. `classes` has each row's class
index (`Places` is an int64 array), and `class_sizes` the number of rows in each class.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

import numpy

from gossipd.inputs.columns import SCALED, days, number
from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd.system import shell
from gossipd.tasks.scoring import leaning
from gossipd_study.drafts import meanings
from gossipd_study.drafts.column_draft import Draft, KindQuestion, kind_remedy, left_out
from learner.data.tables.events import happened, time_and_event
from learner.data.tables.files.cells import Cells, Mask, Numbers, Places
from learner.data.tables.files.reading import Table
from learner.data.tables.groups import ids_in
from learner.job.columns import Column

MAX_ROWS = 20_000  # a larger table is sampled
MIN_ROWS = 20
MIN_CLASS_ROWS = 5
# Chatterjee's ξ. The best single input of the Wisconsin breast cancer data reaches 0.86; a copy of
# the outcome in which 2 % are wrong has 0.92.
MIN_XI = 0.9
# The precision and the recall from which "is empty" or "is filled" gives a class away.
MIN_PURITY = 0.98
MIN_COVERAGE = 0.5
# The same for values that only rows with the event have, if these are the minority. One cause of
# death may explain only a part of the deaths.
MIN_EVENT_COVERAGE = 0.2
MAX_VALUE_CHANCE = 0.01  # that one of several values is in a single class by coincidence
MAX_CHANCE = 1e-6  # that a pattern is a coincidence
MIN_DIFFERENT_TIMES = 12  # fewer are terms or visits that were planned
UNITS = r"(time|days?|weeks?|months?|mos?|years?|yrs?|duration)"
# These patterns are for headings as lower-case words with spaces between them.
FOLLOW_UP = re.compile(
    rf"follow ?up|\bfu ?{UNITS}|{UNITS} ?fu\b|\blenfol\b|\btte\b|surv(ival)? ?{UNITS}"
    rf"|{UNITS} (of )?surviv|^(overall )?survival$|\b(os|pfs|dfs|rfs|efs|dss) ?{UNITS}"
    rf"|{UNITS} ?(to|until|till) ?(last|event|death|relapse|recurrence|progression|failure|censor)"
    r"|last (contact|seen)|\b(person|patient) ?(years|time)|\bpyears|(time|days|years) at risk"
)
ANY_TIME = re.compile(rf"(t|time|days|weeks|months|years|duration)( (in )?{UNITS})?")
AN_EVENT = re.compile(
    r"died|dead|death|deceased|alive|surviv|mortal|event|status|cens|relaps|recur|progress|fail"
)
LEAVE_IT_OUT = kind_remedy(
    "if it is not known when a prediction is needed", 'set kind = "left out"', "left out"
)


def without_giveaways(
    table: Table,
    drafts: Mapping[str, Draft],
    values: Mapping[str, Numbers],
    *,
    wanted: Collection[str],
    exempt: Collection[str],
) -> dict[str, Draft]:
    """Leave out the inputs that seem to give an outcome away. `values` has the outcomes' numbers.

    They stay, with a warning, if their headings are `wanted` or if there is no other input.
    `exempt` are the headings of exposure and entry, which belong to the outcome."""
    judged = {name: drafted for name, drafted in drafts.items() if drafted.heading not in exempt}
    warnings = _warnings(table, judged, values)
    unwanted = {name for name in warnings if drafts[name].heading not in wanted}
    has_other_input = any(
        drafted.is_input and drafted.column.spread and name not in unwanted
        for name, drafted in judged.items()
    )
    remaining = dict(drafts)
    for name, warning in warnings.items():
        drafted = drafts[name]
        if name in unwanted and has_other_input:
            question = KindQuestion(
                "it is left out, because it seems to give the outcome away. Is it known before the"
                " outcome?",
                if_yes="category" if drafted.column.kind == "yes/no" else drafted.column.kind,
                if_no="left out",
            )
            remaining[name] = replace(left_out(warning, drafted.heading), question=question)
        else:
            giveaway = warning.with_remedies(LEAVE_IT_OUT)
            remaining[name] = replace(drafted, giveaway=giveaway, is_warning=True)
    return remaining


def _warnings(
    table: Table, drafts: Mapping[str, Draft], values: Mapping[str, Numbers]
) -> dict[str, Message]:
    """Say of each input that seems to give an outcome away why it does."""
    rows = _sample_rows(table, drafts)
    outcomes = {name: drafted for name, drafted in drafts.items() if drafted.column.predict}
    outcome_columns = {outcome.heading: outcome.column for outcome in outcomes.values()}
    targets = [
        (outcome, values[name][rows], _event_of(outcome)) for name, outcome in outcomes.items()
    ]
    # Also test event versus no event. If both 'relapse' and 'death' are events, an input may give
    # the event away without telling which of the two it was.
    for name, outcome in outcomes.items():
        if outcome.column.events:
            targets.append((outcome, happened(outcome.column, values[name][rows]), 1.0))

    warnings = {}
    for name, drafted in drafts.items():
        if not drafted.is_input or drafted.column.kind == "picture":
            continue
        inputs = _as_numbers(drafted.column, table.columns[drafted.heading].only(rows))
        warning = _follow_up_warning(drafted, inputs, outcome_columns)
        for outcome, target, event in targets:
            if not warning:
                warning = _dependence_warning(inputs, target, outcome)
            if not warning and _has_telling_values(drafted.column, inputs, target, outcome, event):
                warning = Message(f"some of its values nearly tell {outcome.heading}")
        if warning:
            warnings[name] = warning
    return warnings


def _sample_rows(table: Table, drafts: Mapping[str, Draft]) -> Places:
    """Draw rows in random order, at most one of each group of records."""
    rows = numpy.random.default_rng(0).choice(len(table), min(len(table), MAX_ROWS), replace=False)
    for drafted in drafts.values():
        if drafted.column.kind == "group":
            ids, has_id = ids_in(table.columns[drafted.heading].only(rows))
            _, first_rows = numpy.unique(ids, return_index=True)
            is_kept = ~has_id
            is_kept[first_rows] = True
            rows = rows[is_kept]
    return rows


def _as_numbers(column: Column, cells: Cells) -> Numbers:
    """Give each cell a number, or NaN if it is empty. Texts are numbered in no special order."""
    if cells.numbers is not None:
        return cells.numbers
    assert cells.places is not None  # each row's index into `cells.texts`
    # Only the texts of the sampled rows are converted: the whole column may have millions.
    text_indices, text_of_row = numpy.unique(cells.places, return_inverse=True)
    texts = [cells.texts[index] for index in text_indices.tolist()]
    numbers: list[float | None]
    if column.kind == "date":
        numbers = [days(text) for text in texts]
    elif column.kind == "number":
        numbers = [number(text, column.unit) for text in texts]
    else:
        filled = meanings.without_missing(dict.fromkeys(texts, 1))
        numbers = [index if text in filled else None for index, text in enumerate(texts)]
    return numpy.array(numbers, numpy.float64)[text_of_row]


def _dependence_warning(inputs: Numbers, target: Numbers, outcome: Draft) -> Message:
    """Warn if an input, or its being empty, nearly determines the `target` values of an outcome."""
    has_target = ~numpy.isnan(target)
    inputs = inputs[has_target]
    # Each different number of an amount counts as a class here.
    _, classes, class_sizes = numpy.unique(
        target[has_target], return_inverse=True, return_counts=True
    )
    # Too few rows to judge: in all, or outside the largest class.
    if len(classes) < MIN_ROWS or len(classes) - class_sizes.max() < MIN_CLASS_ROWS:
        return NO_MESSAGE

    is_amount = outcome.column.kind == "number"
    if not is_amount:
        is_empty = numpy.isnan(inputs)
        for rows in (is_empty, ~is_empty):
            if _singles_out_a_class(classes[rows], class_sizes):
                return Message(f"whether it is empty nearly tells {outcome.heading}")
    is_copy = not is_amount and _is_recoded_copy(inputs, classes, class_sizes)
    sorted_by_input = classes[inputs.argsort(kind="stable")]
    if is_copy or _chatterjee_xi(sorted_by_input, class_sizes, is_amount=is_amount) >= MIN_XI:
        return Message(f"it alone nearly tells {outcome.heading}")
    return NO_MESSAGE


def _event_of(outcome: Draft) -> float | None:
    """Return the number that an outcome has for its event, if its words tell."""
    if outcome.column.kind == "yes/no":  # yes is 1, and no is -1
        return leaning(outcome.heading) or None
    return meanings.which_is_event(outcome.column.values)


def _has_telling_values(
    column: Column, inputs: Numbers, target: Numbers, outcome: Draft, event: float | None
) -> bool:
    """Return whether some values of an input single out a class, as a filled cell can.

    `event` is the number of the event in `target`; of two classes, the default is the rarer one."""
    has_target = ~numpy.isnan(target)
    if outcome.column.kind == "number" or has_target.sum() < MIN_ROWS:
        return False
    labels, classes, class_sizes = numpy.unique(
        target[has_target], return_inverse=True, return_counts=True
    )
    values, value_of_row, value_sizes = numpy.unique(
        inputs[has_target], return_inverse=True, return_counts=True
    )
    event_class = None
    if event is not None and event in labels:
        event_class = labels.tolist().index(event)
    elif len(labels) == 2:
        event_class = int(class_sizes.argmin())

    # The most frequent value, such as 0 or 'alive', may stand for an empty cell.
    is_unusual = value_of_row != value_sizes.argmax()
    if _singles_out_a_class(classes[is_unusual], class_sizes, event_class):
        return True
    if event_class is None:
        return False
    events = numpy.bincount(value_of_row, weights=classes == event_class)
    prevalence = class_sizes[event_class] / len(classes)
    is_telling = (events >= MIN_PURITY * value_sizes) & (prevalence**events < MAX_VALUE_CHANCE)
    if column.kind in SCALED:
        is_other = ~is_telling[value_of_row] & numpy.isfinite(values[value_of_row])
        others = values[value_of_row[is_other]]
        has_event = classes[is_other] == event_class
        for place in numpy.flatnonzero(is_telling & numpy.isfinite(values)):
            if _risk_rises_towards(values[place], value_sizes[place], others, has_event):
                is_telling[place] = False
    return _singles_out_a_class(classes[is_telling[value_of_row]], class_sizes, event_class)


def _risk_rises_towards(value: float, rows: int, others: Numbers, has_event: Mask) -> bool:
    """Return whether a number, whose `rows` all have the event, is just the end of a score.

    It is if the risk of equally many nearest rows is closer to 1 than to that of all `others`, or
    two standard errors above that."""
    if len(others) <= rows:
        return False
    nearest = abs(others - value).argpartition(rows)[:rows]
    risk = has_event.mean()
    error = numpy.sqrt(risk * (1 - risk) * (1 / rows - 1 / len(others)))
    return bool(has_event[nearest].mean() > min((1 + risk) / 2, risk + 2 * error))


def _singles_out_a_class(classes: Places, class_sizes: Any, event: int | None = None) -> bool:
    """Return whether a subset of rows is nearly all of one class, and covers much of that class.

    `classes` is of the subset, such as the rows with a date of death; `class_sizes` is of all
    rows. Of the class `event`, a smaller part is enough."""
    if not len(classes):
        return False
    counts = numpy.bincount(classes, minlength=len(class_sizes))
    main_class = int(counts.argmax())
    count = int(counts[main_class])
    prevalence = class_sizes[main_class] / class_sizes.sum()
    # A value that is rarely measured is missing in much of the majority class. That is no leak.
    min_coverage = MIN_COVERAGE if prevalence <= 0.5 else MIN_PURITY
    if main_class == event:
        min_coverage = MIN_EVENT_COVERAGE if prevalence <= 0.5 else MIN_COVERAGE
    is_pure = count >= MIN_PURITY * len(classes)
    covers_class = count >= min_coverage * class_sizes[main_class]
    is_beyond_chance = prevalence < MIN_PURITY and prevalence**count < MAX_CHANCE
    return bool(is_pure and covers_class and is_beyond_chance)


def _is_recoded_copy(inputs: Numbers, classes: Places, class_sizes: Any) -> bool:
    """Return whether each of an input's few values always has the same class, beyond chance.

    ξ misses that if the classes alternate in the order of the values."""
    _, first_rows, value_of_row = numpy.unique(inputs, return_index=True, return_inverse=True)
    value_count = len(first_rows)
    if value_count * MIN_CLASS_ROWS > len(inputs):
        return False
    class_of_value = classes[first_rows]
    if (classes != class_of_value[value_of_row]).any():
        return False
    # The chance that all later rows of each value draw the class of its first row.
    log_chances = numpy.log(class_sizes[classes] / len(classes))
    log_chance = log_chances.sum() - log_chances[first_rows].sum()
    # Each different value makes the threshold stricter by a factor of e.
    return bool(log_chance < numpy.log(MAX_CHANCE) - value_count)


def _chatterjee_xi(sorted_by_input: Places, class_sizes: Any, *, is_amount: bool) -> float:
    """Measure how well an input determines the outcome: 0 by chance, 1 if it does so fully.

    With the rows sorted by the input, this adds up how much the outcome jumps from row to row, and
    compares that with a random and a perfect order (ξ of Chatterjee, JASA 116, 2021)."""
    rows = len(sorted_by_input)
    if is_amount:  # a jump is a difference of ranks
        ranks = class_sizes.cumsum()
        rows_below = ranks - class_sizes
        jumps = abs(numpy.diff(ranks[sorted_by_input])).sum()
        random_jumps = 2 * (class_sizes * rows_below * (rows - rows_below)).sum() / rows
        min_jumps = rows - class_sizes[0]
    else:  # a jump is a change of class
        jumps = (numpy.diff(sorted_by_input) != 0).sum()
        random_jumps = rows - (class_sizes**2).sum() / rows
        min_jumps = len(class_sizes) - 1
    if random_jumps <= 2 * min_jumps:  # too close to tell the two orders apart
        return 0.0
    return float((random_jumps - jumps) / (random_jumps - min_jumps))


def _follow_up_warning(drafted: Draft, inputs: Numbers, outcomes: Mapping[str, Column]) -> Message:
    """Warn if an input's heading suggests that it is how long a record was followed."""
    if drafted.column.kind not in ("number", "date"):
        return NO_MESSAGE
    heading_words = meanings.words_of(drafted.heading)
    names_follow_up = FOLLOW_UP.search(heading_words) is not None
    if names_follow_up and time_and_event(outcomes):  # the job predicts a time already
        return Message("it looks like another time of follow-up")

    outcome_heading, outcome = next(iter(outcomes.items()))
    # A status has two classes, such as alive and dead, and perhaps a third for a competing event.
    may_be_status = len(outcomes) == 1 and 2 <= len(outcome.classes) <= 3
    if not may_be_status:
        return NO_MESSAGE
    outcome_words = re.escape(meanings.words_of(outcome_heading))
    if re.fullmatch(rf"{UNITS} (to|until) {outcome_words}|{outcome_words} ?time", heading_words):
        names_follow_up = True
    if drafted.column.kind == "date":
        if names_follow_up:
            return Message("it looks like the end of follow-up")
        return NO_MESSAGE

    times = inputs[~numpy.isnan(inputs)]
    is_time_beside_event = (
        AN_EVENT.search(" ".join([outcome_heading, *outcome.values]).lower())
        and ANY_TIME.fullmatch(heading_words)
        and len(numpy.unique(times)) >= MIN_DIFFERENT_TIMES
    )
    is_often_negative = (times < 0).sum() > len(times) / 10  # then it is no duration
    if is_often_negative or not (names_follow_up or is_time_beside_event):
        return NO_MESSAGE
    purpose = "To predict the time to the event"
    return Message(
        f"it looks like the time of follow-up, which gives {outcome_heading} away.",
        Remedy(
            f"{purpose}, draft again with --time {shell.quote(drafted.heading)}",
            page=f"{purpose}, go back and choose it as the time",
        ),
    )
