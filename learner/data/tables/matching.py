"""Compare an owner's table with the job's columns, and make the model's inputs of it.

Rules kept here:
- columns and values match by name, whatever their order and capital letters; an owner's own words
  for them stay with the owner;
- a column that is missing, has another unit or other classes is a problem: this peer does not
  train. An empty input column, or a few cells that cannot be read, are missing values, and are
  reported (`converting`);
- every row, cell and column is used, or is in the account (`losses`);
- other owners learn which column does not fit, and nothing from its cells.
"""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import numpy

from gossipd.inputs import columns as rules
from gossipd.inputs.limits import beyond_memory
from learner.data.account import Account, Lost
from learner.data.disk.encoding import CellEncoding
from learner.data.held_out import digests
from learner.data.held_out.digests import Digests
from learner.data.held_out.records import Records, with_groups
from learner.data.tables import events, groups, label_lists, losses, picture_paths
from learner.data.tables.converting import Conversion, Problem
from learner.data.tables.encoding import as_rule, write_encoded, write_inputs
from learner.data.tables.files.cells import Cells, Mask, Numbers, Places
from learner.data.tables.files.notation import named
from learner.data.tables.files.reading import NO_NAME, Table, missing
from learner.data.tables.forms import for_column
from learner.data.tables.own_codes import as_meant, unknown_columns, without_words
from learner.errors import LearnerError
from learner.job import reasons
from learner.job.columns import Column, OwnTable
from learner.schema import toml_value

ABSENT, WITHOUT = "there is no such column", "the model does without it"
# Similar names are looked for so many times: all columns of a wrong table may be missing.
MOST_HINTS = 10
MOST_STATES = 6  # values of a column that may say how follow-up ended


@dataclass(slots=True)
class Fit:
    """`values`: for each column that the model reads or predicts the numbers float64 [n], NaN where
    a value is missing; of a category they are places in its `values` and then its `buckets`, −1
    for another value; of a text they are hashes, and `texts` has its cells."""

    columns: Mapping[str, Column]
    problems: list[Problem] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    values: dict[str, Numbers] = field(default_factory=dict)
    texts: dict[str, Cells] = field(default_factory=dict)
    unlisted: dict[str, Cells] = field(default_factory=dict)  # a category's cells, if it has others
    unused: list[str] = field(default_factory=list)
    missing: dict[str, int] = field(default_factory=dict)  # cells without a value, by column
    group: tuple[str, Digests, Mask] | None = None  # its name, the rows' ids, and which have one
    keys: Digests | None = None  # of the rows, if their pictures tell them apart
    account: Account = field(default_factory=Account)
    stops: list[losses.Stop] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Samples:
    """x float32 [n, inputs]; y int64 [n] classes, or float32 [n, k] numbers or labels. `empty`: for
    each input column the rows in which it has no value."""

    x: Any
    y: Any
    records: Records
    empty: Mapping[str, Places]
    rows_without_target: int


