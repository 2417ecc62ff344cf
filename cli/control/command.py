"""Declares gossipctl's commands, and prints the daemon's answers."""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Callable
from typing import Any, TypeVar

from cli.arguments import described
from cli.control import run_names
from cli.printable import printable_answer
from cli.tables import number, pairs
from cli.terminal import elapsed
from gossipd.client import MAX_TIMEOUT_S, REFUSED, ControlError, Target, call

SHORT = 8  # how many characters of an id are shown
OLDER = "the running daemon is older than this gossipctl"
RESTART = "restart it, so that it uses the installed version"

Arguments = argparse.Namespace
Run = Callable[[Target, Arguments], None]
Answer = TypeVar("Answer")
View = Callable[[Answer], str]


class Commands:
    """A list of commands, of gossipctl or of a command with subcommands."""

    def __init__(
        self,
        parser: argparse.ArgumentParser,
        placeholder: str = "COMMAND",
        *,
        required: bool = True,
    ) -> None:
        self._parsers = parser.add_subparsers(metavar=placeholder, required=required)

    def add(self, name: str, help: str, run: Run, *examples: str) -> argparse.ArgumentParser:
        """Declare a command; `examples` are shown below its options."""
        command = self._parsers.add_parser(name, **described(help, *examples))
        command.set_defaults(run=run)
        # --json is accepted before and after the command. SUPPRESS keeps the value from before it.
        command.add_argument(
            "--json", action="store_true", default=argparse.SUPPRESS, help="print JSON"
        )
        assert isinstance(command, argparse.ArgumentParser)
        return command

    def group(self, name: str, help: str, run: Run | None = None, *examples: str) -> Commands:
        """Declare a command that has subcommands, and return their list. If the user names no
        subcommand, `run` is called; without `run`, a subcommand is required.
        """
        if run is None:
            parser = self._parsers.add_parser(name, help=help, description=help)
            return Commands(parser, "ACTION")
        return Commands(self.add(name, help, run, *examples), "ACTION", required=False)


def takes_run(command: argparse.ArgumentParser) -> None:
    """Add the optional argument RUN: a run's number, name or id.

    The command must be made with `shows` or wrapped in `finding_run`; both convert RUN to an id.
    """
    # RUN is stored as `arguments.earlier`, because `arguments.run` is the command's function.
    command.add_argument("earlier", nargs="?", metavar="RUN", help=run_names.HELP)


def chosen_run(arguments: Arguments) -> dict[str, str]:
    """Return the parameter `run` for an API method if the user gave a RUN."""
    run = getattr(arguments, "earlier", None)
    return {"run": run} if run else {}


def watchable(command: argparse.ArgumentParser) -> None:
    """Add the flag --watch, with which `present` repeats the command."""
    command.add_argument(
        "--watch",
        type=_period,
        nargs="?",
        const=2.0,
        metavar="S",
        help="repeat every S seconds (default: 2)",
    )


def _period(text: str) -> float:
    seconds = float(text)
    if not 0 < seconds <= MAX_TIMEOUT_S:
        raise argparse.ArgumentTypeError(f"{text} is not a valid number of seconds")
    return seconds


def shows(method: str, view: View[Any], *parameters: str, doing: str = "waiting") -> Run:
    """Make a command that calls the API's `method`, and prints the answer with `view`.

    `parameters` name the command's arguments that are passed to the method. The RUN of `takes_run`
    is passed too. `doing` is as in `present`.
    """

    def run(target: Target, arguments: Arguments) -> None:
        params = {name: getattr(arguments, name) for name in parameters} | chosen_run(arguments)
        present(lambda: call(target, method, params), view, arguments, doing=doing)

    return run_names.finding_run(run)


def patient(target: Target, arguments: Arguments) -> Target:
    """Allow the longest timeout, unless the user has set one. This is for a method that writes or
    reads a whole model before it answers, which takes minutes for a large one."""
    return target._replace(timeout_s=arguments.timeout or MAX_TIMEOUT_S)


def present(
    ask: Callable[[], Answer], view: View[Answer], arguments: Arguments, *, doing: str = "waiting"
) -> None:
    """Call `ask` and print its answer with `view`: once, or repeatedly with --watch.

    While `ask` runs, a terminal shows the word `doing` and the elapsed time.
    """
    period = getattr(arguments, "watch", None)
    while True:
        with elapsed(doing):
            answer = ask()
        shown = text(answer, view, arguments, indent=None if period else 2)
        if period and not arguments.json and sys.stdout.isatty():
            shown = "\x1b[H\x1b[2J" + shown  # clears the terminal first
        print(shown, flush=True)
        if not period:
            return
        time.sleep(period)


def text(
    answer: Answer, view: View[Answer], arguments: Arguments, *, indent: int | None = None
) -> str:
    """Format an answer as JSON (with --json), or else with `view`. Raises ControlError if the
    answer lacks a key that the view needs, which happens with an older daemon.
    """
    if arguments.json:
        return json.dumps(answer, indent=indent)
    try:
        return view(printable_answer(answer))
    except KeyError as missing:
        message = f"{OLDER}, and its answer has no {missing}; {RESTART}, or use --json"
        raise ControlError(REFUSED, message) from None


def plain(answer: Any) -> str:
    """The default view: one line for each field of the answer."""
    if isinstance(answer, dict):
        return pairs([(key.replace("_", " "), short(value)) for key, value in answer.items()])
    return str(answer)


def short(value: Any) -> Any:
    """Round a float for display, and return any other value as it is."""
    return number(value) if isinstance(value, float) else value
