"""The entry point of `gossipd`, whose commands are in `cli.peer` and `cli.local`."""

from __future__ import annotations

import argparse
import os
import runpy
import sys
from collections.abc import Sequence

from cli.arguments import SectionedParser, ShowVersion, complete, is_completing
from cli.printable import accept_all_text
from cli.subjects import GOSSIPD, declare_commands
from gossipd.launch import module_command
from gossipd.printable import escape_output


def main(argv: list[str] | None = None) -> int:
    """Run the program. Returns its exit code."""
    accept_all_text()
    words = sys.argv[1:] if argv is None else argv
    if words[:1] == ["lab"]:
        _become_lab(words[1:])
        return 0
    command_parser = parser(() if is_completing() else words[:1])
    complete(command_parser)
    arguments = command_parser.parse_args(words, argparse.Namespace(words=words))
    escape_output()

    from learner.schema import SchemaError  # after --help, which should not wait for it

    try:
        return int(arguments.run(arguments))
    except SchemaError as error:
        for problem in error.problems:
            print(f"gossipd: {problem}", file=sys.stderr)
        return 2


def parser(words: Sequence[str] = ()) -> argparse.ArgumentParser:
    """Build the command line parser. If `words` name a command, only that command is declared."""
    top = SectionedParser(
        prog="gossipd", description="Train PyTorch models together without a server."
    )
    top.add_argument("--version", action=ShowVersion)
    commands = top.add_subparsers(metavar="COMMAND", required=True)
    declare_commands(GOSSIPD, commands, words)
    return top


def _become_lab(arguments: list[str]) -> None:
    """Replace this process by the laboratory, so that gossipd itself never loads PyTorch."""
    if not arguments or not {"-h", "--help"}.isdisjoint(arguments):
        # The help needs no PyTorch, so this process prints it, which is faster, and then exits.
        sys.argv = ["gossipd lab", *(arguments or ["--help"])]
        runpy.run_module("learner.experiments", run_name="__main__")
    from gossipd.system.processes import replace_process
    from learner.protocol.libraries import NO_TORCH, lacks_torch

    if lacks_torch():
        sys.exit(f"gossipd: {NO_TORCH}")
    program = module_command("learner.experiments")
    # `accept_all_text` has no effect in the new program. There, this variable keeps `print` from
    # failing on characters that the output's encoding lacks.
    output = {"PYTHONIOENCODING": f"{sys.stdout.encoding}:backslashreplace"}
    replace_process([*program, *arguments], {**os.environ, **output})


if __name__ == "__main__":
    sys.exit(main())