def fit(
    table: Table,
    columns: Mapping[str, Column],
    own: OwnTable | None = None,
    *,
    is_split: bool = True,
    is_strict: bool = False,
) -> Fit:
    """How the table fits the columns. It takes the cells out of the table, to need less memory.
    Groups matter only if it `is_split` for training. Stops are problems if it `is_strict`, and else
    notes: jobs of earlier releases train in spite of them."""
    own = own or OwnTable()
    renamed, own = own.matching.get("names", {}), own.for_table(table.columns)
    found = Fit(columns)
    found.problems += label_lists.split_for_job(table, columns, own, found.account)
    names = dict.fromkeys(n for n in table.columns if table.unclear.get(n) != NO_NAME)
    if not renamed.items() <= own.names.items():
        found.notes.append(f"your matching is not used: there is no {named([*renamed.values()])}")
    wanted = {name: column for name, column in columns.items() if column.kind not in rules.UNSEEN}
    pairs = rules.matched([name for name in columns if name not in own.names], table.columns)
    pairs |= {name: own.names[name] for name in columns if name in own.names}
    if is_split:
        _read_group(found, table, pairs, own)
    found.notes += [f"{key} names no column here" for key in unknown_columns(table.columns, own)]
    optional = {n for n, column in wanted.items() if column.uncensored or not column.predict}
    if unknown := [n for n in own.unmeasured if n not in optional]:
        found.notes.append(f"data.unmeasured has {named(unknown)}, which the job has not as input")
    table.columns = as_meant(table.columns, own)
    losses.count_reading(found.account, table)
    time = (events.time_and_event(columns) or ("",))[0]
    sources = (time, columns[time].censored_at, columns[time].since) if time else ()
    times = {name: table.columns[pairs[name]] for name in sources if pairs.get(name) in names}
    lacking: dict[str, Mask] = {}
    # The time comes last, because the event tells which column has it.
    for name, column in sorted(wanted.items(), key=lambda item: item[0] == time):
        here = pairs.get(name, "")
        if name in own.unmeasured and not column.predict:
            _without(found, table, name, "is in data.unmeasured")
        elif here not in names and not column.spread and name not in own.names:
            _without(found, table, name, ABSENT)
        elif here not in names and column.uncensored and name not in own.names:
            found.values[name] = numpy.full(
                len(table), column.classes.index(column.events[0]), float
            )
            if is_split and name not in own.unmeasured:
                _doubt_events(found, table, name, pairs)
        elif here not in names and len(found.problems) >= MOST_HINTS:
            found.problems.append(Problem(name, ABSENT, reasons.NO_COLUMN))
        elif here not in names:
            problem = _absent(name, own.names.get(name, ""), table, pairs)
            if is_split and not column.predict:
                setting = f"unmeasured = {toml_value([*own.unmeasured, name])}"
                hint = f"; if you never measured it, write under [data]: {setting}"
                problem = replace(problem, text=problem.text + hint)
            found.problems.append(problem)
        elif here not in table.columns:
            found.problems.append(Problem(name, f"{here!r} is used twice", reasons.UNCLEAR))
        elif here in table.unclear:
            found.problems.append(Problem(name, table.unclear[here], reasons.UNCLEAR))
        elif name == time:
            lacking = _read_time(found, table, times, pairs, own)
        else:
            _read(found, table, name, column, here, own)
    inputs = [name for name, column in wanted.items() if not column.predict]
    if is_split and inputs and all(found.missing.get(name) == len(table) for name in inputs):
        text = "has no values here, nor has any other input"
        found.problems.append(Problem(inputs[0], text, reasons.EMPTY))
    used = set(pairs.values())
    found.unused = [name for name in names if name not in used]
    _count_losses(found, [n for n in columns if pairs.get(n) in names and n not in times], lacking)
    for stop in found.stops if is_split else ():
        problem = Problem(stop.column, f"{stop.text}; {stop.setting}", reasons.UNCLEAR)
        if is_strict:
            found.problems.append(problem)
        else:
            found.notes.append(str(problem))
    return found


def _doubt_events(found: Fit, table: Table, name: str, pairs: Mapping[str, str]) -> None:
    """The table lacks the event's column `name`. That is a problem if it may have another name."""
    others = sorted(table.columns.keys() - pairs.values())
    likely = [other for other in others if 1 < len(table.columns[other].counts) <= MOST_STATES]
    said = f"{ABSENT}, so every row counts as an event"
    if likely:
        said += (
            f". If one of {named(likely)} tells censored rows, name it under [data.names];"
            f" if not, write under [data]: unmeasured = {toml_value([name])}"
        )
        found.problems.append(Problem(name, said, reasons.NO_COLUMN))
    else:
        found.notes.append(f"{name}: {said}")


def _count_losses(found: Fit, present: list[str], lacking: Mapping[str, Mask]) -> None:
    """Add whole columns and rows to the account. The table has the job's columns `present`."""
    for name in present:
        if found.columns[name].kind == "left out":
            found.account.add(Lost.COLUMNS, "left out in the job", name=name)
    for name in found.unused:
        found.account.add(Lost.COLUMNS, "not in the job", name=name)
    found.stops += losses.count_rows(found.account, found.columns, found.values, lacking)


def _read_time(
    found: Fit, table: Table, cells: Mapping[str, Cells], pairs: Mapping[str, str], own: OwnTable
) -> dict[str, Mask]:
    """Read the time to an event from `cells`, which are by the job's names. Returns the rows
    without a time, by their reason."""
    name, event = events.time_and_event(found.columns) or ("", "")
    column = found.columns[name]
    lacking: dict[str, Mask] = {}
    for other in filter(None, (column.censored_at, column.since)):
        if question := table.unclear.get(pairs.get(other, "")):
            found.problems.append(Problem(name, f"needs {other}: {question}", reasons.UNCLEAR))
            return {}
        # Without `censored_at`, an owner may have all times in one column.
        if other not in cells and (other == column.since or other in own.names):
            problem = _absent(other, own.names.get(other, ""), table, pairs)
            found.problems.append(Problem(name, f"needs {problem}", problem.code))
            return {}
    if column.censored_at or column.since:
        if event not in found.values:
            return {}
        has_event = events.happened(found.columns[event], found.values[event])
        times, lacking = events.followed(name, column, cells, has_event)
        if numpy.isnan(times).all():
            why = " or ".join(reason for reason, rows in lacking.items() if rows.any())
            found.problems.append(Problem(name, f"every row has {why}", reasons.EMPTY))
            return {}
        table.columns[pairs[name]] = Cells(times)
    _read(found, table, name, column, pairs[name], own)
    lacking["a negative time"] = found.values[name] < 0
    found.values[name], said, are_many = events.without_negative(found.values[name], table)
    _report(found, name, said, are_many)
    return lacking


