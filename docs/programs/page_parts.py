"""The Markdown that all generated pages use."""

from __future__ import annotations

import re
from collections.abc import Sequence

NOTE = "<!-- Written by `make reference` from the code; change it there. -->"


def code(value: object) -> str:
    """Write a value as inline code."""
    return f"`{value}`" if str(value) else '`""`'


def table(head: tuple[str, ...], rows: Sequence[tuple[str, ...]]) -> str:
    """Write a table with a line for each row."""
    lines = [head, ("---",) * len(head), *rows]
    return "\n".join(f"| {' | '.join(map(_cell, line))} |" for line in lines)


def _cell(text: str) -> str:
    return re.sub(r"\s+", " ", text).replace("|", "\\|")
