"""Heuristics that interpret the cells of a clinical table when a job is drafted from it.

They tell codes from amounts, results from missing values, and measurements from categories. The
draft writes each answer into the job, so that all owners read their cells alike.

A missing value is written as a *symbol* such as NA or - (`is_missing`), or as a word such as
'unknown' (`is_missing_word`). A symbol can also be a real result, such as - for a negative test.
MOSTLY is 90 %. A column with MEASURED (10) different numbers or more is taken to be measured.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from gossipd.inputs.columns import LIMITS, NONE, NUMBER, days, folded, is_missing, number, yes_or_no
from gossipd.inputs.missing_words import CERTAIN, bare, is_missing_word
from gossipd.inputs.units import is_unit
from gossipd.messages import NO_MESSAGE, Message
from gossipd.tasks.scoring import leaning
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.own_codes import NO_FINDING
from learner.data.tables.suspicions import MEASURED

PLUS = re.compile(r"\d?\++|\(\+\)|±|\+/-")  # a test's result: +, ++, 2+
GENOTYPE = re.compile(r"(([a-z])[/|]?\2)+", re.IGNORECASE)  # Aa, A/a, AaBb
DOTTED_CODE = re.compile(r"(V\d\d|[E0]\d{2,3})\.\d\d?")  # of ICD-9: V30.00, 038.9
# The end of a name in `words_of`: OMOP's gender_concept_id, MIMIC's itemid and icd9_code.
CODE_NAME = re.compile(
    r"(\b(code|icd|snomed( ct)?|sctid|loinc|rxnorm|rxcui|cpt|drg|ndc|zip|zipcode|postcode|plz)"
    r"|(\w |concept|item)id|^((primary|main|principal|secondary) )?(diagnosis|diag|dx))( ?\d+)*$"
    r"|\w cd( \d+)?$"  # sex_cd and dgns_cd_1, but CD4 is a count of cells
)
AMOUNT_NAME = re.compile(r"(n|num|number of|count|age at|time to|days|months|years) ")  # n_icd10
AMOUNT = re.compile(r"[<>≤≥= ]*[+-]?\d*\.?\d+\s*(.*)")  # a number; the group is its unit
BOUND = r"-?\d+(?:[.,]\d+)?"
BAND = re.compile(  # <65, 18-64 years, 65+, >=18 to <65
    rf"(?:[<>≤≥= ]*{BOUND} ?(?:[-–]|to|and)[<≤= ]*{BOUND}|=?[<>≤≥][= ]*{BOUND}|{BOUND} ?\+).*"
)
# Names of codes that may also say when something was diagnosed or done.
DAY_NAME = re.compile(r"^(diagnosis|diag|dx)$|\b(days?|date)\b")


def words_of(name: str) -> str:
    """Split a name into lower-case words: 'OS_MONTHS' and 'osMonths' become 'os months'."""
    spaced = re.sub(r"([a-z])([A-Z])", r"\1 \2", name)
    return " ".join(re.findall(r"[^\W_]+", spaced.lower()))


def is_name_of_codes(heading: str) -> bool:
    """Return whether a heading says that the column's numbers are codes, and not amounts."""
    words = words_of(heading)
    return bool(CODE_NAME.search(words)) and not AMOUNT_NAME.match(words)


def are_bands(texts: Collection[str]) -> bool:
    """Return whether texts are ranges such as <65 and >=65, and no measurements with a limit.

    A plain number may stand among them only if it is one of their bounds, as in <5, 5 and >5."""
    if not 2 <= len(texts) <= 2 * MEASURED:
        return False
    bands = [text for text in texts if BAND.fullmatch(text) and days(text) is None]
    limits = [text for text in bands if text[0] in f"{LIMITS}="]  # these would be read as numbers
    bounds = {number(re.findall(BOUND, text)[0].replace(",", ".")) for text in limits}
    return bool(bounds) and all(text in bands or number(text) in bounds for text in texts)


def without_texts(counts: Mapping[str, int], texts: Collection[str]) -> dict[str, int]:
    """Remove some texts from the counts."""
    return {text: count for text, count in counts.items() if text not in texts}


def without_missing(counts: Mapping[str, int]) -> dict[str, int]:
    """Remove the symbols of missing values, but keep 'Nil' beside words and '-' beside '+'."""
    symbols = {text for text in counts if is_missing(text)}
    values = [text for text in counts if text not in symbols]
    results = set()
    if any(number(text) is None for text in values):
        results.add("nil")
    if any(PLUS.fullmatch(text) for text in values):
        results.update(NO_FINDING)
    missing = {symbol for symbol in symbols if symbol.lower() not in results}
    return without_texts(counts, missing)


def group_spellings(counts: Mapping[str, int], *, exact: bool) -> dict[str, list[str]]:
    """Group the texts that are read as one value, such as M and m, under the most frequent one."""
    groups: dict[str, list[str]] = {}
    for text in sorted(counts, key=lambda text: (-counts[text], text)):
        groups.setdefault(folded(text, exact=exact), []).append(text)
    return {spellings[0]: spellings for spellings in groups.values()}