def _report(found: Fit, name: str, said: str, are_many: bool) -> None:
    """Many wrong cells are a problem, and a few are a note."""
    if are_many:
        found.problems.append(Problem(name, said, reasons.KIND))
    elif said:
        found.notes.append(f"{name}: {said}")


def _read_group(found: Fit, table: Table, pairs: Mapping[str, str], own: OwnTable) -> None:
    """Read the ids of the job's group. A table can do without them: its rows may all be of
    different patients. Without a group, a column that should be one is noted."""
    name = next((name for name, column in found.columns.items() if column.kind == "group"), "")
    here = pairs.get(name, "")
    if here in table.columns:
        ids, has_id = groups.ids_in(table.columns[here])
        if empty := int((~has_id).sum()):
            found.notes.append(f"{name}: {empty} rows have no id; each counts as its own group")
        found.group = (name, ids, has_id) if has_id.any() else None
        return
    if name in own.names:
        found.problems.append(_absent(name, own.names[name], table, pairs))
        return
    predicted = {pairs.get(name) for name, column in found.columns.items() if column.predict}
    likely = groups.repeating(table, table.columns.keys() - predicted, by_name=True)[:1]
    if name:
        other = likely[0].name if likely else "…"
        found.notes.append(
            f"{name}: {ABSENT}, so each row counts as its own group. If rows belong together, the"
            " held-out figures are too good; then write under [data.names]:"
            f" {toml_value(name)} = {toml_value(other)}"
        )
    elif likely:
        found.notes.append(
            f"{likely[0].name} has {likely[0]}. If it names patients (or customers, devices), the"
            ' held-out figures are too good until the job has it with kind = "group"'
        )


def _absent(name: str, chosen: str, table: Table, pairs: Mapping[str, str]) -> Problem:
    code = reasons.NO_COLUMN
    if chosen:
        text = f"there is no column {chosen!r}, which data.names says"
        if name in table.columns:  # not taken: the owner's factors and values may not be for it
            text += "; if this table is written as the job says, use --config with an empty file"
        return Problem(name, text, code)
    used = set(pairs.values())
    rest = [other for other in table.columns if other not in used]
    if not rest:
        return Problem(name, ABSENT, code)
    near = difflib.get_close_matches(name, rest, n=1)
    which = near[0] if near else rest[0] if len(rest) == 1 else f"one of {named(rest)}"
    example = near[0] if near else "…"  # a spare column may mean anything: a guess would be pasted
    if near and rules.plain(near[0]) == rules.plain(name):  # their brackets differ
        which, example = f"the same as {which}", "…"
    hint = f'; if it is {which}, write under [data.names]: "{name}" = "{example}"'
    return Problem(name, ABSENT + hint, code)


def _read(found: Fit, table: Table, name: str, column: Column, here: str, own: OwnTable) -> None:
    """Convert one column and note what is wrong with it."""
    words = [*map(str, own.values.get(name, {}).values())]
    conversion = Conversion(table, name, here, column, own)
    given, note = for_column(conversion.before_labels(table.columns.pop(here)), column, words)
    found.notes += [f"{name}: {note}"] * bool(note)
    cells = without_words(given, column, words)
    if column.kind == "picture":
        cells, said, are_many = picture_paths.located(table, given)
        _report(found, name, said, are_many)
    empty = missing(cells)
    found.values[name] = values = conversion.values(cells, empty)
    losses.count_cells(found.account, name, column, given, values)
    if column.predict and (column.events or not events.time_and_event(found.columns)):
        found.stops += losses.unread_class(name, column, given, values)
    if column.kind in rules.WRITTEN:
        found.texts[name] = cells.as_texts
    if column.kind == "category":  # "none" may be one of its values
        if ((values < 0) | (values >= len(column.values))).any():
            found.unlisted[name] = cells.as_texts
        empty = numpy.isnan(values)
    if count := int(empty.sum()):
        found.missing[name] = count
    if empty.all() and column.predict:
        found.problems.append(Problem(name, "has no values here", reasons.EMPTY))
    elif empty.all():
        found.notes.append(f"{name}: has no values here; {WITHOUT}")
    elif not column.spread:
        found.notes.append(
            f"{name}: the job has no scale for it, so the model does not see your values. Its"
            " author can write kind, typical and spread; or use gossipctl data share and data agree"
        )
    elif count > len(empty) / 2:
        found.notes.append(f"{name}: {count} of {len(empty)} values are missing")
    if column.never_negative and (values < 0).any():
        text = (
            f"has negative numbers ({table.places(values < 0)}); if they mean unknown, write under"
            f" [data.missing]: {toml_value(name)} = […]; else ask the job's author to remove"
            " never_negative"
        )
        found.problems.append(Problem(name, text, reasons.KIND))
    found.problems += conversion.problems
    found.notes += conversion.notes


