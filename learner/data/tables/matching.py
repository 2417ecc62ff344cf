"""Compare an owner's table with the job's columns, and make the model's inputs of it.

Rules kept here:
- columns and values match by name, whatever their order and capital letters; an owner's own words
  for them stay with the owner;
- a column that is missing, has another unit or other classes is a problem: this peer does not
  train. A few cells that cannot be read are missing values, and are reported;
- other owners learn which column does not fit, and nothing from its cells.
"""

from __future__ import annotations

import difflib
import math
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy

from gossipd.inputs import columns as rules
from gossipd.inputs.limits import beyond_memory
from gossipd.inputs.words import bucket
from learner.data.held_out import digests
from learner.data.held_out.digests import Digests
from learner.data.held_out.records import Records, with_groups
from learner.data.tables import groups
from learner.data.tables.encoding import as_rule, write_inputs
from learner.data.tables.files.cells import Cells, Mask, Numbers, Places, number_text
from learner.data.tables.files.notation import MOSTLY, named
from learner.data.tables.files.reading import NO_NAME, Table, missing
from learner.data.tables.forms import for_column
from learner.errors import LearnerError
from learner.job import reasons
from learner.job.tables.columns import Column, Own
from learner.schema import toml_value

# An owner's numbers have another unit if their median is so many spreads and a factor of 2 from
# what is typical, or if both their mean and their spread are so many times those of the job. A ward
# of old patients has neither.
FAR_SPREADS, FACTOR, FAR_TIMES, SIMILAR_TIMES = 3.0, 2.0, 5.0, 3.0
ABSENT = "there is no such column"
# Similar names are looked for so many times: all columns of a wrong table may be missing.
MOST_HINTS = 10
FEWEST = 20  # rows for the second comparison
ENOUGH = 100_000  # rows for both


@dataclass(frozen=True, slots=True)
class Problem:
    """Why a table does not fit. `text` is for its owner; others learn the column and the `code` of
    the reason (`learner.job.reasons`). `is_guess`: only the numbers themselves suggest it."""

    column: str
    text: str
    code: str
    is_guess: bool = False

    def __str__(self) -> str:
        return f"{self.column}: {self.text}"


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
    unused: list[str] = field(default_factory=list)
    missing: dict[str, int] = field(default_factory=dict)  # cells without a value, by column
    group: tuple[str, Digests, Mask] | None = None  # its name, the rows' ids, and which have one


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
    table: Table, columns: Mapping[str, Column], own: Own | None = None, *, is_split: bool = True
) -> Fit:
    """How the table fits the columns. It takes the cells out of the table, to need less memory.
    Groups matter only if it `is_split` for training."""
    own = own or Own()
    names = dict.fromkeys(n for n in table.columns if table.unclear.get(n) != NO_NAME)
    found = Fit(columns)
    wanted = {name: column for name, column in columns.items() if column.kind not in rules.UNSEEN}
    pairs = rules.matched([name for name in columns if name not in own.names], table.columns)
    pairs |= {name: own.names[name] for name in columns if name in own.names}
    if is_split:
        _read_group(found, table, pairs, own)
    for name, column in wanted.items():
        here = pairs.get(name, "")
        if here not in names and len(found.problems) >= MOST_HINTS:
            found.problems.append(Problem(name, ABSENT, reasons.NO_COLUMN))
        elif here not in names:
            found.problems.append(_absent(name, own.names.get(name, ""), table, pairs))
        elif here not in table.columns:
            found.problems.append(Problem(name, f"{here!r} is used twice", reasons.UNCLEAR))
        elif here in table.unclear:
            found.problems.append(Problem(name, table.unclear[here], reasons.UNCLEAR))
        else:
            _read(found, table, name, column, here, own)
    used = set(pairs.values())
    found.unused = [name for name in names if name not in used]
    return found


def _read_group(found: Fit, table: Table, pairs: Mapping[str, str], own: Own) -> None:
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
        return Problem(name, f"there is no column {chosen!r}, which data.names says", code)
    used = set(pairs.values())
    rest = [other for other in table.columns if other not in used]
    if not rest:
        return Problem(name, ABSENT, code)
    near = difflib.get_close_matches(name, rest, n=1)
    which = near[0] if near else rest[0] if len(rest) == 1 else f"one of {named(rest)}"
    example = near[0] if near else "…"  # a spare column may mean anything: a guess would be pasted
    hint = f'; if it is {which}, write under [data.names]: "{name}" = "{example}"'
    return Problem(name, ABSENT + hint, code)


