"""Recognises a category whose values are the steps of a scale, and orders them.

In Table 1, a step shares a line only with the steps next to it. There are two kinds of scale:
- the job's list, if that is *chosen*: drafts sort values as texts, so any other order is the
  founder's. It always wins;
- *bands* of a number, such as <50, 50-64 and 65+, and grades, such as II or mild.
"""

from __future__ import annotations

import math
import re
import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass, replace

OTHER = "(other)"  # the level shared by all values that have none of their own

# A hyphen is a minus sign unless it follows a number or a word, as in "50-64" and "5 kg-9 kg".
NUMBER = re.compile(r"(?:(?<![\w%.])-)?(?:\d+(?:[.,]\d+)*|\.\d+|\binf(?:inity)?\b|∞)")
SEPARATING_DASH = re.compile(r"(?<=[\d%]) +-(?=\d)")  # "50 -64"
SEPARATING_COMMA = re.compile(r"^([\[(\]][^,;]+),(?=[^,;]+[\])\[][^,]*$)")  # "[40,50)"
THOUSANDS = re.compile(r"(?<![\d.,])[1-9]\d{0,2}(?:[, ']\d{3})+(?!\d)")
BELOW = re.compile(
    r"[<≤]|\b(under|below|less|fewer|younger|lower|up ?to|at most|before|unter|bis|lt|le)\b"
)
ABOVE = re.compile(
    r"[>≥+]|(?<![a-z])(over|above|more|older|greater|higher|plus|at least|and up|after|über|ab|gt"
    r"|ge)\b"
)
BETWEEN = re.compile(r"[-,;~<≤_]|\.\.|(?<![a-z])(to|and|or|through|bis)(?![a-z])")
ZERO_WORDS = ("none", "never", "no", "zero")
UNKNOWN = re.compile(r"\b(unknown|unbekannt|others?|missing|unclear|refused|n/a)\b|^not\b")
MIN_CHOSEN = 3  # two values are neighbours in any order

WORD = re.compile(r"[a-zµß-ÿ]+")
END_OF_UNIT = re.compile(r"[-(:=<>≤≥,;]")
FILLER = re.compile(r"than|up|at|most|least|old|of|age|inf|und|oder|mehr|älter|weniger|et|ou")
MINUTES = {  # in each unit of time; a year has 365.25 days
    "minutes?|mins?|minuten": 1,
    "h|hours?|hrs?|stunden?|std": 60,
    "d|days?|tagen?|tag": 1440,
    "w|weeks?|wks?|wochen?": 10_080,
    "months?|mos?|mths?|monat(en?)?": 43_830,
    "y|years?|yrs?|jahr(en?)?": 525_960,
}

NUMERALS = ("0", "i", "ii", "iii", "iv", "v", "vi", "vii", "viii", "ix")
GRADE = re.compile(rf"(?P<name>(?:[a-z]+[ _-])*?)(?P<rank>{'|'.join(NUMERALS)}|\d)(?:[a-c]\d?)?\b")
GRADE_NAME = re.compile(r"\b(grade?|stage|stadium|class|ecog|nyha|asa)[ _-]")
WORD_SCALES = (
    {"none": 0, "mild": 1, "moderate": 2, "severe": 3, "very severe": 4},
    {"very low": 0, "low": 1, "medium": 2, "intermediate": 2, "high": 3, "very high": 4},
)


@dataclass(frozen=True, slots=True, order=True)
class _Band:
    """The numbers from `low` to `high`. A grade has its rank as both."""

    low: float
    high: float
    unit: float = 1  # the largest gap to a neighbour, as between 50-64 and 65-79
    is_grade: bool = False


def line_order(values: Sequence[str], listed: Sequence[str] | None = None) -> list[int]:
    """Return the indices of all values: any bands by their numbers, then the others as they are.

    Nothing moves if that would change a chosen order. `listed` has the job's values; by default,
    all are taken to be listed."""
    bands = band_order(values, listed)
    return [*bands, *(index for index in range(len(values)) if index not in bands)]


