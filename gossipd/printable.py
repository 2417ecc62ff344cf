"""Keep text from files and other peers from controlling a terminal.

Table cells, file names and jobs may contain escape sequences, or characters that hide or reverse
text. `printable` escapes these. A program that prints such text in many places calls
`escape_output` once instead. It then writes its own escape sequences, such as those of a progress
line, to `unescaped(stream)`.
"""

from __future__ import annotations

import re
import sys
import traceback
from collections.abc import Iterable
from typing import Any, TextIO, TypeVar, cast

Answer = TypeVar("Answer")

BETWEEN_SPACING = re.compile(r"[^\n\t]+")


def printable(text: str) -> str:
    r"""The text with all control and invisible characters escaped: \x1b, \n, \u202e."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def printable_lines(text: str) -> str:
    """Like `printable`, for several lines. All lines after the first are indented, so that they do
    not look like separate messages."""
    return "\n  ".join(map(printable, text.split("\n")))


def escape_output() -> None:
    """From now on, escape everything that is written to standard output and standard error, except
    line ends and tabs.
    """
    sys.stdout = escaping(sys.stdout)
    sys.stderr = escaping(sys.stderr)
    sys.excepthook = traceback.print_exception  # without the colours of Python 3.13


def escaping(stream: TextIO | None) -> TextIO:
    """Wrap a stream so that all text except line ends and tabs is escaped. None stays None; Python
    uses it for an output that was closed at the program's start.
    """
    return cast("TextIO", stream and _Escaping(unescaped(stream)))


def unescaped(stream: TextIO) -> TextIO:
    """Return the original stream behind a result of `escaping`, and any other stream as it is."""
    return stream.below if isinstance(stream, _Escaping) else stream


class _Escaping:
    def __init__(self, below: TextIO) -> None:
        self.below = below

    def write(self, text: str) -> int:
        self.below.write(BETWEEN_SPACING.sub(lambda match: printable(match[0]), text))
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        self.write("".join(lines))

    def __getattr__(self, name: str) -> Any:
        return getattr(self.below, name)


def printable_answer(answer: Answer) -> Answer:
    """`printable` for all text in a JSON value."""
    return cast("Answer", _printable_json(answer))


def _printable_json(answer: object) -> object:
    match answer:
        case str():
            return printable(answer)
        case list():
            return [_printable_json(item) for item in answer]
        case dict():
            return {printable(key): _printable_json(value) for key, value in answer.items()}
        case _:
            return answer
