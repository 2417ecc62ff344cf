"""Formats the counts, estimates and p values in the tables of a study's statistics.

A figure that is coarser than its digits suggest begins with ≈.
"""

from __future__ import annotations

import math

from gossipd_study.answer import descriptions
from gossipd_study.answer.descriptions import FULL_DIGITS
from gossipd_study.answer.digits import MIN_P, fixed

WITHHELD = "*"
ABOUT = descriptions.ABOUT


def withheld_note(min_records: int) -> str:
    """Return the sentence that explains the star."""
    return (
        f"A {WITHHELD} withholds a figure based on fewer than {min_records} records, or one from"
        " which a reader or a site could work out such a figure."
    )


def format_count(count: int | None, total: int = 0) -> str:
    """Format a count, with its percentage if there is a `total`: '1,200 (48.0)'."""
    if count is None:
        return WITHHELD
    if total:
        return f"{count:,} ({fixed(100 * count / total, 1)})"
    return f"{count:,}"


def format_p(p: float | None, known_digits: int = FULL_DIGITS) -> str:
    """Format a p value with two significant digits, or mark that it has only one."""
    if p is None:
        return WITHHELD
    if known_digits == 1 and p >= MIN_P:
        return f"{ABOUT}{p:.1g}"
    return f"< {MIN_P}" if p < MIN_P else f"{p:#.2g}"


def format_interval(
    value: float, low: float, high: float, digits: int = 2, *, is_ratio: bool = False
) -> str:
    """Format 'value (low to high)', showing `digits` digits of each number and of the width.

    An end of a ratio's interval gets further digits until it shows on which side of 1 it lies."""
    width = high - low

    def formatted(number: float, *, avoids_one: bool = False) -> str:
        precision = min(width, abs(number)) if number else width
        for extra in range(FULL_DIGITS):
            text = format_number(number, precision, digits + extra)
            if not avoids_one or number == 1 or float(text) != 1:
                break
        return text

    ends = [formatted(end, avoids_one=is_ratio) for end in (low, high)]
    return f"{formatted(value)} ({ends[0]} to {ends[1]})"


def format_number(
    value: float, precision: float, digits: int = 2, *, known_digits: int = FULL_DIGITS
) -> str:
    """Format a value with as many decimals as `digits` significant digits of `precision` need.

    For example, a mean of 61.237 with the deviation 4.2 as its precision is '61.2'. The value
    was rounded to `known_digits`, so it is never filled up with zeros beyond those."""
    if value and not 1e-6 < abs(value) < 1e12:
        return f"{value:.3g}"
    if not precision:
        return f"{value:.{min(10, known_digits)}g}"
    decimals = max(0, digits - 1 - math.floor(math.log10(precision)))
    if abs(value) >= 10.0 ** (known_digits - decimals):
        return f"{value:.{known_digits}g}"
    return fixed(value, decimals)
