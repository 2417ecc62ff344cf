"""Adds to the account what a table loses on its way to the model, and finds the stops.

`cells` are a column as the table has it, and `values` are the converted numbers, with NaN for no
value. A category's value is the index of its class, and a yes/no column has 1 and −1. In survival
analysis, the outcome is a time and a *status*. The status column's `events` list the classes that
count as the event, and its other classes mean that the row is censored.

Rules kept here:
- lost cells are found by comparing the cells with the values that were made from them, so a new
  rule of reading cannot drop a cell unnoticed;
- a dropped row is counted once, under its outcome and its first reason;
- dropping rows by their outcome biases every prediction of the model, so it is a stop.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

import numpy

from gossipd.inputs import columns as rules
from gossipd.messages import Message, Remedy
from gossipd.system import shell
from learner.data.account import Account, Lost
from learner.data.messages import AS_MISSING, OwnSetting, suffixed, terminal_only
from learner.data.tables.encoding import logarithms
from learner.data.tables.events import no_value_in, time_and_event
from learner.data.tables.files.cells import Cells, Mask, Numbers
from learner.data.tables.files.notation import MOSTLY, LeftOutNote, named
from learner.data.tables.files.reading import NO_NAME, Table
from learner.data.tables.own_codes import NO_FINDING
from learner.job.columns import Column
from learner.schema import toml_value

EMPTY = "empty, or marked as missing"
NO_SCALE = Message(
    "the job has no typical and spread for it", page="the founder had too few values in it"
)
UNLISTED = Message(
    "values that the job does not list share inputs", page="unlisted values count as “other”"
)
ONLY_IN_DROPPED_ROWS = Message(
    "is empty in every usable row, and has values only in rows that are left out",
    "if a patient has several rows, join them into one",
)


@dataclass(frozen=True, slots=True)
class Stop:
    """Dropped rows that would make the model wrong, and so need the owner's answer."""

    column: str
    for_leader: Message  # with remedies that change the job
    for_other_owner: Message  # with remedies that only change how the owner's table is read


def column_flag(name: str, kind: str) -> str:
    """Return the command-line option that gives a column this kind."""
    return f"--column {shell.quote(f'{name}={kind}')}"


def count_reading(account: Account, table: Table) -> None:
    """Add the lines and columns of the file that are no part of the table."""
    for note in table.notes:
        if isinstance(note, LeftOutNote):
            account.add(Lost.ROWS, note)
    for name in sorted(table.durations):
        account.add(Lost.RETYPED, "durations are read as days", name=name)
    for name, question in table.unclear.items():
        if question == NO_NAME:
            account.add(Lost.COLUMNS, "no name in the file", name=name)


def count_cells(account: Account, name: str, column: Column, cells: Cells, values: Numbers) -> None:
    """Add the cells of a column that got no value, or that were merged with other values."""
    has_no_value = numpy.isnan(values)
    # Count the *unread* cells: they got no value, although their text does not plainly mean
    # "missing". Words such as "none" are among them, because they may mean "no finding".
    unread_texts = {
        text: count
        for text, count in (cells.only(has_no_value).counts if has_no_value.any() else {}).items()
        if not rules.is_missing(text) or text.lower() in NO_FINDING
    }
    empty = int(has_no_value.sum()) - sum(unread_texts.values())
    if unread_texts:
        most_frequent_first = sorted(unread_texts, key=lambda text: (-unread_texts[text], text))
        account.add(
            Lost.CELLS, named(most_frequent_first), name=name, count=sum(unread_texts.values())
        )
    # An input is lost as a whole if it is empty, or if the job has no scale for it.
    if not column.predict and (has_no_value.all() or not column.spread):
        why = "empty in every row" if has_no_value.all() else NO_SCALE
        account.add(Lost.COLUMNS, why, name=name)
        return
    if empty and not column.predict:  # empty cells of an outcome are counted as lost rows
        account.add(Lost.CELLS, EMPTY, name=name, count=empty)
    if column.kind == "category":
        _count_merged(account, name, column, cells, values)
        _count_shared_labels(account, name, cells)
    elif column.kind in rules.SCALED:  # numbers and dates
        _count_bounded_or_clipped(account, name, column, cells, values)