def _read(found: Fit, table: Table, name: str, column: Column, here: str, own: Own) -> None:
    """Convert one column and note what is wrong with it."""
    cells, note = for_column(table.columns.pop(here), column, own.values.get(name, {}).values())
    found.notes += [f"{name}: {note}"] * bool(note)
    empty = missing(cells)
    if count := int(empty.sum()):
        found.missing[name] = count
    if empty.all() and column.predict:
        found.problems.append(Problem(name, "has no values here", reasons.EMPTY))
    elif empty.all():
        found.notes.append(f"{name}: has no values here; the model does without it")
    elif count > len(empty) / 2:
        found.notes.append(f"{name}: {count} of {len(empty)} values are missing")
    if column.kind == "category":
        values = _category(found, name, column, cells, own.values.get(name, {}))
    elif column.kind == "text":
        found.texts[name] = cells.as_texts
        values = numpy.where(empty, numpy.nan, cells.converted(lambda t: zlib.crc32(t.encode())))
    else:
        convert = {"date": rules.days, "yes/no": rules.yes_or_no}.get(column.kind)
        if convert is not None:
            values = cells.converted(convert)
        else:
            values = _numbers(found, name, column, here, cells, own.factors.get(name))
        if cells.numbers is None and (odd := numpy.isnan(values) & ~empty).any():
            _say_odd(found, table, name, column, cells, odd, int((~empty).sum()))
    if errors := [text for text in cells.texts if rules.SHEET_ERROR.fullmatch(text)]:
        places = table.places(cells.rows_with(errors))
        found.notes.append(f"{name}: spreadsheet errors are missing values: {named(errors)}"
                           f" ({places})")  # fmt: skip
    found.values[name] = values


def _category(
    found: Fit, name: str, column: Column, cells: Cells, own: Mapping[str, str]
) -> Numbers:
    places = {rules.folded(value): float(place) for place, value in enumerate(column.values)}
    places |= {rules.folded(here): places[rules.folded(value)] for value, here in own.items()
               if rules.folded(value) in places}  # fmt: skip

    def place(text: str) -> float:
        if (known := places.get(rules.folded(text))) is not None:
            return known
        if rules.is_missing(text):
            return math.nan
        if column.buckets:
            return len(column.values) + bucket(rules.folded(text), column.buckets)
        return -1.0

    values = cells.converted(place)
    if not (other := values == -1.0).any():
        return values
    counts = {text: count for text, count in cells.counts.items() if place(text) == -1.0}
    shown = named([f"{text} ({count} rows)" for text, count in counts.items()])
    verb = "is" if len(counts) == 1 else "are"
    # Which word means which value, only the owner knows: a guess would be pasted.
    words = {value: "…" for at, value in enumerate(column.values) if not (values == at).any()}
    pairs = ", ".join(f"{toml_value(a)} = {toml_value(b)}" for a, b in {**words, **own}.items())
    hint = "; if only the words differ, write under [data.values], with yours for …:"
    hint = f"{hint} {toml_value(name)} = {{{pairs}}}" if words else ""
    known = int((~numpy.isnan(values)).sum())
    if column.predict or other.sum() > known / 2:
        text = f"{shown} {verb} not in the job ({named(column.values)})"
        hint = hint or "; correct these cells, or ask the job's author to add such values"
        found.problems.append(Problem(name, text + hint, reasons.VALUES))
    else:
        found.notes.append(f"{name}: {shown} {verb} not in the job, and taken as other{hint}")
    return values


def _numbers(
    found: Fit, name: str, column: Column, here: str, cells: Cells, factor: float | None
) -> Numbers:
    unit = rules.UNIT.search(here)
    units = {column.unit, unit[1] if unit else ""}
    if cells.numbers is not None:
        values = cells.numbers
    else:
        values = cells.converted(lambda text: next(
            (value for u in units if (value := rules.number(text, u)) is not None), None
        ))  # fmt: skip
    if factor is not None:
        _check_factor(found, name, column, values, factor)
        return values * factor
    is_same = len({rules.folded(unit) for unit in units}) == 1
    if differs := bool(unit and column.unit and not is_same):
        assert unit is not None
        text = f"in {unit[1]} here, in {column.unit} in the job;"
    elif times := _times(values, column):
        median = number_text(float(f"{numpy.nanmedian(values[:ENOUGH]):.3g}"))
        text = f"{median} here, {number_text(column.typical)} in the job{times.rstrip()}:"
        text += (
            " if 0 means not measured, empty those cells. Else"
            if median == "0"
            else (" another unit?")
        )
    else:
        return values
    hint = f'write under [data.factors] what yours are multiplied by, 1 for none: "{name}" = …'
    found.problems.append(Problem(name, f"{text} {hint}", reasons.UNIT, is_guess=not differs))
    return values


