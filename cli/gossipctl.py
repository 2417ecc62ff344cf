"""The entry point of `gossipctl`, whose commands in `cli.control` control a running daemon."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Sequence

from cli.arguments import ShowVersion, complete, is_completing
from cli.control.command import OLDER, RESTART, Arguments, Commands, Run
from cli.control.parser import ProgramParser
from cli.printable import accept_all_text, printable_lines
from cli.subjects import GOSSIPCTL, declare_commands
from gossipd.client import ControlError, Target, locate
from gossipd.launch import NO_STUDY, has_study
from gossipd.system import signals


def main(argv: list[str] | None = None) -> int:
    """Run the program. Returns its exit code."""
    accept_all_text()
    # Turn SIGTERM into an exception, so that unfinished and temporary files are deleted.
    signals.on_termination(lambda number: sys.exit(128 + number))
    return signals.run_until_output_closes(lambda: _run(sys.argv[1:] if argv is None else argv))


def _run(words: Sequence[str]) -> int:
    """Run the command in `words`, and print its error, if any. Returns the exit code."""
    # The shell also runs this program for tab completion. That needs all commands declared, and
    # `complete` then prints the completions and exits.
    command_parser = parser(() if is_completing() else words)
    complete(command_parser)
    arguments = command_parser.parse_args(words)
    try:
        run: Run = arguments.run
        run(_target(arguments), arguments)
    except ControlError as error:
        if arguments.json:
            print(json.dumps({"error": _described(error)}))
        print(f"gossipctl: {printable_lines(str(error))}", file=sys.stderr)
        # An unknown method means an older daemon, or a missing package `gossipd_study`. But in
        # `gossipctl rpc`, the only command with an argument "method", it may be the user's typo.
        if _is_unknown_to_daemon(error) and "method" not in arguments:
            cause = f"{OLDER}; {RESTART}" if has_study() else NO_STUDY
            print(f"  {cause}", file=sys.stderr)
        return error.exit_code
    except KeyboardInterrupt:
        return 130  # 128 + SIGINT, as shells report Ctrl-C
    return 0


def parser(words: Sequence[str] = ()) -> argparse.ArgumentParser:
    """Build the command line parser. If `words` name a command, only that command is declared."""
    top = ProgramParser(
        prog="gossipctl",
        description="Control a running gossipd daemon.",
        epilog="Exit codes: 0 success; 1 the daemon returned an error, or a check found a problem;"
        " 2 wrong usage; 3 the daemon is unreachable or has too many connections; 4 access denied,"
        " or untrusted certificate; 5 timeout; 130 Ctrl-C; 143 SIGTERM. With --json, errors are"
        " JSON too.",
    )
    top.add_argument("--version", action=ShowVersion)
    top.add_argument("--json", action="store_true", help="print JSON")
    top.add_argument("--data-dir", help="the daemon's data directory ($GOSSIPD_DATA_DIR)")
    top.add_argument("--socket", help="the daemon's control socket ($GOSSIPD_SOCKET)")
    top.add_argument(
        "--url", help="connect over TCP: http://127.0.0.1:PORT or https://HOST:PORT ($GOSSIPD_URL)"
    )
    top.add_argument("--token-file", help="file with the token for --url ($GOSSIPD_TOKEN_FILE)")
    top.add_argument("--ca-file", help="PEM file with certificates to trust ($GOSSIPD_CA_FILE)")
    top.add_argument(
        "--timeout", type=float, help="seconds; default: 30 ($GOSSIPD_TIMEOUT), none for wait"
    )
    top.add_argument(
        "--job", metavar="NAME", help="the job that the command is about, if the network has"
        " several; default: the one that this peer trains ($GOSSIPD_JOB)",
    )  # fmt: skip
    declare_commands(GOSSIPCTL, Commands(top), words)
    return top


def _described(error: ControlError) -> dict[str, object]:
    """Convert an error for --json. Add its wording and its form field on the page, if any."""
    from gossipd.messages import Message  # imported here: --help should not wait for dataclasses

    described = {"message": str(error), "exit_code": error.exit_code, "data": error.data}
    message = Message.of(error).for_page()
    if str(message) != str(error) or message.field:
        described |= {"page": str(message), "field": message.field}
    return described


def _is_unknown_to_daemon(error: ControlError) -> bool:
    """Return whether the daemon has refused the call's method or parameters as unknown."""
    kind = error.data.get("kind") if isinstance(error.data, dict) else None
    return kind in ("method_not_found", "invalid_params")


def _target(arguments: Arguments) -> Target:
    return locate(
        data_dir=arguments.data_dir,
        socket_path=arguments.socket,
        url=arguments.url,
        token_file=arguments.token_file,
        ca_file=arguments.ca_file,
        timeout_s=arguments.timeout,
        job=arguments.job,
    )


if __name__ == "__main__":
    sys.exit(main())
