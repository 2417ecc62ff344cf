"""Escapes text from other peers before it is printed or logged, and keeps `print` from failing.

Names, addresses and reasons come from other machines and could contain terminal escape sequences,
line breaks that imitate gossipd's own messages, or characters that hide text. The daemon stores
such text unchanged. The log and both programs escape it for output. JSON output is ASCII and needs
no escaping.
"""

from __future__ import annotations

import codecs
import io
import sys

from gossipd.printable import printable, printable_answer, printable_lines, unescaped
from gossipd.system.console import prepare_streams

__all__ = ["accept_all_text", "printable", "printable_answer", "printable_lines"]

# ASCII replacements for the special characters in gossipd's own messages.
IN_ASCII = {
    "…": "...", "–": "-", "−": "-", "±": "+-", "≤": "<=", "≥": ">=", "ε": "epsilon", "δ": "delta",
}  # fmt: skip


def accept_all_text() -> None:
    r"""Make standard output and standard error replace characters that their encoding lacks,
    instead of raising an error: "café" becomes caf\xe9.
    """
    prepare_streams()
    codecs.register_error("gossipd", _in_ascii)
    for stream in map(unescaped, (sys.stdout, sys.stderr)):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="gossipd")


def _in_ascii(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeEncodeError)
    lacking = error.object[error.start : error.end]
    escaped = "".join(IN_ASCII.get(c) or ascii(c)[1:-1] for c in lacking)
    return escaped, error.end
