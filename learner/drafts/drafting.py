"""Draft the columns of a job from the founder's table, for a person to read and correct.

All members read the job, so it has rounded figures, and no value or scale that rests on fewer rows
or groups than the owner allows (except the classes to predict, which every owner needs).
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy

from gossipd.inputs.columns import (
    MANY_BUCKETS,
    SCALED,
    UNIT,
    days,
    matched,
    number,
    one_line,
    yes_or_no,
)
from gossipd.inputs.units import unit_in
from gossipd.tasks.withholding import LEAST_RECORDS
from learner.data.held_out.digests import Digests
from learner.data.tables import picture_paths, suspicions
from learner.data.tables.encoding import logarithms
from learner.data.tables.files.cells import Cells, Mask, number_text
from learner.data.tables.files.notation import Unclear, named
from learner.data.tables.files.reading import NO_NAME, Table
from learner.data.tables.forms import as_codes, for_draft
from learner.data.tables.groups import are_enough, ids_in, repeating
from learner.data.tables.matching import Fit
from learner.drafts import meanings
from learner.drafts.kinds import (
    HASHED,
    MOST_CELLS,
    MOST_VALUES,
    Draft,
    as_input,
    as_predicted,
    spellings_of,
)
from learner.job import scales
from learner.job.columns import Column
from learner.job.scales import rounded
from learner.schema import toml_value

__all__ = ["HASHED", "Draft", "as_toml", "by_name", "draft", "figures"]

MOST_LISTED = 500  # values of a category; the others share its buckets
FEW_BUCKETS = 16  # for a small category with rare values, or with a single one


def draft(
    table: Table,
    predict: Sequence[str],
    kind: str = "",
    *,
    fewest: int = LEAST_RECORDS,
    classes: Sequence[str] = (),
    chosen: Mapping[str, str] | None = None,
) -> dict[str, Draft]:
    """A job's columns, by name. `kind` is that of the predicted columns if the owner has chosen it:
    number or category, to whose values `classes` are added. A value of another category, or a
    scale, needs `fewest` rows or groups. `chosen` has the founder's kinds, by heading. Raises
    Unclear."""
    if unknown := [name for name in predict if name not in table.columns]:
        raise Unclear(
            f"there is no column {named(unknown)}; there are {named([*table.columns], 30)}"
        )
    found, chosen = [], chosen or {}
    files = {
        name: Draft(one[0], str(one[1]))
        for name in table.columns.keys() - chosen.keys()
        if (one := picture_paths.recognised(table, name, is_predicted=name in predict))
    }
    ids = _identifiers(table, [*predict, *chosen, *files])
    # An id that the founder leaves out still tells how many patients have a value.
    unseen = [name for name in table.columns if chosen.get(name) == "left out"]
    patients = [*ids] or [one.name for one in repeating(table, unseen, by_name=True)]
    group = ids_in(table.columns[patients[0]]) if patients else None
    for name, cells in table.columns.items():
        if table.unclear.get(name) == NO_NAME:
            continue
        if question := table.unclear.get(name, "" if one_line(name) else "its name is invisible"):
            drafted = Draft(Column("left out"), str(question), quotes_cell=name in table.unclear)
        elif name in files:
            drafted = files[name]
        elif name in predict:
            wish = chosen.get(name, "category" if classes else kind)
            drafted = as_predicted(name, cells, wish, classes)
        else:
            drafted = ids.get(name) or as_input(
                name, cells := for_draft(cells), chosen.get(name, "")
            )
        drafted = with_codes(name, _without_rare(drafted, cells, group, fewest), cells)
        if name in predict and drafted.column.kind == "left out":
            raise Unclear(f"{name} cannot be predicted: {drafted.why}")
        found.append(replace(drafted, heading=name))
    return by_name(found)


def by_name(drafts: Sequence[Draft]) -> dict[str, Draft]:
    """Columns by their names in the job: on one line, and without a unit unless that could mean
    another column. Raises Unclear."""
    names = [one_line(one.heading) or "column" for one in drafts]
    whole, short = Counter(names), Counter(UNIT.sub("", name) for name in names)
    found = {}
    for place, (name, one) in enumerate(zip(names, drafts, strict=True), 1):
        without_unit = UNIT.sub("", name)
        if whole[name] > 1:
            question = f"{whole[name]} columns are called {name}; rename them"
            if one.column.predict:
                raise Unclear(question)
            name, one = f"{name} ({place})", Draft(Column("left out"), question, one.heading)
        elif one.column.kind == "number" and unit_in(name) and short[without_unit] == 1:
            name = without_unit if without_unit and without_unit not in whole else name
        found[name] = one
    pairs = matched(found, [one.heading for one in drafts])
    is_found = {name: pairs.get(name) == one.heading for name, one in found.items()}
    return dict(
        sorted(
            (
                name if is_found[name] or one.column.kind == "left out" else one_line(one.heading),
                one,
            )
            for name, one in found.items()
        )
    )


def with_codes(name: str, drafted: Draft, cells: Cells) -> Draft:
    """A draft whose `why` names the numbers that look like codes for missing values."""
    column = drafted.column
    if column.kind != "number" or not column.spread:
        return drafted
    values = cells.numbers
    if values is None:
        values = cells.converted(lambda text: number(text, column.unit))
    if not (codes := suspicions.missing_codes(suspicions.known_sample(values))):
        if [*column.levels] != [0] or numpy.nan_to_num(values).any():
            return drafted
        said = "0 in every row; if that means not measured"
    else:
        counts = {code: int((values == code).sum()) for code in codes}
        said = f"{suspicions.about_codes(counts)}; if so"
    flag = shlex.quote(f"{name}={','.join(map(number_text, codes or [0.0]))}")
    return Draft(column, "; ".join(filter(None, [f"{said}, give --missing {flag}", drafted.why])))


def _identifiers(table: Table, settled: Sequence[str]) -> dict[str, Draft]:
    """The repeating identifiers: one is the group."""
    names = [name for name in table.columns if name not in settled and name not in table.unclear]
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
    if column.kind in SCALED and column.spread:
        if cells.numbers is not None:
            values = cells.numbers
        else:
            read = days if column.kind == "date" else lambda text: number(text, column.unit)
            values = cells.converted(read)
        if not are_enough(numpy.isfinite(values), group, fewest):
            unscaled = Column(
                column.kind, column.unit, predict=column.predict, missing_words=column.missing_words
            )
            why = f"{few} have a value: write typical and spread from general knowledge"
            return Draft(
                unscaled if column.predict else replace(unscaled, spread=0.0, flag=True), why
            )
        levels = tuple(one for one in column.levels if are_enough(values == one, group, fewest))
        if len(levels) < len(column.levels):
            # The distance of two numbers would tell the rare one.
            is_pair = len(column.levels) == 2 and len(levels) == 1
            column = replace(column, typical=levels[0], spread=1.0) if is_pair else column
            return replace(drafted, column=replace(column, levels=levels if is_pair else ()))
    if column.predict:
        return drafted
    if column.kind == "yes/no":
        answers = cells.converted(yes_or_no)
        if all(are_enough(answers == answer, group, fewest) for answer in (1, -1)):
            return drafted
        is_known = are_enough(~numpy.isnan(answers), group, fewest)
        share = float(round(column.shares["yes"])) if is_known else 0.5
        return Draft(replace(column, shares={"yes": share}))
    return _category(drafted, cells, group, fewest, few) if column.kind == "category" else drafted


def _category(
    drafted: Draft, cells: Cells, group: tuple[Digests, Mask] | None, fewest: int, few: str
) -> Draft:
    """A category that lists the frequent values, each in its most frequent spelling."""
    exact = drafted.column.exact
    cells = as_codes(cells) if exact else cells
    spellings = spellings_of(meanings.with_values(cells.counts), exact=exact)
    counts = {same[0]: sum(map(cells.counts.__getitem__, same)) for same in spellings.values()}
    most = max(MOST_VALUES, min(MOST_LISTED, MOST_CELLS // len(cells) - MANY_BUCKETS))
    frequent = [
        value
        for value in sorted(counts, key=lambda value: -counts[value])[:most]
        if counts[value] >= fewest
        and (group is None or are_enough(cells.rows_with(spellings[value]), group, fewest))
    ]
    listed = [value for value in frequent if value.isprintable()]  # the others get buckets
    if not frequent:
        return Draft(Column("left out"), drafted.why or f"each of its texts is in {few}")
    rare = len(counts) - len(listed)
    buckets = (
        MANY_BUCKETS
        if len(counts) > MOST_VALUES
        else FEW_BUCKETS
        if rare or len(counts) == 1
        else 0
    )
    values = tuple(sorted(listed))
    shares = {value: share for value in values if (share := round(counts[value] / len(cells), 1))}
    which = "rare" if len(listed) == len(frequent) else "rare or unprintable"
    why = f"{rare} {which} values are not listed" if rare else ""
    column = replace(drafted.column, values=values, shares=shares, buckets=buckets)
    return replace(drafted, column=column, why="; ".join(filter(None, [drafted.why, why])))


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
            known = logarithms(values[has_value], column.log_around)
            shown[name] = rounded(float(known.mean()), float(known.std()))
    return shown


def as_toml(columns: Mapping[str, Draft]) -> str:
    """The section `[data.columns]`, a line for each column."""
    lines = ["[data.columns]"]
    for name, drafted in columns.items():
        column, default = drafted.column, Column()
        given = {
            key: getattr(column, key)
            for key in Column.__slots__
            if key == "kind"
            or getattr(column, key) != getattr(default, key)
            or (key in ("typical", "spread") and column.kind in ("number", "date"))
        }
        pairs = [f"{key} = {_value(value)}" for key, value in given.items()]
        why = "unclear: see gossipd data check" if drafted.quotes_cell else drafted.why
        why = " ".join(why.split())
        lines.append(f"{toml_value(name)} = {{{', '.join(pairs)}}}" + (f"  # {why}" if why else ""))
    return "\n".join(lines) + "\n"


def _value(value: object) -> str:
    if isinstance(value, tuple):
        return f"[{', '.join(map(_value, value))}]"
    return number_text(value) if isinstance(value, float) else toml_value(value)