def band_order(values: Sequence[str], listed: Sequence[str] | None = None) -> list[int]:
    """Return the indices of the bands by rising numbers; none if a chosen order is another one."""
    if listed is None:
        listed = [value for value in values if value != OTHER]
    bands = _bands(values)
    order = sorted(bands, key=lambda index: (bands[index], values[index]))
    if _is_chosen(listed):
        lines = [*order, *(index for index in range(len(values)) if index not in bands)]
        listed_lines = [index for index in lines if values[index] in listed]
        if listed_lines != sorted(listed_lines):
            return []
    return order


def scale_order(values: Sequence[str], listed: Sequence[str]) -> list[int]:
    """Return the indices of the steps in their order; none if the values are no scale."""
    bands = band_order(values, listed)
    chosen = {value for value in listed if not UNKNOWN.search(value.casefold())}
    if not _is_chosen(listed) or len(chosen) < MIN_CHOSEN:
        return bands
    lines = line_order(values, listed)
    return [index for index in lines if index in bands or values[index] in chosen]


def unfinished_end(values: Sequence[str]) -> int | None:
    """Return the index of the first or last band, if the scale can go on only beyond that one."""
    bands = _bands(values)
    if not bands:
        return None
    first = min(bands, key=bands.__getitem__)
    last = max(bands, key=bands.__getitem__)
    has_start = bands[first].low in (0, -math.inf)
    has_end = bands[last].high == math.inf
    if has_start == has_end:
        return None
    return last if has_start else first


def is_further_band(listed: Sequence[str], value: str) -> bool:
    """Return whether a value is a band beside the `listed` ones. Mere numbers are none."""
    bands = _bands([*listed, value])
    has_steps = any(band.is_grade or band.low < band.high for band in bands.values())
    return has_steps and len(listed) in bands


def continues_scale(listed: Sequence[str], value: str) -> bool:
    """Return whether a value's name says nothing but the scale.

    That is so for a band that adjoins a listed one, overlaps none, and has no word of its own."""
    if not is_further_band(listed, value):
        return False
    bands = _bands([*listed, value])
    new = bands.pop(len(listed))
    own_words = set(_words(value.casefold())) - set(_words(" ".join(listed).casefold()))
    if new.is_grade:
        text = value.casefold()
        is_plain = GRADE.fullmatch(text) or any(text in scale for scale in WORD_SCALES)
    else:
        is_plain = all(_minutes(word) or word in ZERO_WORDS for word in own_words)
    gaps = [
        max(new.low - band.high, band.low - new.high) / max(new.unit, band.unit)
        for band in bands.values()
    ]
    return bool(is_plain) and 0 <= min(gaps) <= 1


def _is_chosen(listed: Sequence[str]) -> bool:
    return list(listed) != sorted(listed)


def _bands(values: Sequence[str]) -> dict[int, _Band]:
    """Read the bands or grades, by their indices.

    There are none unless there are at least two, and no more other values than these."""
    texts = [
        re.sub("[‐‑‒–—−]", "-", unicodedata.normalize("NFC", value).casefold().strip())
        for value in values
    ]
    count = len(values) - list(values).count(OTHER)
    for bands in (_grades(texts), _ranges(texts)):
        if len(bands) >= max(2, count - len(bands)):
            return bands
    return {}


def _grades(texts: Sequence[str]) -> dict[int, _Band]:
    """Read words such as mild, or ranks with a common name: IIIa, type II, grade 2."""
    for scale in WORD_SCALES:
        ranks = {index: scale[text] for index, text in enumerate(texts) if text in scale}
        if len(ranks) >= MIN_CHOSEN:
            break
    else:
        matches = {index: match for index, text in enumerate(texts) if (match := GRADE.match(text))}
        names = {match["name"] for match in matches.values()}
        roman_count = sum(not match["rank"].isdigit() for match in matches.values())
        is_named = any(GRADE_NAME.search(name) for name in names)
        if len(names) != 1 or not (is_named or roman_count >= 2):
            return {}
        ranks = {
            index: int(match["rank"]) if match["rank"].isdigit() else NUMERALS.index(match["rank"])
            for index, match in matches.items()
        }
    return {index: _Band(rank, rank, is_grade=True) for index, rank in ranks.items()}