def _without(found: Fit, table: Table, name: str, why: str) -> None:
    """Take a column as missing in every row."""
    found.values[name] = numpy.full(len(table), numpy.nan)
    found.missing[name] = len(table)
    found.account.add(Lost.COLUMNS, why, name=name)
    if found.columns[name].kind in rules.WRITTEN:
        found.texts[name] = Cells(None, ("",), numpy.zeros(len(table), numpy.int64))
    found.notes.append(f"{name}: {why}; {WITHOUT}")


def samples(found: Fit, encoding: CellEncoding | None = None) -> Samples:
    """The model's inputs and what it is to predict, without rows that lack the latter. It takes the
    values out of `found`. Raises ValueError if no row is left."""
    targets = [name for name, column in found.columns.items() if column.predict]
    usable: Mask = numpy.ones(len(found.values[targets[0]]), numpy.bool_)
    for name in targets:
        usable &= ~numpy.isnan(found.values[name])
    if not usable.any():
        raise ValueError(f"no row has a value for {named(targets)}")
    if left := int((~usable).sum()):
        some, are = (f"{left} rows", "are") if left > 1 else ("1 row", "is")
        found.notes.append(f"{some} without {named(targets)} {are} left out")
    rows = slice(None) if not left else usable
    read = {name: values for name, values in found.values.items() if name not in targets}
    records = Records(
        digests.of_columns(read)[rows],
        digests.of_columns({name: found.values[name] for name in targets})[rows],
    )
    if found.keys is not None:
        records = replace(records, keys=found.keys[rows], has_halves=False)
    if found.group is not None:
        name, ids, has_id = found.group
        records = with_groups(records, ids[rows], has_id[rows], name)
    empty = {name: numpy.flatnonzero(numpy.isnan(values[rows])) for name, values in read.items()}
    del read
    y = _targets(found, targets, usable)
    return Samples(inputs(found, usable, encoding), y, records, empty, left)


def inputs(found: Fit, usable: Mask, encoding: CellEncoding | None = None) -> Any:
    """The model's inputs for the `usable` rows, float32 [n, inputs]; a base's `encoding` makes
    those of texts. It takes the values out of `found`. Raises LearnerError (data)."""
    tables: rules.Columns = {name: as_rule(column) for name, column in found.columns.items()}
    if encoding is not None:
        tables = rules.with_features(tables, encoding.width)
    width = rules.width(tables)
    if lack := beyond_memory(4 * width * int(usable.sum())):
        raise LearnerError(
            "data",
            f"{int(usable.sum()):,} rows of {width:,} inputs need {lack}; each value of a category"
            ' and each bucket is an input: give the job fewer, set kind = "left out" for columns'
            " with many values, or use fewer rows",
        )
    # A column is in one piece: writing every 20th number of a large table takes much longer.
    x = numpy.zeros((width, int(usable.sum())), numpy.float32).T
    begin, are_all, encoded = 0, bool(usable.all()), []
    by_base = [] if encoding is None else rules.base_columns(tables)
    for name in rules.read_columns(tables):
        column, values = found.columns[name], found.values.pop(name)
        values = values if are_all else values[usable]
        end = begin + rules.inputs_of(tables[name])
        texts = found.texts.pop(name).only(usable) if column.kind in rules.WRITTEN else None
        write_inputs(x[:, begin:end], column, values, None if name in by_base else texts)
        if texts is not None and name in by_base:
            encoded.append((x[:, begin:end], values, texts))
        begin = end
    if encoding is not None:
        write_encoded(encoded, encoding)
    return x


def _targets(found: Fit, names: list[str], usable: Mask) -> Any:
    if pair := events.time_and_event(found.columns):
        time, state = (found.values.pop(name)[usable] for name in pair)
        happened = events.happened(found.columns[pair[1]], state)
        if not happened.any():
            found.notes.append(f"{pair[1]}: no row has the event, so this table teaches nothing")
        with numpy.errstate(over="ignore"):  # the task refuses what is infinite
            return numpy.stack([time, happened], 1).astype(numpy.float32)
    columns = [found.columns[name] for name in names]
    y = numpy.stack([found.values.pop(name)[usable] for name in names], 1)
    for place, column in enumerate(columns):
        if column.kind == "yes/no":
            y[:, place] = y[:, place] > 0
        elif column.never_negative:
            y[:, place] /= column.spread
        elif column.kind == "number":
            y[:, place] = (y[:, place] - column.typical) / column.spread
    is_class = len(names) == 1 and columns[0].kind != "number"
    return y[:, 0].astype(numpy.int64) if is_class else y.astype(numpy.float32)
