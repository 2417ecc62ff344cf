"""Implements `data.groups`: patterns that find a patient's id in the path of a picture.

The pictures with one id are a group of records. Each example shows a pattern and a path that it
matches:

    "{group}/*"     ill/P017/scan-1.png
    "{group}_*"     ill/P017_left.png
    "*-{group}-*"   ill/xray-017-2.png

A pattern with a slash matches the path below the class folder (here `ill`). Any other pattern
matches the file's name. The file's extension is ignored. Patterns are not regular expressions,
because the leader could stall a peer with a slow one.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import PurePath

GROUP = "{group}"
MAX_PATTERNS = 10
MAX_STARS = 2
MAX_CHARACTERS = 100
EXAMPLE = '"{group}/*" for a sub-folder of each patient, or "{group}_*" for P017_left.png'


def wrong_with(patterns: Sequence[str]) -> str:
    """Return why these patterns cannot be used, or '' if they are valid."""
    if len(patterns) > MAX_PATTERNS:
        return f"has more than {MAX_PATTERNS} patterns"
    for pattern in patterns:
        if pattern.count(GROUP) != 1 or pattern.count("*") > MAX_STARS:
            return f"a pattern has {GROUP} once, and * at most {MAX_STARS} times"
        if len(pattern) > MAX_CHARACTERS or not pattern.isprintable():
            return f"a pattern has at most {MAX_CHARACTERS} printable characters"
        if any(pair in pattern for pair in ("**", f"*{GROUP}", f"{GROUP}*")):
            return (
                f"a pattern needs a character between * and {GROUP}, which says where the id ends"
            )
    return ""


def ids_in(paths: Sequence[PurePath], patterns: Sequence[str]) -> list[str]:
    """Extract the id from each path, with the first pattern that matches; '' if no pattern matches.
    The paths are relative to their class folder.
    """
    rules = [("/" in pattern, _compiled(pattern)) for pattern in patterns]

    def id_in(path: PurePath) -> str:
        for is_path, rule in rules:
            if match := rule.fullmatch(path.with_suffix("").as_posix() if is_path else path.stem):
                return match[1]
        return ""

    return list(map(id_in, paths))


def _compiled(pattern: str) -> re.Pattern[str]:
    """`*` matches any text, and `{group}` captures the shortest text without a slash."""
    before, after = (".*?".join(map(re.escape, part.split("*"))) for part in pattern.split(GROUP))
    return re.compile(f"{before}([^/]+?){after}", re.IGNORECASE)
