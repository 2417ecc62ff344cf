"""Whether the brackets in a column's name hold a unit: "Weight (kg)", but not "Death (30 days)".

A unit may differ between owners, who then convert their numbers. Anything else in brackets tells
columns apart. An unknown unit is taken for the latter, which costs a question and misreads nothing.
"""

from __future__ import annotations

import re
import unicodedata

BRACKETS = re.compile(r"\s*[\[(]([^\])]+)[\])]\s*$")
_METRIC = "[fpnμumcdhkg]?(g|l|m|mol|eq|val|osm|osmol|u|iu|ie|kat|s|pa|hz|j|cal|w|wh|v|a|gy|sv|bq|b)"
_OTHERS = (
    "%|‰|€|\\$|£|¥|°[cf]?|c|f|k|t|mmhg|cmh2o|torr|m?bar|psi|bpm|rpm|ppm|ppb|db|mcg|cc|oz|lbs?|st|in|"
    "ft|mi|mph|kmh|eur|usd|gbp|chf|jpy|sec|min|h|hrs?|d|wks?|mos?|y|yrs?|percent|inch(es)?|feet|"
    "(second|minute|hour|day|week|month|year|gram|kilogram|pound|meter|metre|mile|liter|litre|"
    "degree|point|unit|beat|breath|cell|euro|dollar)s?|jahre|monate|wochen|tage|stunden|minuten|"
    "ans|jours|años|días"
)
_PART = re.compile(f"({_METRIC}|{_OTHERS})\\^?-?[123]?")
_POWER = re.compile(r"^[x×*]?\s*10[\^*e]?\d+\s*(?=/)|^1(?=/)")  # 10^9/l, 1/min
_AMOUNT = re.compile(r"^[\d.,]+\s*")  # below the line: ml/min/1.73 m2, g/24 h


def is_unit(text: str) -> bool:
    """Whether a text is a unit of measurement."""
    spelled = _POWER.sub("", unicodedata.normalize("NFKC", text).casefold().strip())
    above, *below = (part.strip() for part in re.split(r"/| per ", spelled))
    parts = [*filter(None, [above]), *(_AMOUNT.sub("", part) for part in below)]
    return bool(parts) and all(map(_PART.fullmatch, parts))


def unit_in(name: str) -> str:
    """The unit in a column's name, or ''."""
    match = BRACKETS.search(name)
    return match[1] if match and is_unit(match[1]) else ""


def remark_in(name: str) -> str:
    """What the brackets of a column's name hold if it is no unit, or ''."""
    match = BRACKETS.search(name)
    return match[1] if match and not is_unit(match[1]) else ""
