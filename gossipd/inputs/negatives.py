"""Reads negative numbers as people write them: (1.2) and 1.2- in accounting, or –1.2 with a dash.

This is part of the preparation from version SIGNED on.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from gossipd.inputs.columns import LIMITS, SIGNS, Columns, folded, matched

# The hyphens, dashes and minus signs that word processors and PDF files have for "-".
DASHES = "\u2010\u2011\u2012\u2013\u2014\u2212\ufe63\uff0d"
TO_MINUS = str.maketrans(dict.fromkeys(DASHES, "-"))
MAY_BE_SIGNED = re.compile(f"[-({DASHES}]")
DIGITS = r"(?P<digits>[.,]?\d[\d.,]*(?:[eE][+-]?\d+)?)"
SIGN = f"[{SIGNS} ]*"  # of a currency, or per cent
IN_BRACKETS = re.compile(rf"{SIGN}\({SIGN}{DIGITS}(?P<inner>{SIGN})\)(?P<outer>{SIGN})")
# A unit may follow, but no further number: "–5 to 0" is a range.
AFTER_MINUS = re.compile(rf"(?P<limit>[{LIMITS}= ]*){SIGN}-{SIGN}{DIGITS}(?P<unit>\D*)")
# Only with decimals: "2-" is a school grade, and "90-" an open range.
BEFORE_MINUS = re.compile(r"(\d[\d.,]*[.,]\d+) ?-")
# Forms and printed tables number their answers and columns like this.
LABEL = re.compile(r"\((\d\d?)\)")


def with_minus(text: str) -> str:
    """Write a negative number as -1.2, followed by its unit. Other texts stay as they are."""
    if not MAY_BE_SIGNED.search(text):  # saves time: a column may have millions of texts
        return text
    if parts := IN_BRACKETS.fullmatch(text):
        return f"-{parts['digits']}{parts['inner']}{parts['outer']}".rstrip()
    signed = text.translate(TO_MINUS)
    if parts := AFTER_MINUS.fullmatch(signed):
        return f"{parts['limit']}-{parts['digits']}{text[parts.start('unit') :]}"
    if parts := BEFORE_MINUS.fullmatch(signed):
        return f"-{parts[1]}"
    return signed if re.fullmatch(DIGITS, signed) else text  # it may have a negative exponent


def row_with_minus(columns: Columns, row: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of a row with `with_minus` for its numbers, also for those that a category
    lists."""
    cells = dict(row)
    for name, heading in matched(columns, row).items():
        cell = row[heading]
        if isinstance(cell, str) and (signed := with_minus(cell.strip())) != cell:
            is_listed = folded(signed) in map(folded, columns[name].get("values", ()))
            is_as_written = columns[name].get("exact", False)
            if columns[name].get("kind", "number") == "number" or (is_listed and not is_as_written):
                cells[heading] = signed
    return cells
