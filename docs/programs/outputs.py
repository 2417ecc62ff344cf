"""Run the commands of the README and the manual, and renew the output that the pages show.

    python -m docs.programs.outputs [guide] [PAGE.md …]

In a block of the kind `console`, a command begins with "$ ", and the lines below it are its output.
A command without such lines stays without them. A last line "…" stands for omitted lines, and as
many lines are shown as before. A daemon's log is left out.
"""

from __future__ import annotations

import re
import sys
import textwrap
from pathlib import Path
from tempfile import TemporaryDirectory

from cli.local.daemons import interrupt_on_sigterm
from tests.system.documents import DOCUMENTS, PAGES, follow, joined, text_of

COMMAND_AND_OUTPUT = re.compile(r"^(\$ (?:.*\\\n)*.*\n)((?:(?!\$ |```).*\n)*)", re.MULTILINE)
SECRET = re.compile(r"(gossipd-(?:ticket|relay)-\S{12})\S+")
LOG_LINE = re.compile(r'^\{"time": .*\n', re.MULTILINE)
OMITTED = "…"
WIDTH = 110  # longer lines are wrapped, except those of tables


def main() -> None:
    """Renew the named pages, or all."""
    interrupt_on_sigterm()
    for document in sys.argv[1:] or DOCUMENTS:
        text = text_of(document)
        if not COMMAND_AND_OUTPUT.search(text):
            continue
        print(document, flush=True)
        with TemporaryDirectory() as folder:
            outputs = follow(text, Path(folder))
        for name in DOCUMENTS[document]:
            renewed = with_outputs(PAGES[name].read_text("utf-8"), outputs)
            PAGES[name].write_text(renewed.replace(folder, "~/gossipd"), "utf-8")


def with_outputs(text: str, outputs: dict[str, list[str]]) -> str:
    """Put the outputs into a page. A command has one for each time that it was run."""

    def renewed(match: re.Match[str]) -> str:
        command = joined(match[1]).removeprefix("$ ").strip()
        if command not in outputs:
            return match[0]
        lines = excerpt(outputs[command].pop(0), like=match[2].splitlines())
        return match[1] + "".join(f"{line}\n" for line in lines)

    return COMMAND_AND_OUTPUT.sub(renewed, text)


def excerpt(output: str, *, like: list[str]) -> list[str]:
    """Return as much of an output as the page has shown of the one before."""
    if not like:
        return []
    lines = []
    for line in SECRET.sub(rf"\1{OMITTED}", LOG_LINE.sub("", output)).splitlines():
        if line and "  " not in line:
            lines += textwrap.wrap(line, WIDTH, break_on_hyphens=False)
        else:
            lines.append(line.rstrip())
    count = len(like) - 1
    if len(lines) > count and like[-1] == OMITTED:
        return [*lines[:count], OMITTED]
    return lines


if __name__ == "__main__":
    main()
