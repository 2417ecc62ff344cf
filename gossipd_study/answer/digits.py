"""Rounds figures for print, in the same way for the headline and for the tables."""

from __future__ import annotations

from decimal import ROUND_HALF_UP, Decimal, localcontext

MIN_P = 0.001  # smaller p values are shown only as below this


def fixed(value: float, decimals: int) -> str:
    """Format with so many decimals. A half goes away from zero, and not to the even digit."""
    with localcontext() as context:
        context.rounding = ROUND_HALF_UP
        return f"{Decimal(str(value)):.{decimals}f}"


def p_statement(p: float, equals: str = "=") -> str:
    """State a p value in a sentence: 'p = 0.0027', or 'p < 0.001'."""
    return f"p < {MIN_P}" if p < MIN_P else f"p {equals} {p:#.2g}"
