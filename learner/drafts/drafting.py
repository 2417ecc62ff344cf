"""Draft the columns of a job from the founder's table, for a person to read and correct.

All members read the job, so it has rounded figures, and no value or scale that rests on fewer rows
or groups than the owner allows (except the classes to predict, which every owner needs).
"""

from __future__ import annotations

import math
import re
import shlex
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

import numpy

from gossipd.inputs.columns import (
    COMPACT_DATE,
    MANY_BUCKETS,
    NONE,
    SCALED,
    UNIT,
    days,
    folded,
    is_missing,
    matched,
    number,
    one_line,
    plain,
    yes_or_no,
)
from gossipd.inputs.limits import amount
from gossipd.inputs.units import unit_in
from gossipd.inputs.words import words
from gossipd.tasks.withholding import LEAST_RECORDS
from learner.data.held_out.digests import Digests
from learner.data.tables import suspicions
from learner.data.tables.encoding import logarithms
from learner.data.tables.files.cells import Cells, Mask, Numbers, number_text
from learner.data.tables.files.notation import MOSTLY, Unclear, named
from learner.data.tables.files.reading import NO_NAME, Table, missing
from learner.data.tables.forms import for_draft
from learner.data.tables.groups import RECORD, WHO, are_enough, ids_in, repeating
from learner.data.tables.matching import Fit
from learner.job import scales
from learner.job.columns import Column
from learner.job.scales import rounded
from learner.schema import toml_value

# More different values are no classes; a category with more expects others at other owners.
MOST_VALUES = 20
MOST_CLASSES, ROWS_A_CLASS = 1000, 3  # to predict, if on average each has so many rows
MOST_LISTED = 500  # values of a category; the others share its buckets
FEW_BUCKETS = 16  # for a small category with rare values, or with a single one
WORD_BUCKETS, FEWEST_WORD_BUCKETS = 2048, 128
# The inputs of one column have at most so many numbers in all rows of the founder: 1 GiB.
MOST_CELLS = 1 << 28
MOST_LEVELS = 10
SKEWED = 2.0  # the skewness of an exponential distribution
SAMPLE = 100_000  # rows that tell the form of a column
# With so many words in a cell, texts that mostly differ are free text; with LONG, also others.
SHORT, LONG = 3, 5
HASHED = "hashed words; none is in the job"
# Names of columns that name people or say how to reach them, in lower case without separators.
PERSONAL = re.compile(
    r"(first|last|given|family|middle|maiden|full|sur|vor|nach|user)?name|nom|prenom|nombre"
    r"|(doctor|physician|surgeon|nurse|clinician|attending|provider|arzt|author|contact)(name)?"
    r"|.*(address|adresse|street|strasse|email|phone|telefon)(number|nr|no|\d)?"
)
SUFFIX = re.compile(r"[\d.]\s?([^\W\d_][^\d]{0,9}|%)$")


@dataclass(frozen=True, slots=True)
class Draft:
    """A column, and why it is left out or needs a look."""

    column: Column
    why: str = ""
    heading: str = field(default="", compare=False)  # its name in the table


def draft(
    table: Table,
    predict: Sequence[str],
    kind: str = "",
    *,
    fewest: int = LEAST_RECORDS,
    classes: Sequence[str] = (),
) -> dict[str, Draft]:
    """A job's columns, by name. `kind` is that of the predicted columns if the owner has chosen it:
    number or category, to whose values `classes` are added. A value of another category, or a
    scale, needs `fewest` rows or groups. Raises Unclear."""
    if unknown := [name for name in predict if name not in table.columns]:
        raise Unclear(
            f"there is no column {named(unknown)}; there are {named([*table.columns], 30)}"
        )
    found = []
    ids = _identifiers(table, predict)
    group = ids_in(table.columns[next(iter(ids))]) if ids else None
    for name, cells in table.columns.items():
        if table.unclear.get(name) == NO_NAME:
            continue
        if question := table.unclear.get(name, "" if one_line(name) else "its name is invisible"):
            drafted = Draft(Column("left out"), question)
        elif name in predict:
            drafted = _predicted(name, cells, "category" if classes else kind, classes)
        else:
            drafted = ids.get(name) or _input(name, cells := for_draft(cells))
        drafted = _with_codes(name, _without_rare(drafted, cells, group, fewest), cells)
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


def _with_codes(name: str, drafted: Draft, cells: Cells) -> Draft:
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
    return Draft(column, "; ".join(filter(None, [drafted.why, f"{said}, give --missing {flag}"])))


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
    if column.kind in SCALED and column.spread:
        if cells.numbers is not None:
            values = cells.numbers
        else:
            read = days if column.kind == "date" else lambda text: number(text, column.unit)
            values = cells.converted(read)
        if not are_enough(numpy.isfinite(values), group, fewest):
            unscaled = Column(column.kind, column.unit, predict=column.predict)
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
    return _category(cells, group, fewest, few) if column.kind == "category" else drafted


