"""Reads TOML files, such as jobs, in the forms in which people really save them.

A file may have a byte-order mark or be in UTF-16. Typographic quotes from word processors, and
decimal commas, get an error that names the line and says what to write.

tomllib has no limits, so a hostile file could exhaust memory: it needs a kilobyte for each table,
memory that grows with the square of a key's parts, and stack space for nesting. So the text is
measured before it is parsed.
"""

from __future__ import annotations

import codecs
import itertools
import re
import tomllib
from pathlib import Path
from typing import Any

from gossipd.inputs.limits import amount
from learner.schema import Problem, SchemaError

FENCE = re.compile(r"^```.*$", re.MULTILINE)  # a Markdown code fence that was copied along
# `*+` and `++` do not backtrack, so a hostile text cannot make these patterns slow.
SECTION = re.compile(r"\s*+\[++([^\]]+)\]")  # [name] or [[name]]
ENTRY = re.compile(r"\s*+([^=#]+)=\s*+(.*)")  # key = value
DECIMAL_COMMA = re.compile(r"([+-]?\d+),(\d+)\s*(#.*)?")  # 0,5
LINE = re.compile(r"at line (\d+)")  # in tomllib's errors
# tomllib's errors for backslashes in Windows paths.
BAD_ESCAPE = re.compile("Unescaped|Invalid hex value")
TYPOGRAPHIC = "“”„‟«»‘’"

# The largest job, with 4 MiB of columns, has about 60,000 tables and 300,000 values.
MAX_FILE_BYTES = 8 << 20
MAX_TABLES = 200_000
MAX_VALUES = 1_000_000
MAX_LEVELS = 32  # a job has five
MAX_WORD = 500  # characters of a number, or of a key without quotes
# Matches a comment or a string. An unclosed string ends with its line or with the text, so that no
# text is scanned twice.
QUOTED = re.compile(
    r"#.*"
    r'|"""(?:[^"\\]++|\\[\s\S]|"(?!""))*+"{0,5}'
    r"|'''(?:[^']++|'(?!''))*+'{0,5}"
    r'|"(?:[^"\\\n]++|\\.)*+"?'
    r"|'[^'\n]*+'?"
)
# A dot in a key such as a.b.c: a word follows, and then a dot, = or ].
KEY_DOT = re.compile(r"\.(?=[\w \t-]*+[.=\]])")
# A key with MAX_LEVELS dots.
DEEP_KEY = re.compile(rf"\.(?:[\w \t-]*+\.){{{MAX_LEVELS - 1}}}")
LONG_WORD = re.compile(rf"(?<!\w)\w{{{MAX_WORD + 1}}}")
BRACKET = re.compile(r"[][{}]")
TOO_DEEP = f"is nested more than {MAX_LEVELS} levels deep, which is the limit"
CHECK_FILE = "check that this is the right file"


def read_toml(path: Path) -> dict[str, Any]:
    """The table in a file. Raises SchemaError, OSError."""
    return parse_toml(read_text(path), source=str(path))


def read_text(path: Path) -> str:
    """The text of a file. Raises SchemaError, OSError."""
    with path.open("rb") as file:
        raw = file.read(MAX_FILE_BYTES + 1)
    source = str(path)
    if len(raw) > MAX_FILE_BYTES:
        message = f"is larger than {amount(MAX_FILE_BYTES)}, which is the limit"
        raise SchemaError([Problem(source, "", message, CHECK_FILE)])
    is_utf16 = raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        return raw.decode("utf-16" if is_utf16 else "utf-8-sig")
    except UnicodeDecodeError as error:
        line = raw.count(b"\n", 0, error.start) + 1
        raise SchemaError(
            [Problem(f"{source}:{line}", "", "is not UTF-8", "save it as UTF-8")]
        ) from None


def parse_toml(text: str, *, source: str) -> dict[str, Any]:
    """The table in a text. Raises SchemaError."""
    # Text that was copied from a mail or a web page may have no-break spaces (\xa0).
    text = text.replace("\r\n", "\n").replace("\r", "\n").replace("\xa0", " ")
    text = FENCE.sub("", text)
    if excess := _excess(text):
        raise SchemaError([Problem(source, "", *excess)])
    try:
        table = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise SchemaError([_problem(text, str(error), source)]) from None
    # `_excess` has limited brackets and dotted keys separately. Now check the true depth, to which
    # headers, dotted keys and brackets all add. `level` has the tables and lists of one depth.
    level: list[Any] = [table]
    for _ in range(MAX_LEVELS):
        inner = (
            container.values() if isinstance(container, dict) else container for container in level
        )
        level = [child for child in itertools.chain(*inner) if isinstance(child, (dict, list))]
    if level:
        raise SchemaError([Problem(source, "", TOO_DEEP, "use fewer brackets and dots in keys")])
    return table


def _excess(text: str) -> tuple[str, str] | None:
    """If a text exceeds a limit, return the message and the remedy; otherwise None."""
    # Replace each string and comment by "_", so that only the syntax is counted. `count` bounds the
    # work, and allows a quoted key for each value. Each value has an equals sign or a comma.
    bare, replaced_count = QUOTED.subn("_", text, count=2 * MAX_VALUES)
    if replaced_count == 2 * MAX_VALUES or sum(map(bare.count, "=,")) > MAX_VALUES:
        return f"has more than {MAX_VALUES:,} values, which is the limit", CHECK_FILE
    dots = KEY_DOT.subn("", bare, count=MAX_TABLES + 1)[1]  # each dot in a key opens a table
    opening = bare.count("[") + bare.count("{")
    closing = bare.count("]") + bare.count("}")
    if dots + max(opening, closing) > MAX_TABLES:
        return f"has more than {MAX_TABLES:,} tables and lists, which is the limit", CHECK_FILE
    depth_changes = (1 if bracket in "[{" else -1 for bracket in BRACKET.findall(bare))
    if max(itertools.accumulate(depth_changes), default=0) > MAX_LEVELS or DEEP_KEY.search(bare):
        return TOO_DEEP, "use fewer brackets and dots in keys"
    if LONG_WORD.search(bare):
        message = f"has a number or key of more than {MAX_WORD} characters, which is the limit"
        return message, "put texts in quotes"
    return None


def _problem(text: str, error: str, source: str) -> Problem:
    """Turn tomllib's error into a Problem, with a remedy for known kinds of mistakes."""
    match = LINE.search(error)
    lines = text.split("\n", int(match[1])) if match else []
    number = min(int(match[1]), len(lines)) if match else 0  # of the error's line, from 1
    line = lines[number - 1] if number else ""
    if entry := ENTRY.fullmatch(line):
        # The full key begins with the nearest section header above that line, if there is one.
        sections = filter(None, map(SECTION.match, filter(None, reversed(lines[:number]))))
        section = [header[1].strip() for header in itertools.islice(sections, 1)]
        key = ".".join([*section, entry[1].strip()])
        where = f"{source}:{number}"
        if comma := DECIMAL_COMMA.fullmatch(entry[2]):
            return Problem(where, key, f"write {comma[1]}.{comma[2]} with a point")
        if any(mark in entry[2] for mark in TYPOGRAPHIC):
            return Problem(where, key, 'write straight quotes: "…"')
        if BAD_ESCAPE.match(error):
            return Problem(where, key, "put a text with backslashes in single quotes: 'C:\\data'")
    return Problem(source, "", f"is not valid TOML: {error}")
