"""Formats counts, sizes, durations and exchange plans for people."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from gossipd.api.metrics import ExchangePlan

MAX_FRACTION = 1.001  # a mean of fractions may exceed 1 by rounding

MIN_SHOWN_BYTES = 1 << 25  # the progress of a smaller download or file is not shown


def counted(count: int, noun: str) -> str:
    """Write a count with its noun: '1 round', '3 rounds'."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def data_size(count: float) -> str:
    """Write a number of bytes with a suitable unit: '512 B', '1.5 GB'."""
    if count < 1000:
        return f"{count:.0f} B"
    for unit, unit_bytes in (("kB", 1e3), ("MB", 1e6)):
        if count < 1000 * unit_bytes:
            return f"{count / unit_bytes:.1f} {unit}"
    return f"{count / 1e9:.1f} GB"


def factor_in_words(factor: float) -> str:
    """Describe the factor by which `scaffold` shortens a script's steps; '' if it hardly does."""
    if round(factor, 2) >= 1:
        return ""
    return f"scaled by {factor:.2f}, to keep the joint model steady (gossipd manual algorithms)"


def plan_in_words(plan: ExchangePlan) -> str:
    """Describe a plan: '2.5 bits a weight every 2 rounds, overlap of 9 steps'."""
    text = f"{plan['bits']:.2g} bits a weight" if plan["bits"] else "whole models"
    if plan["rounds"] > 1:
        text += f" every {plan['rounds']} rounds"
    if "fragments" in plan:
        text += f", streamed in {plan['fragments']} fragments"
    if plan["overlap"]:
        text += f", overlap of {counted(plan['overlap'], 'step')}"
    return text


def duration(seconds: float) -> str:
    """Write a duration with a suitable unit: '45 s', '2.5 h'."""
    if seconds < 120:
        return f"{seconds:.0f} s"
    if seconds < 7200:
        return f"{seconds / 60:.0f} min"
    if seconds < 48 * 3600:
        return f"{seconds / 3600:.1f} h"
    return f"{seconds / 86400:.0f} days"


def accuracy_scale(accuracy: float | None) -> float:
    """Return the value that stands for all records: 100 if a script reports per cent, else 1."""
    return 100.0 if accuracy is not None and accuracy > MAX_FRACTION else 1.0


def progress_in_words(done_bytes: int, size_bytes: int) -> str:
    """Return a text such as ': 30 % of 4.0 GB', or '' for a small file. It changes only with
    each tenth, because a waiting script prints each new text."""
    if size_bytes < MIN_SHOWN_BYTES:
        return ""
    tenths = min(10, 10 * done_bytes // size_bytes)
    return f": {10 * tenths} % of {data_size(size_bytes)}"
