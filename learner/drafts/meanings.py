"""What the cells of a clinical export mean, where their form misleads: codes that look like amounts
or like each other, findings that look like missing values, and measurements with words or units.

The draft writes each answer into the job, so that all owners read their cells alike. `counts` are
the rows of each text.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Mapping

from gossipd.inputs.columns import NONE, NUMBER, days, folded, is_missing, number, yes_or_no
from gossipd.inputs.missing_words import CERTAIN, bare, is_missing_word
from gossipd.inputs.units import is_unit
from learner.data.tables.files.notation import MOSTLY
from learner.data.tables.own_codes import NO_FINDING
from learner.data.tables.suspicions import MEASURED

PLUS = re.compile(r"\d?\++|\(\+\)|±|\+/-")
GENOTYPE = re.compile(r"(([a-z])[/|]?\2)+", re.IGNORECASE)  # Aa, A/a, AaBb
DOTTED_CODE = re.compile(r"(V\d\d|[E0]\d{2,3})\.\d\d?")  # of ICD-9: V30.00, 038.9
# The end of a name in `words_of`: OMOP's gender_concept_id, MIMIC's itemid and icd9_code.
CODE_NAME = re.compile(
    r"(\b(code|icd|snomed( ct)?|sctid|loinc|rxnorm|rxcui|cpt|drg|ndc|zip|zipcode|postcode|plz)"
    r"|(\w |concept|item)id|^((primary|main|principal|secondary) )?(diagnosis|diag|dx))( ?\d+)*$"
    r"|\w cd( \d+)?$"  # sex_cd and dgns_cd_1, but CD4 is a count of cells
)
AMOUNT_NAME = re.compile(r"(n|num|number of|count|age at|time to|days|months|years) ")  # n_icd10
AMOUNT = re.compile(r"[<>≤≥= ]*[+-]?\d*\.?\d+\s*(.*)")  # and what follows it


def words_of(name: str) -> str:
    """'os months' for 'OS_MONTHS' and 'osMonths'."""
    return " ".join(re.findall(r"[^\W_]+", re.sub(r"([a-z])([A-Z])", r"\1 \2", name).lower()))


def names_codes(name: str) -> bool:
    """Whether a column's name says that its numbers identify concepts, and are no amounts."""
    words = words_of(name)
    return bool(CODE_NAME.search(words)) and not AMOUNT_NAME.match(words)


def with_values(counts: Mapping[str, int]) -> dict[str, int]:
    """The texts that are values of a category: also Nil beside words, and - beside +."""
    known = [text for text in counts if not is_missing(text)]
    findings = {"nil"} if any(number(text) is None for text in known) else set()
    if any(map(PLUS.fullmatch, known)):
        findings |= NO_FINDING
    kept = {*known, *(text for text in counts if text.lower() in findings)}
    return {text: count for text, count in counts.items() if text in kept}


def are_exact(texts: Collection[str]) -> bool:
    """Whether zeros or capitals tell these values apart. 1 and 1.0, or M and m, are one value."""
    numerals = [text for text in texts if NUMBER.fullmatch(text)]
    if any(float(text) % 1 for text in numerals):
        return _collide(numerals) or any(map(DOTTED_CODE.fullmatch, texts))
    if numerals and any(map(is_missing, with_values(dict.fromkeys(texts, 1)))):
        return True  # in a table with only Nil and numbers, Nil would be read as an empty cell
    genotypes = [text for text in texts if GENOTYPE.fullmatch(text)]
    are_genotypes = 2 * len(genotypes) > len(texts) and _collide(genotypes)
    return are_genotypes or _collide([text for text in numerals if text.isdecimal()])


def _collide(texts: Collection[str]) -> bool:
    return len({*map(folded, texts)}) < len(texts)


def unknown_classes(counts: Mapping[str, int]) -> set[str]:
    """The texts of an outcome or a yes/no that say that it is not known."""
    words = {text for text in counts if is_missing_word(text)}
    rest = counts.keys() - words
    if words and not all(yes_or_no(text) or number(text) is not None for text in rest):
        words = {text for text in words if bare(text) in CERTAIN}
    return words if len(counts) - len(words) > 1 else set()


def words_among_numbers(counts: Mapping[str, int]) -> set[str]:
    """The words that stand in place of a measurement or a date; none if they may be values of a
    category, as in 1, 2, 3, many, or the chromosomes X and Y."""
    words = {text for text in counts if is_missing_word(text, "number")}
    others = {text for text in words if not is_missing_word(text)}
    different = len(counts) - len(words)
    are_few = sum(counts[text] for text in others) <= (1 - MOSTLY) * sum(counts.values())
    if different and are_few:
        return words
    are_remarks = any(len(text) > 1 for text in others) or any("." in text for text in counts)
    is_measured = different >= max(MEASURED, 2 * len(others))
    return words if is_measured and are_remarks else set()


def has_words(texts: Collection[str]) -> bool:
    """Whether these words of a measurement need `missing_words`."""
    return any(text.lower() != NONE and not is_missing(text) for text in texts)


def units_in(counts: Mapping[str, int]) -> Counter[str]:
    """How many cells have each unit of measurement after their number."""
    found = Counter[str]()
    for text, count in counts.items():
        if (amount := AMOUNT.fullmatch(text)) and amount[1]:
            found[amount[1]] += count
    return Counter({unit: count for unit, count in found.items() if is_unit(unit)})


def why_no_number(counts: Mapping[str, int], unit: str) -> str:
    """Why a column that looks like a measurement is none, '' if it does not look like one."""
    amounts = {t: rows for t, rows in counts.items() if AMOUNT.fullmatch(t) and days(t) is None}
    if 2 * sum(amounts.values()) <= sum(counts.values()):
        return ""
    units = units_in(amounts)
    with_others = sum(rows for text, rows in amounts.items() if number(text) is None)
    if len({*units, unit} - {""}) > 1 and units.total() >= MOSTLY * with_others:
        return "its numbers have several units: convert them to one"
    if len(amounts) < MEASURED:
        return ""
    if 2 * sum(bool(re.fullmatch(r"-?\d+,\d+", text)) for text in amounts) > len(amounts):
        return "it has commas where other columns have points: for an amount, give --decimal ,"
    return "it has numbers with other text: for an amount, leave only the numbers"