def _count_merged(
    account: Account, name: str, column: Column, cells: Cells, indices: Numbers
) -> None:
    """Add the values of a category that the model cannot tell apart. `indices` has each row's index
    among the job's values.
    """
    if unlisted_count := int(((indices < 0) | (indices >= len(column.values))).sum()):
        account.add(Lost.MERGED, UNLISTED, name=name, count=unlisted_count)
    # Report different spellings that became one listed value. Numbers may hide such spellings, as
    # in 01 and 1, or 1.10 and 1.1. In that case, use the file's original texts.
    may_hide_zeros = cells.numbers is not None and (cells.are_codes or has_fractions(cells.numbers))
    texts_as_written = cells.written if may_hide_zeros else cells.as_texts
    # All rows with one text have the same index, so it does not matter which of them is kept.
    index_of_text = numpy.full(len(texts_as_written.texts), numpy.nan)
    index_of_text[texts_as_written.places] = indices
    spellings: dict[float, list[str]] = {}
    for text, place in zip(texts_as_written.texts, index_of_text.tolist(), strict=True):
        if 0 <= place < len(column.values):
            spellings.setdefault(place, []).append(text)
    if merged := [" = ".join(sorted(texts)) for texts in spellings.values() if len(texts) > 1]:
        reason = Message(named(merged))
        # Offer to keep spellings apart only if gossipd has merged them, as with "Home" and "home".
        # If they differ more, as M and Male do, the owner has merged them on purpose.
        differ_in_form = any(
            len(set(map(rules.folded, texts))) < len(texts) for texts in spellings.values()
        )
        if differ_in_form and not column.exact:  # an `exact` column keeps them apart already
            keep_apart = terminal_only(f"init {column_flag(name, 'codes')} keeps them apart")
            reason = Message(reason.text, keep_apart, page=f"{reason.text} (read as one value)")
        account.add(Lost.MERGED, reason, name=name)


def _count_shared_labels(account: Account, name: str, cells: Cells) -> None:
    """Add the codes that have the same value label, and so become one value."""
    if cells.coded is None:  # only a column of value labels also has their codes
        return
    codes: dict[str, list[str]] = {}
    for label, code in sorted({*zip(cells, cells.coded, strict=True)}):
        codes.setdefault(label, []).append(code)
    if shared := [
        f"{' = '.join(same)} ({label})" for label, same in codes.items() if len(same) > 1
    ]:
        why = f"{named(shared)}; to keep these codes apart, give them different labels"
        account.add(Lost.MERGED, why, name=name)


def has_fractions(numbers: Numbers) -> bool:
    return bool((numbers > numpy.floor(numbers)).any())


def _count_bounded_or_clipped(
    account: Account, name: str, column: Column, cells: Cells, values: Numbers
) -> None:
    """Add the numbers that are read as a limit ("<5"), or that are clipped."""
    limits = [text for text in cells.texts if text.startswith(tuple(rules.LIMITS))]
    if limits and (count := int((cells.rows_with(limits) & ~numpy.isnan(values)).sum())):
        account.add(Lost.MERGED, "a number after < or > is read without it", name=name, count=count)
    if column.predict:
        return
    # Only inputs are clipped. A skewed amount (`log_around`) is clipped after its logarithm.
    model_values = logarithms(values, column.log_around)
    max_distance = rules.LIMIT * column.spread
    is_too_low = model_values < column.typical - max_distance
    is_too_high = model_values > column.typical + max_distance
    if count := int((is_too_low | is_too_high).sum()):
        why = Message(
            f"clipped to {rules.LIMIT:g} spreads from the typical number, for the model",
            page=f"the model limits extreme values to {rules.LIMIT:g} standard deviations",
        )
        account.add(Lost.MERGED, why, name=name, count=count)


