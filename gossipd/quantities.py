"""Counts, sizes and durations as an owner reads them."""

from __future__ import annotations


def counted(count: int, noun: str) -> str:
    """Write a count with its noun: '1 round', '3 rounds'."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
