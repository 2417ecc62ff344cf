"""Whether the brackets in a column's name hold a unit: "Weight (kg)", but not "Death (30 days)".

This matters when the columns of different peers' tables are matched by name. A unit may differ
between peers, who then convert their numbers, but a remark distinguishes one column from another.
An unknown unit is treated as a remark. The owner then has to answer a question, but no column is
misread.
"""

from __future__ import annotations

import re
import unicodedata

# The brackets at the end of a name, with their content as group 1.
BRACKETS = re.compile(r"\s*[\[(]([^\])]+)[\])]\s*$")
# An optional SI prefix, and a unit that takes such prefixes.
_METRIC = "[fpnμumcdhkg]?(g|l|m|mol|eq|val|osm|osmol|u|iu|ie|kat|s|pa|hz|j|cal|w|wh|v|a|gy|sv|bq|b)"
_OTHERS = (
    "%|‰|€|\\$|£|¥|°[cf]?|c|f|k|t|mmhg|cmh2o|torr|m?bar|psi|bpm|rpm|ppm|ppb|db|mcg|cc|oz|lbs?|st|in|"
    "ft|mi|mph|kmh|eur|usd|gbp|chf|jpy|sec|min|h|hrs?|d|wks?|mos?|y|yrs?|percent|inch(es)?|feet|"
    "(second|minute|hour|day|week|month|year|gram|kilogram|pound|meter|metre|mile|liter|litre|"
    "degree|point|unit|beat|breath|cell|euro|dollar)s?|jahre|monate|wochen|tage|stunden|minuten|"
    "ans|jours|años|días"
)
# One unit with an optional exponent, such as m2 or s^-1.
_PART = re.compile(f"({_METRIC}|{_OTHERS})\\^?-?[123]?")
# A factor before the slash: 10^9/l, 1/min.
_POWER = re.compile(r"^[x×*]?\s*10[\^*e]?\d+\s*(?=/)|^1(?=/)")
_AMOUNT = re.compile(r"^[\d.,]+\s*")  # a number in a denominator: ml/min/1.73 m2, g/24 h


def is_unit(text: str) -> bool:
    """Whether a text is a unit of measurement.

    The text is split at slashes, numeric factors are dropped, and each remaining part must be a
    known unit. "ml/min/1.73 m2" has the parts ml, min and m2, and "10^9/l" has only l.
    """
    spelled = _POWER.sub("", unicodedata.normalize("NFKC", text).casefold().strip())
    numerator, *denominators = (part.strip() for part in re.split(r"/| per ", spelled))
    parts = [*filter(None, [numerator]), *(_AMOUNT.sub("", part) for part in denominators)]
    return bool(parts) and all(map(_PART.fullmatch, parts))


def unit_in(name: str) -> str:
    """The unit in a column's name, or ''."""
    match = BRACKETS.search(name)
    return match[1] if match and is_unit(match[1]) else ""


def remark_in(name: str) -> str:
    """The remark in a column's name, or ''."""
    match = BRACKETS.search(name)
    return match[1] if match and not is_unit(match[1]) else ""