def need_exact_spelling(texts: Collection[str]) -> bool:
    """Return whether a column with these values must be read as written (its key `exact`).

    Otherwise capitals and zeros are ignored. That suits 1 and 1.0, or M and m, but it would lose:
    - the zeros of codes: 345.1 and 345.10, or 01 and 1;
    - a result such as Nil beside numbers: at a site that has only Nil and numbers, Nil would be
      read as an empty cell;
    - the capitals of genotypes: Aa and AA."""
    numerals = [text for text in texts if NUMBER.fullmatch(text)]
    has_fractions = any(float(text) % 1 for text in numerals)
    if has_fractions:
        return _would_merge(numerals) or any(map(DOTTED_CODE.fullmatch, texts))
    if numerals:
        real_values = without_missing(dict.fromkeys(texts, 1))
        has_result_that_looks_missing = any(map(is_missing, real_values))
        if has_result_that_looks_missing:
            return True
    genotypes = [text for text in texts if GENOTYPE.fullmatch(text)]
    if len(genotypes) > len(texts) / 2 and _would_merge(genotypes):
        return True
    return _would_merge([text for text in numerals if text.isdecimal()])


def _would_merge(texts: Collection[str]) -> bool:
    """Return whether two of the texts are equal apart from capitals and zeros."""
    return len({folded(text) for text in texts}) < len(texts)


def which_is_event(labels: Sequence[str]) -> int | None:
    """Return which of two labels (0 or 1) sounds like an event, as 'dead' does; else None."""
    if len(labels) != 2:
        return None
    # Without digits: some registries write '1:alive' and '2:dead'.
    # `leaning` is 1 for 'disease', -1 for 'no disease', and 0 for a neutral label.
    first, second = (leaning(re.sub(r"\d", " ", label)) for label in labels)
    if first == second:
        return None
    return 0 if first > second else 1


def words_for_unknown(counts: Mapping[str, int]) -> set[str]:
    """Return the texts of an outcome or a yes/no which say that it is not known, such as UNK."""
    words = {text for text in counts if is_missing_word(text)}
    others = counts.keys() - words
    if words and not all(yes_or_no(text) or number(text) is not None for text in others):
        # The classes are words too. So only words that are CERTAIN to mean "unknown" count, and
        # an ambiguous one is one more class.
        words = {text for text in words if bare(text) in CERTAIN}
    leaves_two_classes = len(counts) - len(words) >= 2
    return words if leaves_two_classes else set()


def words_among_numbers(counts: Mapping[str, int]) -> set[str]:
    """Return the words that stand in place of a measurement or a date, such as 'haemolysed'.

    Returns all of the column's words or none. Usual words for "unknown" may be in any number of
    rows. Other words must be rare (10 % of the rows at most), or stand among many different
    numbers. Otherwise the column may be a category, as in 1, 2, 3, many."""
    words = {text for text in counts if is_missing_word(text, "number")}  # texts without digits
    other_words = {text for text in words if not is_missing_word(text)}
    distinct_numbers = len(counts) - len(words)
    other_word_rows = sum(counts[text] for text in other_words)
    if distinct_numbers and other_word_rows <= (1 - MOSTLY) * sum(counts.values()):
        return words
    # Single letters among whole numbers are values, as the chromosomes X and Y are.
    has_longer_words = any(len(text) > 1 for text in other_words)
    has_decimals = any("." in text for text in counts)
    is_measurement = distinct_numbers >= max(MEASURED, 2 * len(other_words))
    return words if is_measurement and (has_longer_words or has_decimals) else set()


def need_missing_words(texts: Collection[str]) -> bool:
    """Return whether some texts count as missing only with the column's key `missing_words`.

    That key makes training read words such as 'haemolysed' as empty cells. Among numbers, symbols
    and the word 'none' (NONE) are read as empty even without it."""
    return any(text.lower() != NONE and not is_missing(text) for text in texts)


def count_units(counts: Mapping[str, int]) -> Counter[str]:
    """Count how many cells have each known unit after their number."""
    suffixes = Counter[str]()
    for text, count in counts.items():
        match = AMOUNT.fullmatch(text)
        if match and match[1]:
            suffixes[match[1]] += count
    return Counter({suffix: count for suffix, count in suffixes.items() if is_unit(suffix)})


def why_no_number(counts: Mapping[str, int], heading_unit: str) -> Message:
    """Explain why a column is not read as numbers; NO_MESSAGE unless it looks like them."""
    number_like = {
        text: rows for text, rows in counts.items() if AMOUNT.fullmatch(text) and days(text) is None
    }
    if sum(number_like.values()) <= sum(counts.values()) / 2:
        return NO_MESSAGE
    units = count_units(number_like)
    has_several_units = len({*units, heading_unit} - {""}) > 1
    rows_with_text = sum(rows for text, rows in number_like.items() if number(text) is None)
    if has_several_units and units.total() >= MOSTLY * rows_with_text:
        return Message("its numbers have several units: convert them to one")
    if len(number_like) < MEASURED:
        return NO_MESSAGE
    with_comma = [text for text in number_like if re.fullmatch(r"-?\d+,\d+", text)]
    if len(with_comma) > len(number_like) / 2:
        finding = "it has commas where other columns have points"
        return Message(
            f"{finding}: for an amount, give --decimal ,",
            page=f"{finding}: for an amount, choose the decimal mark",
            field="decimal",
        )
    return Message("it has numbers with other text: for an amount, leave only the numbers")
