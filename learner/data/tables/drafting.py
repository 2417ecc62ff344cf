"""Draft the columns of a job from the founder's table, for a person to read and correct.

All members read the job, so it has rounded figures, and no value or scale that rests on fewer rows
or groups than the owner allows (except the classes to predict, which every owner needs).
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy

from gossipd.inputs.columns import UNIT, days, is_missing, number, yes_or_no
from gossipd.tasks.withholding import LEAST_RECORDS
from learner.data.held_out.digests import Digests
from learner.data.tables.cells import Cells, Mask, Numbers, number_text
from learner.data.tables.groups import RECORD, are_enough, ids_in, repeating
from learner.data.tables.matching import Fit
from learner.data.tables.notation import MOSTLY, Unclear, named
from learner.data.tables.reading import NO_NAME, Table
from learner.job.tables import scales
from learner.job.tables.columns import Column
from learner.job.tables.scales import rounded
from learner.schema import toml_value

# A text with more different values is no category, and whole numbers are no classes.
MOST_VALUES = 20
SUFFIX = re.compile(r"[\d.]\s?([^\W\d_][^\d]{0,9}|%)$")


@dataclass(frozen=True, slots=True)
class Draft:
    """A column, and why it is left out or needs a look."""

    column: Column
    why: str = ""


def draft(
    table: Table, predict: Sequence[str], kind: str = "", *, fewest: int = LEAST_RECORDS
) -> dict[str, Draft]:
    """A job's columns, by name. `kind` is that of the predicted columns if the owner has chosen it:
    number or category. A value of a category, or a scale, needs `fewest` rows or groups. Raises
    Unclear."""
    if unknown := [name for name in predict if name not in table.columns]:
        raise Unclear(
            f"there is no column {named(unknown)}; there are {named([*table.columns], 30)}"
        )
    found: dict[str, Draft] = {}
    short = Counter(UNIT.sub("", name) for name in table.columns)
    ids = _identifiers(table, predict)
    group = ids_in(table.columns[next(iter(ids))]) if ids else None
    for name, cells in table.columns.items():
        if table.unclear.get(name) == NO_NAME:
            continue
        plain = UNIT.sub("", name)
        is_unique = short[plain] == 1
        if question := table.unclear.get(name):
            drafted = Draft(Column("left out"), question)
        elif name in predict:
            drafted = _predicted(name, cells, kind)
        else:
            drafted = ids.get(name) or _input(name, cells)
        drafted = _without_rare(drafted, cells, group, fewest)
        if name in predict and drafted.column.kind == "left out":
            raise Unclear(f"{name} cannot be predicted: {drafted.why}")
        found[plain if is_unique else name] = drafted
    return dict(sorted(found.items()))


def _identifiers(table: Table, predict: Sequence[str]) -> dict[str, Draft]:
    """The repeating identifiers: one is the group."""
    names = [name for name in table.columns if name not in predict and name not in table.unclear]
    return {
        one.name: Draft(Column("left out"), f"another id: {one}")
        if place
        else Draft(Column("group"), f"{one}; the rows of an id are held out together")
        for place, one in enumerate(repeating(table, names))
    }


def _without_rare(
    drafted: Draft, cells: Cells, group: tuple[Digests, Mask] | None, fewest: int
) -> Draft:
    """A column without the values and the scale that too few rows or groups have."""
    column, few = drafted.column, f"fewer than {fewest} {'groups' if group else 'rows'}"
    if column.kind in ("number", "date"):
        if cells.numbers is not None:
            has_value = numpy.isfinite(cells.numbers)
        else:
            read = days if column.kind == "date" else lambda text: number(text, column.unit)
            has_value = ~numpy.isnan(cells.converted(read))
        if not are_enough(has_value, group, fewest):
            why = f"{few} have a value: write typical and spread from general knowledge"
            return Draft(replace(column, typical=0.0, spread=1.0), why)
    if column.kind != "category" or column.predict:
        return drafted
    frequent = [one for one in column.values if are_enough(cells.rows_with([one]), group, fewest)]
    if not frequent:
        return Draft(Column("left out"), f"each of its texts is in {few}")
    rare = len(column.values) - len(frequent)
    why = f"{rare} rare values count as others" if rare else ""
    return Draft(replace(column, values=tuple(frequent)), why)


def _input(name: str, cells: Cells) -> Draft:
    if cells.numbers is not None:
        values = cells.numbers[numpy.isfinite(cells.numbers)]
        if len(numpy.unique(values[:1000])) > 2:  # without texts, for there may be many columns
            named_unit = UNIT.search(name)
            return _number(name, values, named_unit[1] if named_unit else "")
    known = {text: count for text, count in cells.counts.items() if not is_missing(text)}
    total = sum(known.values())
    if not known:
        return Draft(Column("left out"), "empty")
    if len(known) == 2 and {yes_or_no(text) for text in known} == {-1.0, 1.0}:
        return Draft(Column("yes/no"))
    unit = _unit(name, known)
    numbers = cells.converted(lambda text: number(text, unit))
    are_codes = any(re.fullmatch(r"0\d+", text) for text in known)
    if not are_codes and _is_mostly(numbers, total):
        return _number(name, numbers[~numpy.isnan(numbers)], unit)
    if _is_mostly(dates := cells.converted(days), total):
        why = "days from 2000; better left out if new records will have later dates"
        return Draft(_scaled("date", "", dates[~numpy.isnan(dates)]), why)
    if len(known) > min(MOST_VALUES, total / 2):
        return Draft(Column("left out"), f"{len(known)} different texts")
    return Draft(Column("category", values=tuple(sorted(known))))


def _is_mostly(values: Numbers, total: int) -> bool:
    return int((~numpy.isnan(values)).sum()) >= MOSTLY * total


def _number(name: str, known: Numbers, unit: str) -> Draft:
    is_whole = bool((known == known.round()).all())
    if is_whole and len(known) > MOST_VALUES and len(numpy.unique(known)) == len(known):
        if numpy.ptp(known) == len(known) - 1:
            return Draft(Column("left out"), "numbers the rows")
        if RECORD.search(UNIT.sub("", name).strip()) or RECORD.search(name.lower()):
            return Draft(Column("left out"), "has another number in each row, like a record's")
    return Draft(_scaled("number", unit, known))


def _predicted(name: str, cells: Cells, kind: str) -> Draft:
    known = {text: count for text, count in cells.counts.items() if not is_missing(text)}
    drafted = _input(name, cells).column
    if drafted.kind == "yes/no" and kind != "number":
        return Draft(replace(drafted, predict=True))
    unit = _unit(name, known)
    numbers = cells.converted(lambda text: number(text, unit))
    is_number = _is_mostly(numbers, sum(known.values()))
    values = numbers[~numpy.isnan(numbers)]
    is_whole = is_number and bool((values == values.round()).all())
    if is_number and (kind == "number" or not is_whole or len(known) > MOST_VALUES) and (
        kind != "category"
    ):  # fmt: skip
        return Draft(replace(_scaled("number", unit, values), predict=True))
    if is_number and not kind and len(known) > 2 and numpy.ptp(values) >= len(known):
        example = ", ".join(sorted(known, key=float)[:4])
        raise Unclear(
            f"{name}: {example}: classes or amounts? add --kind category or --kind number"
        )
    if len(known) < 2:
        raise Unclear(f"{name} has only one value ({named([*known])}); nothing can be predicted")
    if len(known) > max(MOST_VALUES, 1000 if kind == "category" else 0):
        raise Unclear(f"{name} has {len(known)} different texts: too many for classes")
    order = sorted(known, key=(lambda text: float(text)) if is_number else str)
    return Draft(Column("category", values=tuple(order), predict=True))


def _unit(name: str, known: Mapping[str, int]) -> str:
    """The unit in a column's name, or beside most of its numbers."""
    if found := UNIT.search(name):
        return found[1]
    if sum(count for text, count in known.items() if number(text) is not None) * 2 > sum(
        known.values()
    ):  # fmt: skip
        return ""
    units = Counter(found[1].strip() for text in known if (found := SUFFIX.search(text)))
    unit, count = units.most_common(1)[0] if units else ("", 0)
    return unit if count >= MOSTLY * len(known) else ""