def _ranges(texts: Sequence[str]) -> dict[int, _Band]:
    """Read the bands of a number. There are none if their units differ, except those of time."""
    read = {index: result for index, text in enumerate(texts) if (result := _range(text))}
    units = {unit for _, *both in read.values() for unit in both if unit}
    # The first letters of each word are compared, so that "1 child" and "2+ children" agree.
    stems = {tuple(word.removesuffix("s")[:4] for word in unit.split()) for unit in units}
    is_converted = len({_minutes(unit) for unit in units}) > 1
    if not all(map(_minutes, units)) and len(stems) > 1:
        return {}

    bands = {}
    for index, (band, low_unit, high_unit) in read.items():
        if is_converted and high_unit:
            unit = _minutes(high_unit)
            band = replace(
                band, low=band.low * _minutes(low_unit), high=band.high * unit, unit=unit
            )
        elif is_converted and band.high != 0:
            return {}
        if band.low <= band.high:
            bands[index] = band
    are_single = all(band.low == band.high for band in bands.values())
    if are_single and any(texts[index][0].isalpha() for index in bands):
        return {}  # "Ward 3" and "T2" are names
    if bands and all(band.high > 0 and band.low != -math.inf for band in bands.values()):
        bands |= {index: _Band(0, 0) for index, text in enumerate(texts) if text in ZERO_WORDS}
    return bands


def _range(text: str) -> tuple[_Band, str, str] | None:
    """Read a number, a range of two numbers, or one with an open end; and the unit of each end."""
    text = SEPARATING_DASH.sub("-", SEPARATING_COMMA.sub(r"\1; ", text))
    text = THOUSANDS.sub(lambda match: re.sub(r"\D", "", match[0]), text)
    text = re.sub(r"(?<=[a-z])\^?[23]\b(?<=m[23])|(?<=/)1\.73", "", text)  # of units, as in kg/m2
    matches = list(NUMBER.finditer(text))
    try:
        numbers = [float(match[0].replace(",", ".").replace("∞", "inf")) for match in matches]
    except ValueError:  # as in "1.2.3"
        return None
    if len(numbers) not in (1, 2):
        return None
    leading = [word for word in _words(text[: matches[0].start()]) if _minutes(word)]  # "week 1-4"
    unit = _unit(text[matches[-1].end() :]) or " ".join(leading)
    if len(numbers) == 2:
        between = text[matches[0].end() : matches[1].start()]
        if not BETWEEN.search(between):
            return None
        low_unit = _unit(between) or unit
        return _Band(numbers[0], numbers[1]), low_unit, unit or low_unit
    (number,) = numbers
    if BELOW.search(text):
        return _Band(-math.inf, number), unit, unit
    if ABOVE.search(text) or text.endswith("-"):
        return _Band(number, math.inf), unit, unit
    return _Band(number, number), unit, unit


def _unit(after_number: str) -> str:
    return " ".join(_words(END_OF_UNIT.split(after_number)[0]))


def _words(text: str) -> list[str]:
    """Return the words of a text, except those that make a range of its numbers."""
    patterns = (BELOW, ABOVE, BETWEEN, FILLER)
    return [
        word
        for word in WORD.findall(text)
        if not any(pattern.fullmatch(word) for pattern in patterns)
    ]


def _minutes(unit: str) -> int:
    """Return the length of a unit of time, or 0 for any other text."""
    return next((size for names, size in MINUTES.items() if re.fullmatch(names, unit)), 0)
