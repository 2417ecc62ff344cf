"""The words for a missing value in clinical exports, for columns with `missing_words = true`.

Stored jobs and models rely on these lists, so they never change once they are released.
"""

from __future__ import annotations

import re

# REDCap's missing data codes (the null flavors of HL7), and what registries and laboratories write.
CERTAIN = frozenset({
    "unk", "nask", "asku", "navu", "unknown", "not known", "missing", "no data", "no information",
    "not asked", "asked but unknown", "not available", "not applicable", "not assessed",
    "not collected", "not done", "not evaluated", "not measured", "not performed", "not recorded",
    "not reported", "not tested", "unbekannt", "fehlt", "keine angabe", "nicht erhoben", "inconnu",
    "desconocido", "'--",
})  # fmt: skip
# Among other texts these may be values: MSK is also musculoskeletal, and INV invasive.
LIKELY = frozenset({
    "ni", "nav", "msk", "inv", "np", "oth", "unc", "qs", "qns", "nd", "n.d.", "n/d", "nk", "nr",
    "refused", "declined", "pending", "don't know",
})  # fmt: skip
# Digits, and what pandas makes of 1 and 0.
NUMERIC = re.compile(r"\d|^(True|False)$")


def bare(text: str) -> str:
    """Normalize a cell: '[Not Available]' and 'NOT_AVAILABLE' become 'not available'."""
    return text.strip("[]()").replace("_", " ").casefold()


def is_missing_word(text: str, kind: str = "category") -> bool:
    """Whether a cell stands for a missing value. Among numbers and dates, every word does."""
    if kind in ("number", "date"):
        return NUMERIC.search(text) is None
    return (word := bare(text)) in CERTAIN or word in LIKELY
