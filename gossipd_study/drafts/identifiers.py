"""Detect columns of phone, case or insurance numbers, by their heading or by their values.

A heading alone is not enough: "phone" may be a yes/no, and "hospital_number" may number five sites.
Large values alone are not enough either. Amounts differ in length, are rounded, or cluster around a
typical value, whereas identifiers have one length and arbitrary digits.

Only a column's different values are judged, so repeated rows, gaps and codes for missing values
do not matter. Headings are known in English, German, French, Spanish, Italian and Dutch.
"""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import pairwise

import numpy

from gossipd.inputs.columns import UNIT, days, is_missing
from gossipd.inputs.units import is_unit, unit_in
from gossipd_study.drafts import meanings
from learner.data.tables.files.cells import Cells, Numbers

# These are matched with a heading's words, in lower case and without accents.
_NUMBER = "number|nummer|numero|num|nbr|nro|nr|no|n|id|identifier|ref|codice|codigo"
_NUMBERED_IN_ROMANCE = (
    "patient|paciente|paziente|caso|dossier|expediente|historia|cartella|episodio|sejour|ricovero"
    "|police|poliza|polizza|assure|assurance|seguro|afiliacion|assicurazione"
)
_NUMBERED = (
    f"{_NUMBERED_IN_ROMANCE}|patienten|pat|person|subject|participant|member|customer|client|case"
    "|fall|record|chart|file|akte|akten|hospital|hosp|ziekenhuis|admission|encounter|episode|visit"
    "|aufnahme|opname|accession|insurance|insured|policy|polis|medicare|medicaid|kv|sv|health"
    r"|\w*versicherungs|\w*versicherten|\w*verzekerings|verzekerden|national|personal|card|account"
    "|konto|contact|licen[cs]e"
)
NUMBER_OF_RECORD = re.compile(
    rf"\b({_NUMBERED}) ?({_NUMBER})$|^(id|nr) ?({_NUMBERED})\b"
    rf"|^({_NUMBER}) ?(d[eiu]?l? )?({_NUMBERED_IN_ROMANCE})\b"  # but num_visit is a count
    r"|(\bid|\bnr|nummer|identifier|identifiant|identificador|identificativo)$"
)
NAME_OF_IDENTIFIER = re.compile(
    r"\b(\w*phone|\w*telefo+no?|tel|tlf|fax|mobile?|handy|portable|movil|celular|cellulare|mobiel"
    r"|rufnummer|mrn|ssn|nhs|kvnr|svnr|ahv|avs|nir|ipp|nss|nhc|dni|bsn|burgerservice|iban|passport"
    r"|social ?security|securite ?sociale|secu|seguridad ?social|codice ?fiscale"
    rf"|(tessera|tarjeta) ?sanitaria)({_NUMBER})?\b"
)
NAME_OF_AMOUNT = re.compile(
    r"\b(pop|plt|count|total|sum|amount|size|area|load|time|ts|date|gdp|gnp|pay|paid|bill|fee"
    r"|usd|eur|wbc|rbc|cells|reads|bytes|users|pos|start|end|cout|prix|prezzo|prijs)s?\b"
    r"|popul|pobla|popol|inhabit|einwohner|bevolk|inwoner|platelet|plaquet|piastrin|th?rombo|copies"
    r"|cost|kost|charge|price|preis|precio|income|salary|wage|revenue|sales|budget|expen|spend"
    r"|asset|premium|payment|balance|betrag|bedrag|montant|import|export|umsatz|anzahl|volum"
    r"|subscri|stamp|epoch|zeit|datum|fecha|position|northing|easting|utm|coord"
)