def unread_class(name: str, column: Column, cells: Cells, values: Numbers) -> Iterator[Stop]:
    """Yield a stop if many rows are dropped because their outcome is a word such as "none", which
    may mean "no finding" and not "unknown".
    """
    has_no_value = numpy.isnan(values)
    few_rows = (1 - MOSTLY) * len(values)
    # In a yes/no column that already has cells with "no", such a word must mean something else.
    if has_no_value.sum() <= few_rows or (column.kind == "yes/no" and (values < 0).any()):
        return
    counts = (cells if cells.numbers is None else cells.written).only(has_no_value).counts
    words = [text for text in counts if text.lower() in NO_FINDING]
    if (count := sum(counts[word] for word in words)) <= few_rows:
        return
    finding = f"{count:,} rows with {named(words)} would be left out"
    flag, setting = _as_missing("if it means unknown", name, words)
    if column.kind == "number":
        write_zero = "if it means 0, write 0 into these cells"
        yield Stop(name, Message(finding, write_zero, flag), Message(finding, write_zero, setting))
        return
    add_class = Remedy(
        f"if it is a class, add --classes={shell.quote(words[0])}",
        page="if it is a class, add it to the further classes",
        field="classes",
    )
    match_class = OwnSetting(
        "if it is one of the job's classes, say which under [data.values]",
        page="if it is one of the study's classes, match your values",
    )
    yield Stop(name, Message(finding, add_class, flag), Message(finding, match_class, setting))


def _as_missing(lead: str, name: str, words: list[str]) -> tuple[Remedy, Remedy]:
    """Return the leader's and another owner's remedy that declare `words` to be missing values.
    Both begin with the text `lead`."""
    flag = f"{lead}, add --missing {shell.quote(name + '=' + ','.join(words))}"
    setting = f"{lead}, write under [data.missing]: {toml_value(name)} = {toml_value(words)}"
    page = f"{lead}, {AS_MISSING}"
    return Remedy(flag, page, field="missing"), OwnSetting(setting, page, field="missing")


def count_rows(
    account: Account,
    columns: Mapping[str, Column],
    values: Mapping[str, Numbers],
    reasons: Mapping[Message, Mask],
) -> list[Stop]:
    """Add the rows that lack an outcome, and return the stops that follow. `reasons` has masks of
    such rows for which a more exact reason is known, such as 'a negative time'.
    """
    targets = [name for name, column in columns.items() if column.predict]
    if not targets or not values.keys() >= set(targets):
        return []
    rows_by_empty_target: dict[Message, Mask] = {}
    for name in targets:
        listed_in = columns[name].listed_in
        reason = Message(f"an empty cell in {listed_in}") if listed_in else no_value_in(name)
        # All labels from one column of lists (`listed_in`) share one reason, so join their rows.
        is_empty = numpy.isnan(values[name])
        rows_by_empty_target[reason] = rows_by_empty_target.get(reason, False) | is_empty
    dropped = numpy.logical_or.reduce([*rows_by_empty_target.values()])
    if not dropped.any():
        return []
    # Each dropped row gets the first reason that applies, so the exact `reasons` come first.
    causes: dict[Message, Mask] = {}
    unexplained = dropped
    for reason, rows in (*reasons.items(), *rows_by_empty_target.items()):
        if (rows & unexplained).any():
            causes[reason] = causes.get(reason, False) | (rows & unexplained)
            unexplained = unexplained & ~rows
    outcome = next((name for name in targets if columns[name].classes), targets[0])
    for reason, rows in causes.items():
        counts = _by_class(columns[outcome], values[outcome][rows])
        for value, count in counts.items():
            account.add(Lost.ROWS, reason, name=f"{outcome} = {value}", count=count)
        if count := int(rows.sum()) - sum(counts.values()):
            account.add(Lost.ROWS, reason, count=count)
    # If all rows are lost, no class is at a disadvantage.
    if dropped.all():
        return []
    return [stop for name in targets for stop in _lost_classes(name, columns, values, causes)]


def _by_class(column: Column, values: Numbers) -> dict[str, int]:
    """How many of the values are each class that occurs."""
    if not column.classes:
        return {}
    # In a yes/no column, a positive value is "yes", the class 1. In a category, the comparison
    # leaves out NaN and negative values, which are no class.
    indices = values[~numpy.isnan(values)] > 0 if column.kind == "yes/no" else values[values >= 0]
    counts = numpy.bincount(indices.astype(numpy.int64)).tolist()
    return {column.classes[place]: count for place, count in enumerate(counts) if count}


