"""The argument parser of gossipctl.

It differs from argparse's in that global flags such as --json may also come after the command.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable
from typing import Any

from cli.arguments import SectionedParser
from cli.subjects import GOSSIPCTL


class ProgramParser(SectionedParser):
    """The parser of the whole command line."""

    subjects = GOSSIPCTL
    options_title = "options, before or after the command"

    def parse_args(self, args: Iterable[str] | None = None, namespace: Any = None) -> Any:
        with_value = [action for action in self._actions if action.nargs is None]
        flags = [flag for action in with_value for flag in action.option_strings]
        words = _global_flags_first(sys.argv[1:] if args is None else args, flags)
        return super().parse_args(words, namespace)


def _global_flags_first(words: Iterable[str], with_value: Collection[str]) -> list[str]:
    """Move the global flags to the front of the command line, in their order. Abbreviated flags are
    not moved. `with_value` names the global flags that take a value.

    The alternative, declaring the global flags in each command, would make abbreviations of the
    command's own flags ambiguous, as in `invite --u`.
    """
    front: list[str] = []
    rest: list[str] = []
    remaining = iter(words)
    for word in remaining:
        # `gossipctl compare SCRIPT …` passes everything after the script's name to the script. That
        # name is the first word after "compare" that is neither a flag nor a flag's value.
        is_value = bool(rest) and rest[-1].startswith("--") and "=" not in rest[-1]
        is_script = rest[:1] == ["compare"] and not word.startswith("-") and not is_value
        if word == "--" or is_script:
            rest += [word, *remaining]
        elif word in with_value:
            value = next(remaining, None)
            if value is None:
                return [word]  # argparse says that its value is missing
            front += [word, value]
        elif word in ("--json", "--version") or word.partition("=")[0] in with_value:
            front.append(word)
        else:
            rest.append(word)
    return front + rest