# Digits in groups, perhaps with a few letters: +49 (30) 123-456, K-2024/0815, QQ 12 34 56 C.
WRITTEN_NUMBER = re.compile(r"(?:[^\W\d_]{1,6}+[:.]?|\d++|[ +()/#._-])++")
# These have many digits too.
RANGE = re.compile(r"\D*(\d[\d .]*)(?:-|to)\D*(\d[\d .]*)\D*")
CODE_IN_LIST = re.compile(r"(?:^| )[A-Za-z]+-?\d")  # I21.0 E11.9
EMAIL = re.compile(r"[^@\s]+@[^@\s]+\.\w+")
COMPACT_TIME = re.compile(r"(19|20)\d\d(0[1-9]|1[0-2])(([0-2]\d|3[01])([0-2]\d([0-5]\d){0,2})?)?")
# Unix times from 1990 to 2033, which are also written in milli-, micro- and nanoseconds. Later ones
# begin with 20, as the case numbers of a year do.
MIN_UNIX_S = 6.3e8
MAX_UNIX_S = 2e9

MAX_ROWS = 2000  # that are looked at; enough for shares
# Of the values. One random number in ten is a digit shorter, and some cells have notes.
MAJORITY = 0.8
MIN_VALUES = 10  # fewer different values show no pattern
MIN_DIGITS_IF_NAMED = 5  # sites, visits and years have fewer
MIN_DIGITS = 6  # under any heading; postcodes and most measurements have fewer
MIN_DIGITS_OF_LONG = 9  # few things are measured so exactly
MIN_WIDE_RATIO = 5  # of the largest to the smallest number, if all first digits occur
MAX_NARROW_RATIO = 1.01  # the same, if all begin with a year or an area code
KOLMOGOROV = 1.95  # the test's critical value at 0.1 %, times the root of the sample's size


def looks_like_identifier(heading: str, cells: Cells) -> bool:
    """Return whether a column seems to have numbers or addresses that identify a person."""
    counts = _sampled_counts(cells)
    if not counts:
        return False
    texts = list(counts)
    if _most(EMAIL.fullmatch(text) for text in texts):
        return True
    words = _words_of(heading)
    is_amount = bool(NAME_OF_AMOUNT.search(words) or unit_in(heading))
    is_long = _most(_digit_count(text) >= MIN_DIGITS_IF_NAMED for text in texts)
    if is_long and NAME_OF_IDENTIFIER.search(words) and not is_amount:
        return True
    # The ids of a vocabulary, such as OMOP's concepts and ICD codes, name no person.
    if "concept" in words or "item" in words:
        return False
    if NUMBER_OF_RECORD.search(words):
        seldom_repeat = len(texts) >= max(MIN_VALUES, MAJORITY * counts.total())
        if is_long or (seldom_repeat and _most(map(_digit_count, texts))):
            return True
    if not is_long or is_amount or meanings.is_name_of_codes(heading):
        return False
    plain_numbers = [text for text in texts if text.isdecimal() and not text.startswith("0")]
    if len(plain_numbers) >= MAJORITY * len(texts):
        return _are_arbitrary(plain_numbers)
    min_digits = MIN_DIGITS if len(texts) >= MIN_VALUES else MIN_DIGITS_OF_LONG
    return _most(_digit_count(text) >= min_digits and not _is_range(text) for text in texts)


def seems_to_name_people(cells: Cells) -> bool:
    """Return whether free text has different pairs of words like 'Ann Example' in most cells."""
    texts = _sampled_counts(cells)
    names: set[tuple[str, str]] = set()
    named_texts = 0
    for text in texts:
        pairs = {
            (first, second)
            for first, second in pairwise(text.split())
            if first.rstrip(",").isalpha() and first.istitle() and second.istitle()
        }
        names |= pairs
        named_texts += bool(pairs)
    return named_texts > len(texts) / 2 and len(names) >= MIN_VALUES


