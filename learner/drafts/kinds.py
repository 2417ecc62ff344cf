"""Choose the kind and the scale of one column from the founder's cells."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

import numpy

from gossipd.inputs.columns import (
    COMPACT_DATE,
    NONE,
    SCALED,
    SIGNS,
    UNIT,
    days,
    folded,
    is_missing,
    number,
    one_line,
    plain,
    yes_or_no,
)
from gossipd.inputs.limits import amount
from gossipd.inputs.missing_words import is_missing_word
from gossipd.inputs.units import unit_in
from gossipd.inputs.words import words
from gossipd.tasks.withholding import LEAST_RECORDS
from learner.data.tables import suspicions
from learner.data.tables.encoding import logarithms
from learner.data.tables.files.cells import Cells, Numbers, number_text
from learner.data.tables.files.notation import MOSTLY, Unclear, named
from learner.data.tables.files.reading import missing
from learner.data.tables.forms import as_codes
from learner.data.tables.groups import RECORD, WHO
from learner.data.tables.losses import column_flag, has_fractions
from learner.drafts import meanings
from learner.job.choices import CODES
from learner.job.columns import Column
from learner.job.scales import rounded

# More different values are no classes; a category with more expects others at other owners.
MOST_VALUES = 20
MOST_CLASSES, ROWS_A_CLASS = 1000, 3  # to predict, if on average each has so many rows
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
LONG_CODE = re.compile(r"0\d+|\d{16,}")
SUFFIX = re.compile(r"[\d.]\s?([^\W\d_][^\d]{0,9}|%)$")


@dataclass(frozen=True, slots=True)
class Draft:
    """A column, and why it is left out or needs a look."""

    column: Column
    why: str = ""
    heading: str = field(default="", compare=False)  # its name in the table
    quotes_cell: bool = False  # then `why` is for the owner alone, and not for the job
    is_retyped: bool = False  # its cells look like another kind; `why` tells


def spellings_of(counts: Mapping[str, int], *, exact: bool) -> dict[str, list[str]]:
    """The texts that mean the same value, by the most frequent of them."""
    found: dict[str, list[str]] = {}
    for text in sorted(counts, key=lambda text: (-counts[text], text)):
        found.setdefault(folded(text, exact=exact), []).append(text)
    return {same[0]: same for same in found.values()}


def as_input(name: str, cells: Cells, chosen: str = "") -> Draft:
    """An input, of the kind that the founder has `chosen` if any. A category has no values yet.
    Raises Unclear."""
    if chosen:
        return _as_chosen(name, cells, chosen)
    found = _by_cells(name, cells)
    if found.column.kind not in SCALED or not found.column.spread:
        return found
    if found.column.kind == "date" and numpy.isnan(cells.converted(number)).all():
        return found
    if not meanings.names_codes(name) and not _are_diagnoses(cells):
        return found
    found = _of_texts(name, meanings.with_values(cells.counts), len(cells))
    if found.column.kind == "category" and has_fractions(cells.converted(number)):
        found = Draft(Column("category", exact=True))
    why = f"its numbers seem to be codes; for amounts, {column_flag(name, 'number')}"
    return _retyped(found, why)


def _are_diagnoses(cells: Cells) -> bool:
    """Whether a few numbers in the range of ICD-9 are written as only codes are: 038.9, or 345.10
    beside 345.1. The cheap tests come first, because the last one reads the file again."""
    numbers = cells.converted(number) if cells.numbers is None else cells.numbers
    known = suspicions.known_sample(numbers)
    if not has_fractions(known) or not 100 <= known.max() < 1000:
        return False
    do_repeat = LEAST_RECORDS * len(numpy.unique(known)) <= len(known)
    return do_repeat and meanings.are_exact(as_codes(cells).counts)


def _retyped(found: Draft, why: str) -> Draft:
    return (
        Draft(found.column, why, is_retyped=True) if why and found.column.kind != "text" else found
    )


def _as_chosen(name: str, cells: Cells, kind: str) -> Draft:
    if kind == "left out":
        return Draft(Column(kind), "as --column says")
    if kind == "text":
        return _free_text(len(cells))
    if kind in ("category", CODES):
        exact = kind == CODES or meanings.are_exact(as_codes(cells).counts)
        return Draft(Column("category", exact=exact))
    known = {text: count for text, count in cells.counts.items() if not is_missing(text)}
    skipped = {text for text in known if is_missing_word(text, kind)}
    if found := _measured(name, cells, known, skipped, [kind]):
        return found
    raise Unclear(
        f"{column_flag(name, kind)}: too few of its cells are a {kind}; gossipd data check shows"
        " them. Correct them, or name those without a value with --missing"
    )


def _by_cells(name: str, cells: Cells) -> Draft:
    if cells.numbers is not None:
        values = cells.numbers[numpy.isfinite(cells.numbers)]
        is_plain = len(values) and not COMPACT_DATE.fullmatch(number_text(float(values[0])))
        if is_plain and len(numpy.unique(values[:1000])) > 2:  # without texts, which take long
            return _number(name, values, unit_of_cells(name, {}))
    if not (known := meanings.with_values(cells.counts)):
        why = "empty here: if others have it, write its kind, or typical and spread"
        return Draft(Column("number", unit_of_cells(name, {}), spread=0.0, flag=True), why)
    unknown = meanings.unknown_classes(known)
    if _are_answers(answers := _without(known, unknown)):
        yes = sum(count for text, count in answers.items() if yes_or_no(text) == 1)
        shares = {"yes": round(yes / sum(answers.values()), 1)}
        flag = bool(unknown or missing(cells).any())
        return Draft(Column("yes/no", shares=shares, flag=flag, missing_words=bool(unknown)))
    skipped = meanings.words_among_numbers(known)
    rest = _without(known, skipped)
    are_dates = all(COMPACT_DATE.fullmatch(text) and days(text) is not None for text in rest)
    found = _measured(name, cells, known, skipped, ["date"] if are_dates else SCALED)
    if not any(LONG_CODE.fullmatch(text) or meanings.DOTTED_CODE.fullmatch(text) for text in known):
        return found or _retyped(
            _of_texts(name, known, len(cells)), meanings.why_no_number(rest, unit_in(name))
        )
    why = f"its numbers are written like codes; for amounts, {column_flag(name, 'number')}"
    return _retyped(_of_texts(name, known, len(cells)), why if found else "")


def _without(counts: Mapping[str, int], texts: Collection[str]) -> dict[str, int]:
    return {text: count for text, count in counts.items() if text not in texts}


def _measured(
    name: str, cells: Cells, known: Mapping[str, int], skipped: set[str], kinds: Sequence[str]
) -> Draft | None:
    """A number or a date, as the first of `kinds` that fits all but the `skipped` words."""
    rest = _without(known, skipped)
    unit = unit_of_cells(name, rest)
    for kind in kinds if rest else ():
        values = cells.converted(days if kind == "date" else lambda text: number(text, unit))
        if not _is_mostly(values, sum(rest.values())):
            continue
        values = values[~numpy.isnan(values)]
        if kind == "date":
            found = Draft(replace(_scaled(kind, "", values), flag=True), "days from 2000")
        else:
            found = _number(name, values, unit)
        has_words = found.column.kind == kind and meanings.has_words(skipped)
        return replace(found, column=replace(found.column, missing_words=has_words))
    return None


def _are_answers(known: Mapping[str, int]) -> bool:
    """Whether all texts are yes or no. A lone 1, f or n may mean anything."""
    answers = {yes_or_no(text) for text in known}
    if None in answers or len({text.lower() for text in known}) > MOST_LEVELS:
        return False
    return len(answers) == 2 or all(text.isalpha() and len(text) > 1 for text in known)


def _of_texts(name: str, known: Mapping[str, int], rows: int) -> Draft:
    """Free text, neither, or a category without its values."""
    total, different = sum(known.values()), f"{len(known)} different texts"
    category = Draft(Column("category", exact=meanings.are_exact(known)))
    if len(known) <= min(MOST_VALUES, total / 2):
        return category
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
        return _free_text(rows)
    return category if do_repeat else Draft(Column("left out"), different)


def _free_text(rows: int) -> Draft:
    buckets = min(WORD_BUCKETS, 1 << (MOST_CELLS // rows).bit_length() >> 1)
    if buckets >= FEWEST_WORD_BUCKETS:
        return Draft(Column("text", buckets=buckets), HASHED)
    why = f'free text; as kind = "text", each of its buckets needs {amount(4 * rows)}'
    return Draft(Column("left out"), why)


def _is_mostly(values: Numbers, total: int) -> bool:
    return int((~numpy.isnan(values)).sum()) >= MOSTLY * total


def _number(name: str, known: Numbers, unit: str) -> Draft:
    is_whole = bool((known == known.round()).all())
    if is_whole and len(known) > MOST_VALUES and len(numpy.unique(known)) == len(known):
        if numpy.ptp(known) == len(known) - 1:
            return Draft(Column("left out"), "numbers the rows")
        is_id = RECORD.search(UNIT.sub("", name).strip()) or RECORD.search(name.lower())
        if is_id or WHO.fullmatch(plain(name)):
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


def as_predicted(name: str, cells: Cells, kind: str, others: Sequence[str] = ()) -> Draft:
    """An outcome. `kind` is number, category, codes, or '' if the cells tell; `others` are more
    classes. Raises Unclear."""
    if not (known := meanings.with_values(cells.counts)):
        raise Unclear(f"{name} is empty in every row; nothing can be predicted")
    known = dict.fromkeys(others, 0) | known
    unknown = meanings.unknown_classes(known) - set(others)
    answers = {yes_or_no(text) for text in known if text not in unknown}
    if kind in ("", "category") and answers == {-1.0, 1.0}:
        return Draft(Column("yes/no", predict=True, missing_words=bool(unknown)))
    are_codes = meanings.names_codes(name) or any(map(meanings.DOTTED_CODE.fullmatch, known))
    may_be_amount = kind == "number" or not (kind or are_codes)
    if may_be_amount and (found := _amount(name, cells, known, is_chosen=bool(kind))):
        return Draft(found)
    written = dict.fromkeys(others, 0) | meanings.with_values(as_codes(cells).counts)
    # Among numbers, only the cells as they are written tell Nil from an empty one.
    has_mark = cells.numbers is not None and any(is_missing(o) or o.lower() == NONE for o in others)
    exact = kind == CODES or has_mark or meanings.are_exact(written)
    classes = _classes(name, _without(written if exact else known, unknown), kind, exact=exact)
    return Draft(
        Column("category", values=classes, predict=True, exact=exact, missing_words=bool(unknown))
    )


def _amount(name: str, cells: Cells, known: Mapping[str, int], *, is_chosen: bool) -> Column | None:
    """The outcome as a number, None if it has classes. Raises Unclear."""
    skipped = meanings.words_among_numbers(known)
    known = _without(known, skipped)
    unit = unit_of_cells(name, known)
    numbers = cells.converted(lambda text: number(text, unit))
    if not _is_mostly(numbers, sum(known.values())):
        if is_chosen:
            texts = [text for text in known if number(text, unit) is None]
            raise Unclear(f"{name} has texts that are no numbers ({named(texts)})")
        if len(known) > MOST_VALUES and (why := meanings.why_no_number(known, unit_in(name))):
            raise Unclear(f"{name}: {why}; for classes, add --kind category")
        return None
    values = numbers[~numpy.isnan(numbers)]
    if not is_chosen and len(known) <= MOST_VALUES:
        different, are_whole = numpy.unique(values), not has_fractions(values)
        if are_whole and (len(different) <= 2 or numpy.ptp(values) < len(different)):
            return None
        if are_whole or meanings.are_exact(as_codes(cells).counts):
            example = ", ".join(map(number_text, different[:4].tolist()))
            raise Unclear(
                f"{name}: {example}: classes or amounts? add --kind category or --kind number"
            )
    if not numpy.ptp(values):
        raise Unclear(f"{name} has only one value ({values[0]:g}); nothing can be predicted")
    column = _scaled("number", unit, values)
    return replace(column, predict=True, missing_words=meanings.has_words(skipped))


def _classes(name: str, known: Mapping[str, int], kind: str, *, exact: bool) -> tuple[str, ...]:
    """Each class in its usual spelling; numbers are in their order. Raises Unclear."""
    classes, unit = sorted(spellings_of(known, exact=exact)), unit_of_cells(name, known)
    numbers = {text: one for text in known if (one := number(text, unit)) is not None}
    if sum(known[text] for text in numbers) >= MOSTLY * sum(known.values()):
        classes.sort(key=lambda text: numbers.get(text, math.inf))
    if len(classes) < 2:
        raise Unclear(
            f"{name} has only one value ({named(classes)}); name the other classes"
            " with --classes, also one that looks like a missing value"
        )
    do_repeat = bool(kind) or sum(known.values()) >= ROWS_A_CLASS * len(classes)
    if len(classes) > (MOST_CLASSES if do_repeat else MOST_VALUES):
        hint = "; if they are, add --kind category" * (len(classes) <= MOST_CLASSES)
        raise Unclear(f"{name} has {len(classes)} different texts: too many for classes{hint}")
    if hidden := [text for text in classes if not text.isprintable()]:
        raise Unclear(
            f"{name}: the class {hidden[0]!r:.60} has a line break or an invisible character;"
            " remove it from these cells"
        )
    return tuple(classes)


def unit_of_cells(name: str, known: Mapping[str, int]) -> str:
    """The unit in a column's name, or beside most of its numbers."""
    if unit := unit_in(one_line(name)):
        return unit
    # Also beside only some numbers of a measurement; 3a among few numbers is a stage.
    if len(known) >= suspicions.MEASURED and (measures := meanings.units_in(known)):
        unit, count = measures.most_common(1)[0]
        if count >= MOSTLY * measures.total() and count > (1 - MOSTLY) * sum(known.values()):
            return unit if unit.isprintable() and unit not in SIGNS else ""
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
