"""Recognises words that stand for a missing value in clinical data, such as "not done".

This applies to columns for which the job sets `missing_words = true`. Stored jobs and models rely
on these lists, so they never change once they are released.
"""

from __future__ import annotations

import re

# Words that always mean a missing value: REDCap's missing data codes (the null flavors of HL7), and
# what registries and laboratories write.
CERTAIN = frozenset({
    "unk", "nask", "asku", "navu", "unknown", "not known", "missing", "no data", "no information",
    "not asked", "asked but unknown", "not available", "not applicable", "not assessed",
    "not collected", "not done", "not evaluated", "not measured", "not performed", "not recorded",
    "not reported", "not tested", "unbekannt", "fehlt", "keine angabe", "nicht erhoben", "inconnu",
    "desconocido", "'--",
})  # fmt: skip
# Words that usually mean a missing value, but could be real values: MSK is also musculoskeletal,
# and INV is also invasive.
LIKELY = frozenset({
    "ni", "nav", "msk", "inv", "np", "oth", "unc", "qs", "qns", "nd", "n.d.", "n/d", "nk", "nr",
    "refused", "declined", "pending", "don't know",
})  # fmt: skip
# Matches a cell with a digit, or True or False, which pandas makes of 1 and 0.
NUMERIC = re.compile(r"\d|^(True|False)$")


def bare(text: str) -> str:
    """Normalize a cell: '[Not Available]' and 'NOT_AVAILABLE' become 'not available'."""
    return text.strip("[]()").replace("_", " ").casefold()


def is_missing_word(text: str, kind: str = "category") -> bool:
    """Check whether a cell stands for a missing value. `kind` is the kind of its column. In a
    column of numbers or dates, every cell without a digit is missing, except True and False.
    """
    if kind in ("number", "date"):
        return NUMERIC.search(text) is None
    return (word := bare(text)) in CERTAIN or word in LIKELY
