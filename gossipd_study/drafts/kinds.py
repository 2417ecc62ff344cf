"""Choose the kind of an input from the founder's cells.

The kinds are tried in this order: yes/no, number, date, category, free text. Numbers that turn out
to be codes, such as diagnoses, become a category. If it is `exact`, spellings such as 01 and 1 stay
apart; the founder chooses that as the kind CODES.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

import numpy

from gossipd.inputs.columns import COMPACT_DATE, NONE, days, is_missing, number, plain, yes_or_no
from gossipd.inputs.limits import amount
from gossipd.inputs.missing_words import is_missing_word
from gossipd.inputs.units import unit_in
from gossipd.inputs.words import words
from gossipd.messages import Message, Remedy
from gossipd.tasks.withholding import MIN_RECORDS
from gossipd_study.choices import CODES
from gossipd_study.drafts import meanings
from gossipd_study.drafts.column_draft import Draft, KindQuestion, kind_remedy, left_out
from gossipd_study.drafts.measurements import (
    FEW_VALUES,
    are_mostly_read,
    draft_number,
    read_numbers,
    scaled_column,
    unit_of_cells,
)
from learner.data.tables import suspicions
from learner.data.tables.files.cells import Cells, number_text
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import missing
from learner.data.tables.forms import as_codes
from learner.data.tables.groups import WHO
from learner.data.tables.losses import column_flag, has_fractions
from learner.job.columns import Column

MAX_ANSWER_SPELLINGS = 10  # of yes and no in one column
MIN_WORD_BUCKETS = 128
MAX_WORD_BUCKETS = 2048
# The limit on rows × model inputs for one column of the founder's table: 1 GiB of float32.
MAX_INPUT_NUMBERS = 1 << 28
SAMPLED_CELLS = 1000
# The mean words in a cell of free text. Texts that repeat need more, or they are a category.
MIN_WORDS = 3
MIN_WORDS_IF_REPEATED = 5
# Names of columns that name people or say how to reach them, in lower case without separators.
PERSONAL = re.compile(
    r"(first|last|given|family|middle|maiden|full|sur|vor|nach|user)?name|nom|prenom|nombre"
    r"|(doctor|physician|surgeon|nurse|clinician|attending|provider|arzt|author|contact)(name)?"
    r"|.*(address|adresse|street|strasse|email|phone|telefon)(number|nr|no|\d)?"
)
LONG_CODE = re.compile(r"0\d+|\d{16,}")  # zeros in front, or more digits than a float has

HASHED = Message(
    "hashed words; none is in the job", page="free text; the study's plan lists none of its words"
)
EMPTY_COLUMN = Message(
    "empty here: if others have it, write its kind, or typical and spread",
    page="empty here, so the model cannot use it",
)
DATE_AS_DAYS = Message("days from 2000", page="the model reads a date as a number of days")
DAYS_OR_CODES = KindQuestion(
    "its name suggests codes, but it is read as a number. Does it count days?",
    if_yes="number",
    if_no="category",
)
MAX_DAY_SPAN = 36_525  # a century


def draft_input(heading: str, cells: Cells, chosen_kind: str = "") -> Draft:
    """Draft an input. A category gets its values later, in `rare_values`.

    Raises Unclear if the cells do not fit the `chosen_kind`."""
    if chosen_kind:
        return _draft_chosen_kind(heading, cells, chosen_kind)
    drafted = _draft_from_cells(heading, cells)
    if not _are_codes(heading, cells, drafted.column):
        return drafted
    if _are_day_numbers(heading, cells):
        return replace(drafted, question=DAYS_OR_CODES)
    codes_draft = _draft_texts(heading, meanings.without_missing(cells.counts), len(cells))
    if codes_draft.column.kind == "category" and has_fractions(cells.converted(number)):
        codes_draft = Draft(Column("category", exact=True))  # 345.1 is not 345.10
    why = Message("its numbers seem to be codes", _read_as_number_remedy(heading))
    # If it ends up left out and the table has no other input, it gets its first kind back.
    return replace(_mark_retyped(codes_draft, why), fallback_kind=drafted.column.kind)


def _draft_chosen_kind(heading: str, cells: Cells, kind: str) -> Draft:
    if kind == "left out":
        return left_out(Message("as --column says", page="as you have chosen"))
    if kind == "text":
        return _draft_free_text(len(cells))
    if kind in ("category", CODES):
        exact = kind == CODES or meanings.need_exact_spelling(as_codes(cells).counts)
        return Draft(Column("category", exact=exact))
    counts = {text: count for text, count in cells.counts.items() if not is_missing(text)}
    missing_words = {text for text in counts if is_missing_word(text, kind)}
    if drafted := _try_measurement(heading, cells, kind, counts, missing_words):
        return drafted
    finding = f"too few of its cells are a {kind}"
    remedy = Remedy(
        "gossipd data check shows them. Correct them, or name those without a value with --missing",
        page="correct them, or name those without a value as codes for missing values",
    )
    raise Unclear(
        Message(
            f"{column_flag(heading, kind)}: {finding}",
            remedy,
            page=f"{heading} as “{kind}”: {finding}",
            field="kinds",
        )
    )


def _draft_from_cells(heading: str, cells: Cells) -> Draft:
    """Choose the kind by what the cells look like."""
    if cells.numbers is not None:
        # A shortcut for plain measurements: making texts of all numbers takes long.
        values = cells.numbers[numpy.isfinite(cells.numbers)]
        has_many_values = len(numpy.unique(values[:SAMPLED_CELLS])) > 2  # two may be a yes/no
        if has_many_values and not COMPACT_DATE.fullmatch(number_text(float(values[0]))):
            return draft_number(heading, values, unit_of_cells(heading, {}))

    counts = meanings.without_missing(cells.counts)
    if not counts:  # a spread of 0 says that no scale is known
        return Draft(
            Column("number", unit_of_cells(heading, {}), spread=0.0, flag=True), EMPTY_COLUMN
        )
    if yes_no_draft := _try_yes_or_no(cells, counts):
        return yes_no_draft

    missing_words = meanings.words_among_numbers(counts)
    filled = meanings.without_texts(counts, missing_words)
    if meanings.are_bands(filled):
        return Draft(Column("category"))
    are_compact_dates = all(
        COMPACT_DATE.fullmatch(text) and days(text) is not None for text in filled
    )
    measurement = None
    if not are_compact_dates:  # 20240321 could be read as a number too
        measurement = _try_measurement(heading, cells, "number", counts, missing_words)
    if measurement is None:
        measurement = _try_measurement(heading, cells, "date", counts, missing_words)

    has_codes = any(
        LONG_CODE.fullmatch(text) or meanings.DOTTED_CODE.fullmatch(text) for text in counts
    )
    counts_days = not {"day", "days"}.isdisjoint(meanings.words_of(heading).split())  # day 007
    if measurement is not None and (counts_days or not has_codes):
        return measurement
    text_draft = _draft_texts(heading, counts, len(cells))
    if measurement is not None:
        why = Message("its numbers are written like codes", _read_as_number_remedy(heading))
        return _mark_retyped(text_draft, why)
    if has_codes:
        return text_draft
    return _mark_retyped(text_draft, meanings.why_no_number(filled, unit_in(heading)))


def _try_yes_or_no(cells: Cells, counts: Mapping[str, int]) -> Draft | None:
    """Draft a yes/no, if each text is an answer or a word such as 'unknown'."""
    unknown = meanings.words_for_unknown(counts)
    counts = meanings.without_texts(counts, unknown)
    answers = {yes_or_no(text) for text in counts}  # 1 for yes, -1 for no, otherwise None
    if None in answers or len({text.lower() for text in counts}) > MAX_ANSWER_SPELLINGS:
        return None
    are_words = all(text.isalpha() and len(text) > 1 for text in counts)
    if len(answers) < 2 and not are_words:  # a lone 1, f or n may mean anything
        return None
    yes_rows = sum(count for text, count in counts.items() if yes_or_no(text) == 1)
    shares = {"yes": round(yes_rows / sum(counts.values()), 1)}
    has_gaps = bool(unknown or missing(cells).any())
    return Draft(Column("yes/no", shares=shares, flag=has_gaps, missing_words=bool(unknown)))


def _try_measurement(
    heading: str, cells: Cells, kind: str, counts: Mapping[str, int], missing_words: set[str]
) -> Draft | None:
    """Draft a number or a date, if nearly all cells but the `missing_words` are of that `kind`."""
    filled = meanings.without_texts(counts, missing_words)
    if not filled:
        return None
    unit = unit_of_cells(heading, filled)
    values = cells.converted(days if kind == "date" else partial(number, unit=unit))
    if not are_mostly_read(values, filled):
        return None
    values = values[~numpy.isnan(values)]
    if kind == "date":
        drafted = Draft(replace(scaled_column("date", "", values), flag=True), DATE_AS_DAYS)
    else:
        drafted = draft_number(heading, values, unit)
    if drafted.is_input and meanings.need_missing_words(missing_words):
        return replace(drafted, column=replace(drafted.column, missing_words=True))
    return drafted


def _are_codes(heading: str, cells: Cells, column: Column) -> bool:
    """Return whether a column that looks like a number or a date has codes instead."""
    if column.kind not in ("number", "date") or not column.spread:
        return False
    # 20240321 may be a code, but 2024-03-21 is no number and so is a date.
    if column.kind == "date" and numpy.isnan(cells.converted(number)).all():
        return False
    return meanings.is_name_of_codes(heading) or _are_diagnoses(cells)


def _are_day_numbers(heading: str, cells: Cells) -> bool:
    """Detect days under a name such as 'diag'. Unlike among codes, no few values are frequent."""
    if not meanings.DAY_NAME.search(meanings.words_of(heading)):
        return False
    values = suspicions.known_sample(read_numbers(cells, Column("number")))
    different, counts = numpy.unique(values, return_counts=True)
    if len(different) <= FEW_VALUES or has_fractions(values) or numpy.ptp(values) > MAX_DAY_SPAN:
        return False
    most_frequent_tenth = numpy.sort(counts)[-(len(counts) // 10) :]
    seldom_repeat = len(different) > len(values) / 2
    lie_close = numpy.median(numpy.diff(different)) == 1  # in a large table, most days occur
    return bool(most_frequent_tenth.sum() < len(values) / 3 and (seldom_repeat or lie_close))


def _are_diagnoses(cells: Cells) -> bool:
    """Detect ICD-9 codes: a few numbers below 1000, written as 038.9, or as 345.10 beside 345.1."""
    values = suspicions.known_sample(read_numbers(cells, Column("number")))
    if not has_fractions(values) or not 100 <= values.max() < 1000:
        return False
    # On average, each number is in MIN_RECORDS rows or more.
    values_repeat = MIN_RECORDS * len(numpy.unique(values)) <= len(values)
    # This test comes last, because it reads the file again.
    return values_repeat and meanings.need_exact_spelling(as_codes(cells).counts)


def _read_as_number_remedy(heading: str) -> Remedy:
    return kind_remedy("for amounts", column_flag(heading, "number"), "number")


def _mark_retyped(drafted: Draft, why: Message) -> Draft:
    """Record `why` cells with numbers are not read as numbers. Free text needs no reason."""
    if not why or drafted.column.kind == "text":
        return drafted
    return Draft(drafted.column, why, is_retyped=True)


def _draft_texts(heading: str, counts: Mapping[str, int], rows: int) -> Draft:
    """Draft a category or free text. Names of people and texts such as ids are left out."""
    category = Draft(Column("category", exact=meanings.need_exact_spelling(counts)))
    values_repeat = len(counts) <= sum(counts.values()) / 2
    if values_repeat and len(counts) <= FEW_VALUES:
        return category
    # WHO matches headings such as patient_id; `plain` drops case, punctuation and units.
    if PERSONAL.fullmatch(plain(heading)) or WHO.fullmatch(plain(heading)):
        return left_out(f"{len(counts)} different texts, which seem to name people")
    min_words = MIN_WORDS_IF_REPEATED if values_repeat else MIN_WORDS
    if _mean_word_count(list(counts)) >= min_words:
        return _draft_free_text(rows)
    return category if values_repeat else left_out(f"{len(counts)} different texts")


def _mean_word_count(texts: Sequence[str]) -> float:
    stride = len(texts) // SAMPLED_CELLS + 1
    sample = [text for text in texts[::stride] if text.lower() != NONE]
    word_count = 0
    for text in sample:
        # Codes such as 550e8400-e29b-41d4 have many parts, but no words.
        if " " in text or not text.isascii():
            word_count += sum(not word.isdecimal() for word in words(text))
    return word_count / max(1, len(sample))


def _draft_free_text(rows: int) -> Draft:
    """Draft hashed words, with as many buckets as the memory allows for so many rows."""
    buckets = MAX_WORD_BUCKETS
    while buckets * rows > MAX_INPUT_NUMBERS:
        buckets //= 2
    if buckets >= MIN_WORD_BUCKETS:
        return Draft(Column("text", buckets=buckets), HASHED)
    bucket_bytes = 4 * rows  # float32
    return left_out(
        Message(
            f'free text; as kind = "text", each of its buckets needs {amount(bucket_bytes)}',
            page="free text, which needs too much memory with so many rows",
        )
    )