def _lost_classes(
    name: str,
    columns: Mapping[str, Column],
    values: Mapping[str, Numbers],
    causes: Mapping[Message, Mask],
) -> Iterator[Stop]:
    """Yield a stop for each class that loses all its rows, or nearly all while the other classes
    keep most.
    """
    column = columns[name]
    rows_by_class = _by_class(column, values[name])
    lost_by_reason = {
        reason: _by_class(column, values[name][rows]) for reason, rows in causes.items()
    }
    all_lost = sum(sum(counts.values()) for counts in lost_by_reason.values())
    for value, rows in rows_by_class.items():
        lost_rows = sum(counts.get(value, 0) for counts in lost_by_reason.values())
        # True if the other classes together lose less than half of their rows.
        do_others_stay = 2 * (all_lost - lost_rows) < sum(rows_by_class.values()) - rows
        is_class_lost = lost_rows >= rows or (lost_rows >= MOSTLY * rows and do_others_stay)
        if not is_class_lost:
            continue
        if column.events:
            # A survival model sees only whether a row has the event or is censored. So it can do
            # without a rare status, such as "moved away", if nearly all rows on its side stay. The
            # two sides are the events and the censored rows.
            is_event = value in column.events
            same_side = [other for other in rows_by_class if (other in column.events) == is_event]
            lost_on_same_side = sum(
                counts.get(other, 0) for counts in lost_by_reason.values() for other in same_side
            )
            if lost_on_same_side <= (1 - MOSTLY) * sum(rows_by_class[other] for other in same_side):
                continue
        why = either([reason for reason, counts in lost_by_reason.items() if value in counts])
        finding = why.prefixed(
            f"{lost_rows:,} of the {rows:,} rows with {value} would be left out: they have "
        )
        yield _stop_for_class(name, value, columns, finding)


def either(reasons: Sequence[Message]) -> Message:
    """Join the reasons for which rows are not used: 'no age or a negative time'."""
    return Message(
        " or ".join(reason.text for reason in reasons),
        page=" or ".join(reason.page for reason in reasons),
    )


def _stop_for_class(name: str, value: str, columns: Mapping[str, Column], finding: Message) -> Stop:
    """Add the remedies to the finding that the class `value` of an outcome is lost."""
    column = columns[name]
    time_and_status = time_and_event(columns)
    fill = "fill these cells"
    leader_remedy = Remedy(fill, page=fill)
    other_remedy = leader_remedy
    if time_and_status is None:  # the rows were dropped because another outcome is empty
        leader_remedy = Remedy(f"{fill}, or give one --predict", page=fill)
    elif value not in column.events:
        # The lost rows are censored. Their times may be in a separate column (`censored_at`).
        finding = suffixed(finding, ". Without censored rows, all risks are too high")
        if other := columns[time_and_status[0]].censored_at:
            other_remedy = OwnSetting(
                f'{fill}, or write under [data.names]: {toml_value(other)} = "…"',
                page=f"{fill}, or choose your column for {other}",
            )
        else:
            name_it = "name the column with their times"
            leader_remedy = Remedy(
                f"{name_it}: --censored-at COLUMN", page=name_it, field="censored_at"
            )
    elif not columns[time_and_status[0]].censored_at:
        # The lost rows have an event. So the job's time column may hold only the censoring times.
        time = time_and_status[0]
        leader_remedy = Remedy(
            f"give their column as --time, and add --censored-at {shell.quote(time)}",
            page=f"give their column as the time; rows without the event have theirs in {time}",
            field="time",
        )
    for_leader = finding.with_remedies(leader_remedy)
    for_other_owner = finding.with_remedies(other_remedy)
    # With more than two classes, the job can also do without this class.
    if len(column.classes) > 2:
        leader_remedy, other_remedy = _as_missing("to do without them", name, [value])
        for_leader = for_leader.with_remedies(leader_remedy)
        for_other_owner = for_other_owner.with_remedies(other_remedy)
    return Stop(name, for_leader, for_other_owner)


def emptied_inputs(columns: Mapping[str, Column], values: Mapping[str, Numbers]) -> list[str]:
    """Return the inputs that have values only in rows without an outcome. An example is a column
    with the reason for dropping out."""
    targets = [name for name, column in columns.items() if column.predict]
    if not targets or not values.keys() >= set(targets):
        return []
    dropped = numpy.logical_or.reduce([numpy.isnan(values[name]) for name in targets])
    if dropped.all() or not dropped.any():
        return []
    emptied = []
    for name, numbers in values.items():
        gaps = numpy.isnan(numbers)
        if name not in targets and (gaps | dropped).all() and not gaps.all():
            emptied.append(name)
    return emptied
