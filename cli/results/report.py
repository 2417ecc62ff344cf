"""A run in one file, for a paper, a colleague or the archive: gossipctl report."""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Any

from cli.control.command import Arguments, Commands, chosen_run, present, takes_run
from cli.tables import size
from cli.whole_files import written
from gossipd.client import USAGE, ControlError, Target


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    command = commands.add(
        "report", "write a page on a run: who trained what, how, with which result", _report,
        "gossipctl report", "gossipctl report 3-0123456789abcdef --markdown",
        "gossipctl report --markdown --output - | less",
    )  # fmt: skip
    takes_run(command)
    command.add_argument("--markdown", action="store_true", help="write Markdown, not HTML")
    command.add_argument(
        "--output", metavar="FILE", help="default: report-RUN.html or .md; -: standard output"
    )


def _report(target: Target, arguments: Arguments) -> None:
    # Imported here: other commands do not need them.
    from cli.report import markdown, page
    from cli.report.content import report
    from cli.report.facts import gather

    def write() -> dict[str, Any]:
        facts = gather(target, **chosen_run(arguments))
        text = (markdown if arguments.markdown else page).write(report(facts, time.time()))
        if arguments.output == "-":
            return {"text": text}
        ending = "md" if arguments.markdown else "html"
        path = Path(arguments.output or f"report-{facts.run}.{ending}").absolute()
        try:
            with written(path) as file:
                file.write(text.encode())
        except OSError as error:
            reason = error.strerror or error
            raise ControlError(USAGE, f"cannot write {path}: {reason}; choose --output") from None
        return {"file": str(path), "size_bytes": len(text.encode())}

    if arguments.output == "-" and not arguments.json:
        sys.stdout.write(write()["text"])
        return
    present(write, shown, arguments, doing="collecting")


def shown(answer: dict[str, Any]) -> str:
    """`gossipctl report`."""
    return f"{answer['file']} ({size(answer['size_bytes'])})"
