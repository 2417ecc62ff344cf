"""Draft an outcome: a yes/no, an amount (regression), or classes.

If the cells allow both an amount and classes, the founder is asked, or gets the likelier one with a
warning. An `exact` category keeps spellings such as 345.1 and 345.10 apart, so it is drafted from
the cells in their original spelling (`as_codes`).
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

import numpy

from gossipd.inputs.columns import NONE, is_missing, number, yes_or_no
from gossipd.inputs.units import unit_in
from gossipd.messages import NO_MESSAGE, Message, Remedy
from gossipd_study.choices import CHECKBOX, CODES
from gossipd_study.drafts import meanings
from gossipd_study.drafts.column_draft import Draft
from gossipd_study.drafts.measurements import (
    FEW_VALUES,
    are_mostly_read,
    scaled_column,
    unit_of_cells,
)
from learner.data.tables.files.cells import Cells, Numbers, number_text
from learner.data.tables.files.notation import MOSTLY, Unclear, named
from learner.data.tables.forms import as_codes
from learner.data.tables.losses import column_flag, has_fractions
from learner.job.columns import Column

MAX_CLASSES = 1000
MIN_ROWS_PER_CLASS = 3  # on average, if there are more than FEW_VALUES classes
FOR_CLASSES = Remedy(
    "for classes, add --kind category",
    page="for classes, say that the outcome has classes",
    field="kind",
)
FOR_AMOUNTS = Remedy(
    "for amounts, add --kind number",
    page="for amounts, say that the outcome is a number",
    field="kind",
)


def draft_outcome(heading: str, cells: Cells, kind: str, more_classes: Sequence[str] = ()) -> Draft:
    """Draft an outcome. Raises Unclear.

    `kind` is number, category, codes (an `exact` category), or '' to infer it. `more_classes` are
    those of --classes, which this table need not have."""
    counts = meanings.without_missing(cells.counts)
    if not counts:
        raise Unclear(Message(f"{heading} is empty in every row", "nothing can be predicted"))
    counts = dict.fromkeys(more_classes, 0) | counts
    unknown = meanings.words_for_unknown(counts) - set(more_classes)
    answers = {yes_or_no(text) for text in counts if text not in unknown}
    if kind in ("", "category") and answers == {-1.0, 1.0}:  # no and yes, and nothing else
        return Draft(Column("yes/no", predict=True, missing_words=bool(unknown)))

    warning = NO_MESSAGE
    is_amount = kind == "number"
    if not kind:
        is_amount, warning = _guess_is_amount(heading, cells, counts)
    if is_amount:
        return Draft(_amount_column(heading, cells, counts), warning, is_warning=bool(warning))

    as_written = dict.fromkeys(more_classes, 0) | meanings.without_missing(as_codes(cells).counts)
    # Among numbers, only the cells as they are written tell a class Nil from an empty cell.
    has_nil_class = cells.numbers is not None and any(
        is_missing(name) or name.lower() == NONE for name in more_classes
    )
    exact = kind == CODES or has_nil_class or meanings.need_exact_spelling(as_written)
    class_counts = meanings.without_texts(as_written if exact else counts, unknown)
    classes = _sorted_classes(heading, class_counts, exact=exact)
    _check_classes(heading, classes, rows=sum(class_counts.values()), is_chosen=bool(kind))
    column = Column(
        "category", values=classes, predict=True, exact=exact, missing_words=bool(unknown)
    )
    return Draft(column, warning, is_warning=bool(warning))


def _guess_is_amount(heading: str, cells: Cells, counts: Mapping[str, int]) -> tuple[bool, Message]:
    """Return whether an outcome is an amount, and a warning if that is doubtful. Raises Unclear."""
    if any(map(meanings.DOTTED_CODE.fullmatch, counts)):  # a diagnosis such as 038.9
        return False, NO_MESSAGE
    filled = meanings.without_texts(counts, meanings.words_among_numbers(counts))
    if meanings.are_bands(filled):
        return False, NO_MESSAGE
    values = cells.converted(partial(number, unit=unit_of_cells(heading, filled)))
    are_numbers = are_mostly_read(values, filled)
    class_counts = meanings.without_texts(counts, meanings.words_for_unknown(counts))
    class_count = len(meanings.group_spellings(class_counts, exact=False))
    may_be_classes = _may_be_classes(class_count, sum(class_counts.values()))

    if meanings.is_name_of_codes(heading):
        if are_numbers and not may_be_classes:
            return True, Message(
                "taken as an amount, although its name suggests codes", FOR_CLASSES
            )
        return False, NO_MESSAGE
    if len(filled) <= FEW_VALUES:
        if not are_numbers:
            return False, NO_MESSAGE
        return _guess_for_few_numbers(heading, cells, values, word_count=len(counts) - len(filled))
    if are_numbers:
        return True, NO_MESSAGE
    why = meanings.why_no_number(filled, unit_in(heading))
    if not why:
        return False, NO_MESSAGE
    if may_be_classes:
        return False, why.prefixed("taken as classes, because ")
    raise Unclear(why.prefixed(f"{heading}: ").with_remedies(FOR_CLASSES))


def _guess_for_few_numbers(
    heading: str, cells: Cells, values: Numbers, *, word_count: int
) -> tuple[bool, Message]:
    """Return whether a few different numbers are an amount, and a warning if that is doubtful.

    `word_count` counts the different words beside them, such as 'refused'. Raises Unclear if the
    founder must decide."""
    levels = numpy.unique(values[~numpy.isnan(values)])
    if has_fractions(levels):
        spellings = as_codes(cells).counts
        if not meanings.need_exact_spelling(spellings):
            return True, NO_MESSAGE
        if not any(map(meanings.DOTTED_CODE.fullmatch, spellings)):
            return True, Message(
                "taken as an amount, so numbers that differ only in their zeros are equal",
                FOR_CLASSES,
            )
    elif len(levels) <= 2 or numpy.ptp(levels) < len(levels):  # without gaps, as grades are
        return False, NO_MESSAGE
    elif len(levels) + word_count > FEW_VALUES:
        return True, Message("taken as an amount, although it has words too", FOR_CLASSES)
    elif word_count:
        return False, Message(
            "taken as classes, because it has words beside a few numbers", FOR_AMOUNTS
        )
    # Still open: whole numbers with gaps (0, 5, 20), or fractions written like diagnoses.
    examples = ", ".join(map(number_text, levels[:4].tolist()))
    remedy = Remedy(
        "add --kind category or --kind number", page="choose one of the two", field="kind"
    )
    raise Unclear(Message(f"{heading}: {examples}: classes or amounts?", remedy))


def _amount_column(heading: str, cells: Cells, counts: Mapping[str, int]) -> Column:
    """Return the outcome as a scaled number. Raises Unclear if it has texts, or does not vary."""
    missing_words = meanings.words_among_numbers(counts)
    filled = meanings.without_texts(counts, missing_words)
    unit = unit_of_cells(heading, filled)
    values = cells.converted(partial(number, unit=unit))
    if not are_mostly_read(values, filled):
        texts = [text for text in filled if number(text, unit) is None]
        raise Unclear(f"{heading} has texts that are no numbers ({named(texts)})")
    values = values[~numpy.isnan(values)]
    if numpy.ptp(values) == 0:
        raise Unclear(
            Message(f"{heading} has only one value ({values[0]:g})", "nothing can be predicted")
        )
    column = scaled_column("number", unit, values)
    return replace(column, predict=True, missing_words=meanings.need_missing_words(missing_words))


def _sorted_classes(heading: str, counts: Mapping[str, int], *, exact: bool) -> tuple[str, ...]:
    """Return each class in its usual spelling, in numeric or else alphabetical order."""
    classes = sorted(meanings.group_spellings(counts, exact=exact))
    unit = unit_of_cells(heading, counts)
    numbers = {}
    for text in counts:
        if (value := number(text, unit)) is not None:
            numbers[text] = value
    if sum(counts[text] for text in numbers) >= MOSTLY * sum(counts.values()):
        classes.sort(key=lambda text: numbers.get(text, math.inf))
    return tuple(classes)


def _may_be_classes(class_count: int, rows: int) -> bool:
    """Return whether the different values are few enough, or repeat often enough, for classes."""
    return class_count <= FEW_VALUES or class_count <= min(MAX_CLASSES, rows / MIN_ROWS_PER_CLASS)


def _check_classes(heading: str, classes: Sequence[str], *, rows: int, is_chosen: bool) -> None:
    """Raise Unclear if there are too few or too many classes, or one that cannot be shown.

    `is_chosen`: the founder has asked for classes, so they need not repeat often."""
    if len(classes) < 2:
        also = "also one that looks like a missing value"
        remedy = Remedy(
            f"name the other classes with --classes, {also}",
            page=f"name the others under further classes, {also}",
            field="classes",
        )
        as_checkbox = Remedy(
            f"if an empty cell means no, give {column_flag(heading, CHECKBOX)}",
            page="if an empty cell means no, write that into it",
        )
        raise Unclear(
            Message(f"{heading} has only one value ({named(classes)})", remedy, as_checkbox)
        )
    too_many = f"{heading} has {len(classes)} different texts: too many for classes"
    if len(classes) > MAX_CLASSES:
        raise Unclear(too_many)
    if not is_chosen and not _may_be_classes(len(classes), rows):
        remedy = Remedy(
            "if they are, add --kind category",
            page="if they are, say that the outcome has classes",
            field="kind",
        )
        raise Unclear(Message(too_many, remedy))
    for name in classes:
        if not name.isprintable():
            raise Unclear(
                Message(
                    f"{heading}: the class {name!r:.60} has a line break or an invisible character",
                    "remove it from these cells",
                )
            )