def _scaled(kind: str, unit: str, known: Numbers) -> Column:
    """The first digit of the spread is enough to scale numbers, and one record rarely changes
    it."""
    typical, spread = rounded(float(known.mean()), float(known.std()))
    return Column(kind, unit=unit, typical=typical, spread=spread)


def figures(found: Fit, *, least: int = 0) -> dict[str, tuple[float, float]]:
    """The rounded figures of the numbers that at least `least` rows or groups have, and at least
    `scales.LEAST_ROWS`. From those of all owners, one scale is agreed."""
    shown, group = {}, None if found.group is None else found.group[1:]
    for name, column in found.columns.items():
        if column.kind not in ("number", "date") or name not in found.values:
            continue
        values = found.values[name]
        has_value = ~numpy.isnan(values)
        if are_enough(has_value, group, max(least, scales.LEAST_ROWS)):
            known = values[has_value]
            shown[name] = rounded(float(known.mean()), float(known.std()))
    return shown


def as_toml(columns: Mapping[str, Draft]) -> str:
    """The section `[data.columns]`, a line for each column."""
    lines = ["[data.columns]"]
    for name, drafted in columns.items():
        column, plain = drafted.column, Column()
        given = {
            key: getattr(column, key)
            for key in Column.__slots__
            if key == "kind"
            or getattr(column, key) != getattr(plain, key)
            or (key in ("typical", "spread") and column.kind in ("number", "date"))
        }
        pairs = [f"{key} = {_value(value)}" for key, value in given.items()]
        why = " ".join(drafted.why.split())
        lines.append(f"{toml_value(name)} = {{{', '.join(pairs)}}}" + (f"  # {why}" if why else ""))
    return "\n".join(lines) + "\n"


def _value(value: object) -> str:
    return number_text(value) if isinstance(value, float) else toml_value(value)
