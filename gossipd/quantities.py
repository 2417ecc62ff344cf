"""Counts, sizes and durations as an owner reads them."""

from __future__ import annotations


def counted(count: int, noun: str) -> str:
    """Write a count with its noun: '1 round', '3 rounds'."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def duration(seconds: float) -> str:
    """Write a duration with a suitable unit: '45 s', '2.5 h'."""
    if seconds < 120:
        return f"{seconds:.0f} s"
    if seconds < 7200:
        return f"{seconds / 60:.0f} min"
    if seconds < 48 * 3600:
        return f"{seconds / 3600:.1f} h"
    return f"{seconds / 86400:.0f} days"