def _sampled_counts(cells: Cells) -> Counter[str]:
    """Count the texts of some filled rows. Empty for numbers with fractions or signs."""
    if cells.numbers is None:
        filled = [text for text in cells.counts if not is_missing(text)]
        sample = filled[:: len(filled) // MAX_ROWS + 1]
        return Counter({text: cells.counts[text] for text in sample})
    numbers = cells.numbers[numpy.isfinite(cells.numbers)]
    numbers = numbers[:: len(numbers) // MAX_ROWS + 1]
    if (numbers != numbers.round()).any():
        return Counter()
    if cells.are_codes:
        return _sampled_counts(cells.written)
    values, counts = numpy.unique(numbers, return_counts=True)
    if (values < 0).sum() > (1 - MAJORITY) * len(values):  # a few are codes for missing values
        return Counter()
    return Counter({f"{value:.0f}": int(n) for value, n in zip(values, counts, strict=True)})


def _words_of(heading: str) -> str:
    """Turn 'Téléphone 2' into 'telephone', and 'Case #' into 'case no'."""
    name = unicodedata.normalize("NFKD", UNIT.sub("", heading).replace("#", " no"))
    return meanings.words_of(re.sub(r"[\u0300-\u036f\d]", "", name))


def _most(findings: Iterable[object]) -> bool:
    return bool(numpy.mean([bool(finding) for finding in findings]) >= MAJORITY)


def _digit_count(text: str) -> int:
    """Count the digits of a cell that may be an identifier; 0 for words, dates and fractions."""
    if text.isdecimal():
        return len(text)
    if not WRITTEN_NUMBER.fullmatch(text) or days(text) is not None:
        return 0
    amount = meanings.AMOUNT.fullmatch(text)
    if amount is not None:
        unit = amount[1]
        is_fraction = "." in text and not unit
        has_unit = len(unit) > 1 and (unit.isalpha() or is_unit(unit))  # one may be a check letter
        if is_fraction or has_unit:
            return 0
    if len(CODE_IN_LIST.findall(text)) > 1:
        return 0
    digits = sum(character.isdecimal() for character in text)
    letters = sum(character.isalpha() for character in text)
    return digits if letters < 2 * digits else 0


def _is_range(text: str) -> bool:
    """Return whether a text is a band, such as 10000-24999 or 1990-1994."""
    if not (match := RANGE.fullmatch(text)):
        return False
    low, high = (float(re.sub(r"\D", "", part)) for part in match.groups())
    are_years = 1000 < low < high < 2100
    return are_years or (low < high and low % 10 in (0, 1) and high % 10 in (0, 9))


def _are_arbitrary(texts: Sequence[str]) -> bool:
    """Return whether different whole numbers look assigned, and not measured."""
    length = int(numpy.median([len(text) for text in texts]))
    if len(texts) < MIN_VALUES or length < MIN_DIGITS:
        return False
    are_rounded = sum(text.endswith("0") for text in texts) > len(texts) / 2
    if are_rounded or _most(map(_is_time, texts)):
        return False
    if length >= MIN_DIGITS_OF_LONG:  # phone numbers differ by a digit
        lengths = Counter(len(text) for text in texts)
        return lengths[length] + max(lengths[length - 1], lengths[length + 1]) >= MAJORITY * len(
            texts
        )
    values = numpy.sort([float(text) for text in texts if len(text) == length])
    if len(values) < MAJORITY * len(texts):
        return False
    ratio = values[-1] / values[0]
    if length == MIN_DIGITS:  # as counts of platelets, so more evidence is needed
        return bool(ratio >= MIN_WIDE_RATIO) and _are_uniform(values)
    return bool(ratio <= MAX_NARROW_RATIO) or _are_uniform(values)


def _is_time(text: str) -> bool:
    is_unix_time = any(MIN_UNIX_S < float(text) / 1000**power < MAX_UNIX_S for power in range(4))
    return is_unix_time or bool(COMPACT_TIME.fullmatch(text))


def _are_uniform(values: Numbers) -> bool:
    """Return whether sorted numbers spread evenly over their range, by Kolmogorov's test."""
    positions = (values - values[0]) / (values[-1] - values[0])
    distance = abs(positions - numpy.linspace(0, 1, len(values))).max()
    return bool(distance * len(values) ** 0.5 < KOLMOGOROV)