def _spellings(counts: Mapping[str, int]) -> dict[str, list[str]]:
    """The texts that mean the same value, the most frequent first."""
    found: dict[str, list[str]] = {}
    for text in sorted(counts, key=lambda text: (-counts[text], text)):
        if not is_missing(text):
            found.setdefault(folded(text), []).append(text)
    return found


def _category(cells: Cells, group: tuple[Digests, Mask] | None, fewest: int, few: str) -> Draft:
    """A category that lists the frequent values, each in its most frequent spelling."""
    spellings = _spellings(cells.counts)
    counts = {same[0]: sum(map(cells.counts.__getitem__, same)) for same in spellings.values()}
    most = max(MOST_VALUES, min(MOST_LISTED, MOST_CELLS // len(cells) - MANY_BUCKETS))
    frequent = [
        value
        for value in sorted(counts, key=lambda value: -counts[value])[:most]
        if counts[value] >= fewest
        and (group is None or are_enough(cells.rows_with(spellings[folded(value)]), group, fewest))
    ]
    listed = [value for value in frequent if value.isprintable()]  # the others get buckets
    if not frequent:
        return Draft(Column("left out"), f"each of its texts is in {few}")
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
    return Draft(Column("category", values=values, shares=shares, buckets=buckets), why)


def _input(name: str, cells: Cells) -> Draft:
    if cells.numbers is not None:
        values = cells.numbers[numpy.isfinite(cells.numbers)]
        is_plain = len(values) and not COMPACT_DATE.fullmatch(number_text(float(values[0])))
        if is_plain and len(numpy.unique(values[:1000])) > 2:  # without texts, which take long
            return _number(name, values, _unit(name, {}))
    known = {text: count for text, count in cells.counts.items() if not is_missing(text)}
    total = sum(known.values())
    if not known:
        why = "empty here: if others have it, write its kind, or typical and spread"
        return Draft(Column("number", _unit(name, {}), spread=0.0, flag=True), why)
    if _are_answers(known):
        yes = sum(count for text, count in known.items() if yes_or_no(text) == 1)
        shares = {"yes": round(yes / total, 1)}
        return Draft(Column("yes/no", shares=shares, flag=bool(missing(cells).any())))
    unit = _unit(name, known)
    numbers = cells.converted(lambda text: number(text, unit))
    are_codes = any(re.fullmatch(r"0\d+|\d{16,}", text) for text in known)
    are_dates = all(COMPACT_DATE.fullmatch(text) and days(text) is not None for text in known)
    if not are_codes and not are_dates and _is_mostly(numbers, total):
        return _number(name, numbers[~numpy.isnan(numbers)], unit)
    if not are_codes and _is_mostly(dates := cells.converted(days), total):
        why = "days from 2000; better left out if new records will have later dates"
        return Draft(replace(_scaled("date", "", dates[~numpy.isnan(dates)]), flag=True), why)
    return _of_texts(name, known, len(cells))


def _are_answers(known: Mapping[str, int]) -> bool:
    """Whether all texts are yes or no. A lone 1, f or n may mean anything."""
    answers = {yes_or_no(text) for text in known}
    if None in answers or len({text.lower() for text in known}) > MOST_LEVELS:
        return False
    return len(answers) == 2 or all(text.isalpha() and len(text) > 1 for text in known)


def _of_texts(name: str, known: Mapping[str, int], rows: int) -> Draft:
    """Free text, neither, or a category whose values `_category` chooses."""
    total, different = sum(known.values()), f"{len(known)} different texts"
    if len(known) <= min(MOST_VALUES, total / 2):
        return Draft(Column("category"))
    if PERSONAL.fullmatch(plain(name)) or WHO.fullmatch(plain(name)):
        return Draft(Column("left out"), f"{different}, which seem to name people")
    # Codes such as 550e8400-e29b-41d4 have many parts, but no words.
    some = [text for text in [*known][:: len(known) // 1000 + 1] if text.lower() != NONE]
    spaced = [text for text in some if " " in text or not text.isascii()]
    length = sum(not word.isdecimal() for text in spaced for word in words(text)) / max(
        1, len(some)
    )
    do_repeat = len(known) <= total / 2
    if length >= (LONG if do_repeat else SHORT):
        buckets = min(WORD_BUCKETS, 1 << (MOST_CELLS // rows).bit_length() >> 1)
        if buckets >= FEWEST_WORD_BUCKETS:
            return Draft(Column("text", buckets=buckets), HASHED)
        why = f'free text; as kind = "text", each of its buckets needs {amount(4 * rows)}'
        return Draft(Column("left out"), why)
    return Draft(Column("category")) if do_repeat else Draft(Column("left out"), different)


def _is_mostly(values: Numbers, total: int) -> bool:
    return int((~numpy.isnan(values)).sum()) >= MOSTLY * total


def _number(name: str, known: Numbers, unit: str) -> Draft:
    is_whole = bool((known == known.round()).all())
    if is_whole and len(known) > MOST_VALUES and len(numpy.unique(known)) == len(known):
        if numpy.ptp(known) == len(known) - 1:
            return Draft(Column("left out"), "numbers the rows")
        if RECORD.search(UNIT.sub("", name).strip()) or RECORD.search(name.lower()):
            return Draft(Column("left out"), "has another number in each row, like a record's")
    some = known[:: len(known) // SAMPLE + 1]
    levels = numpy.unique(some)
    if len(levels) <= MOST_LEVELS:
        levels = numpy.unique(known)
    column = replace(_scaled("number", unit, known), flag=True)
    if len(levels) <= 2:
        low, gap = float(levels[0]), float(f"{levels[-1] - levels[0]:.6g}")
        typical = float(f"{low + gap * round(float((known > low).mean()), 1):.12g}")
        column = replace(column, typical=typical, spread=gap or 1.0)
    elif around := _skewed_around(some) if known.min() >= 0 else 0.0:
        column = _scaled("number", unit, logarithms(known, around))
        why = "skewed: typical and spread are those of its logarithm"
        return Draft(replace(column, log_around=around, flag=True), why)
    if len(levels) <= (MOST_LEVELS if is_whole else 2):
        column = replace(column, levels=tuple(levels.tolist()))
    return Draft(column)


def _skewed_around(amounts: Numbers) -> float:
    """The first digit of the median of the positive amounts if they are very skewed, else 0."""
    if not amounts.max():
        return 0.0
    centred = amounts / amounts.max()
    centred -= centred.mean()
    if (centred**3).mean() <= SKEWED * (centred**2).mean() ** 1.5:
        return 0.0
    return float(f"{numpy.median(amounts[amounts > 0]):.0e}")


def _predicted(name: str, cells: Cells, kind: str, others: Sequence[str] = ()) -> Draft:
    known = {text: count for text, count in cells.counts.items() if not is_missing(text)}
    if not known:
        raise Unclear(f"{name} is empty in every row; nothing can be predicted")
    known = dict.fromkeys(others, 0) | known
    if kind != "number" and {yes_or_no(text) for text in known} == {-1.0, 1.0}:
        return Draft(Column("yes/no", predict=True))
    unit = _unit(name, known)
    numbers = cells.converted(lambda text: number(text, unit))
    is_number = _is_mostly(numbers, sum(known.values()))
    values = numbers[~numpy.isnan(numbers)]
    if kind == "number" and not is_number:
        texts = [text for text in known if number(text, unit) is None]
        raise Unclear(f"{name} has texts that are no numbers ({named(texts)})")
    is_amount = kind == "number" or len(known) > MOST_VALUES or (values != values.round()).any()
    if is_number and is_amount and kind != "category":
        if not numpy.ptp(values):
            raise Unclear(f"{name} has only one value ({values[0]:g}); nothing can be predicted")
        return Draft(replace(_scaled("number", unit, values), predict=True))
    classes = sorted(same[0] for same in _spellings(known).values())
    if is_number:
        classes.sort(key=lambda text: math.inf if (one := number(text, unit)) is None else one)
    if is_number and not kind and len(classes) > 2 and numpy.ptp(values) >= len(classes):
        example = ", ".join(classes[:4])
        raise Unclear(
            f"{name}: {example}: classes or amounts? add --kind category or --kind number"
        )
    if len(classes) < 2:
        raise Unclear(f"{name} has only one value ({named(classes)}); nothing can be predicted")
    do_repeat = kind == "category" or sum(known.values()) >= ROWS_A_CLASS * len(classes)
    if len(classes) > (MOST_CLASSES if do_repeat else MOST_VALUES):
        hint = "; if they are, add --kind category" * (len(classes) <= MOST_CLASSES)
        raise Unclear(f"{name} has {len(classes)} different texts: too many for classes{hint}")
    if hidden := [text for text in classes if not text.isprintable()]:
        raise Unclear(
            f"{name}: the class {hidden[0]!r:.60} has a line break or an invisible character;"
            " remove it from these cells"
        )
    return Draft(Column("category", values=tuple(classes), predict=True))


def _unit(name: str, known: Mapping[str, int]) -> str:
    """The unit in a column's name, or beside most of its numbers."""
    if unit := unit_in(one_line(name)):
        return unit
    if sum(count for text, count in known.items() if number(text) is not None) * 2 > sum(
        known.values()
    ):  # fmt: skip
        return ""
    units = Counter(found[1].strip() for text in known if (found := SUFFIX.search(text)))
    unit, count = units.most_common(1)[0] if units else ("", 0)
    return unit if count >= MOSTLY * len(known) and unit.isprintable() else ""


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
        why = " ".join(drafted.why.split())
        lines.append(f"{toml_value(name)} = {{{', '.join(pairs)}}}" + (f"  # {why}" if why else ""))
    return "\n".join(lines) + "\n"


def _value(value: object) -> str:
    if isinstance(value, tuple):
        return f"[{', '.join(map(_value, value))}]"
    return number_text(value) if isinstance(value, float) else toml_value(value)