def _check_factor(found: Fit, name: str, column: Column, values: Numbers, factor: float) -> None:
    """Note a factor that does not lead to the job's unit. With 1, the owner says that the numbers
    are right as they are."""
    if factor == 1 or not (times := _times(values * factor, column)):
        return
    text = f"multiplied by {factor:g}, the numbers are far from those of the job{times.rstrip()}"
    if _times(values / factor, column):
        found.notes.append(f"{name}: {text}; check data.factors")
    else:
        hint = f'to divide them, write under [data.factors]: "{name}" = {1 / factor:.6g}'
        found.problems.append(Problem(name, f"{text}; {hint}", reasons.UNIT, is_guess=True))


def _times(values: Numbers, column: Column) -> str:
    """' (81 times)' if the numbers probably have another unit than the job's, else ''."""
    known = values[:: len(values) // ENOUGH + 1]
    known = known[~numpy.isnan(known)]
    if not len(known) or not column.spread or column.log_around:
        return ""
    typical, spread = column.typical, column.spread
    median = float(numpy.median(known))
    ratio = median / typical if typical else math.inf
    is_far = abs(median - typical) > FAR_SPREADS * spread and not 1 / FACTOR < ratio < FACTOR
    mean, own_spread = float(known.mean()), float(known.std())
    if not is_far and len(known) >= FEWEST and own_spread and mean * typical > 0:
        times, wider = mean / typical, own_spread / spread
        both = max(times, wider) < 1 / FAR_TIMES or min(times, wider) > FAR_TIMES
        is_far = both and 1 / SIMILAR_TIMES < times / wider < SIMILAR_TIMES
    if not is_far:
        return ""
    return f" ({float(f'{ratio:.2g}'):,g} times)" if 0 < ratio < math.inf else " "


def _say_odd(
    found: Fit, table: Table, name: str, column: Column, cells: Cells, odd: Mask, known: int
) -> None:
    """Cells that are neither missing nor of the column's kind."""
    texts = list(dict.fromkeys(cells.only(numpy.flatnonzero(odd)[:1000])))
    kind = {"yes/no": "neither yes nor no"}.get(column.kind, f"no {column.kind}")
    count = int(odd.sum())
    said = f"{count} cell{'s are' if count > 1 else ' is'} {kind}: {named(texts)}"
    said += f" ({table.places(odd)})"
    if count > (1 - MOSTLY) * known:
        found.problems.append(Problem(name, said, reasons.KIND))
    else:
        found.notes.append(f"{name}: {said}; missing values for the model")


def samples(found: Fit) -> Samples:
    """The model's inputs and what it is to predict, without rows that lack the latter. It takes the
    values out of `found`. Raises ValueError if no row is left."""
    targets = [name for name, column in found.columns.items() if column.predict]
    usable: Mask = numpy.ones(len(found.values[targets[0]]), numpy.bool_)
    for name in targets:
        usable &= ~numpy.isnan(found.values[name])
    if not usable.any():
        raise ValueError(f"no row has a value for {named(targets)}")
    if left := int((~usable).sum()):
        found.notes.append(f"{left} rows without {named(targets)} are left out")
    rows = slice(None) if not left else usable
    read = {name: values for name, values in found.values.items() if name not in targets}
    records = Records(
        digests.of_columns(read)[rows],
        digests.of_columns({name: found.values[name] for name in targets})[rows],
    )
    if found.group is not None:
        name, ids, has_id = found.group
        records = with_groups(records, ids[rows], has_id[rows], name)
    empty = {name: numpy.flatnonzero(numpy.isnan(values[rows])) for name, values in read.items()}
    del read
    y = _targets(found, targets, usable)
    return Samples(inputs(found, usable), y, records, empty, left)


def inputs(found: Fit, usable: Mask) -> Any:
    """The model's inputs for the `usable` rows, float32 [n, inputs]. It takes the values out of
    `found`. Raises LearnerError (data)."""
    tables = {name: as_rule(column) for name, column in found.columns.items()}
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
    begin, are_all = 0, bool(usable.all())
    for name in rules.read_columns(tables):
        column, values = found.columns[name], found.values.pop(name)
        values = values if are_all else values[usable]
        end = begin + rules.inputs_of(tables[name])
        texts = found.texts.pop(name).only(usable) if column.kind == "text" else None
        write_inputs(x[:, begin:end], column, values, texts)
        begin = end
    return x


def _targets(found: Fit, names: list[str], usable: Mask) -> Any:
    columns = [found.columns[name] for name in names]
    y = numpy.stack([found.values.pop(name)[usable] for name in names], 1)
    for place, column in enumerate(columns):
        if column.kind == "yes/no":
            y[:, place] = y[:, place] > 0
        elif column.kind == "number":
            y[:, place] = (y[:, place] - column.typical) / column.spread
    is_class = len(names) == 1 and columns[0].kind != "number"
    return y[:, 0].astype(numpy.int64) if is_class else y.astype(numpy.float32)
