"""The command `gossipd manual`, which shows a page of the installed manual."""

from __future__ import annotations

import argparse
import difflib
import sys
from typing import Any

from cli.arguments import described
from gossipd.system.signals import run_until_output_closes


def add_commands(commands: Any) -> None:
    """Declare the command."""
    about = described("read a page of the manual", "gossipd manual", "gossipd manual privacy")
    command = commands.add_parser("manual", **about)
    command.add_argument("page", nargs="?", default="", help="without it, list the pages")
    command.set_defaults(run=_manual)


def _manual(arguments: argparse.Namespace) -> int:
    return run_until_output_closes(lambda: _show(arguments))


def _show(arguments: argparse.Namespace) -> int:
    import pydoc  # imported here: --help should not wait for them

    from gossipd import manual

    name = arguments.page.lower()
    if file := manual.find(name):
        pydoc.pager(file.read_text("utf-8"))
        return 0
    name = name.removeprefix("docs/").rstrip("/")
    contents = manual.contents()
    in_folder = {
        part: titles
        for part, titles in contents.items()
        if any(page.startswith(f"{name}/") for page in titles)
    }
    if in_folder or name in ("", "index"):
        print(_table_of_contents(in_folder or contents))
        return 0
    known = [topic for page, file in manual.pages().items() for topic in (page, file.stem)]
    nearest = difflib.get_close_matches(name, known, n=1)
    remedy = f"Did you mean {nearest[0]!r}?" if nearest else "Choose one of the pages above."
    # The error comes last, because the list is longer than a terminal.
    print(_table_of_contents(contents), end="\n\n", file=sys.stderr)
    print(f"gossipd: there is no page {arguments.page!r}. {remedy}", file=sys.stderr)
    return 2


def _table_of_contents(contents: dict[str, dict[str, str]]) -> str:
    paragraphs = []
    for part, titles in contents.items():
        lines = [f"  {name:36}{title}" for name, title in titles.items()]
        paragraphs.append("\n".join([part, *lines]))
    return "\n\n".join(paragraphs)
