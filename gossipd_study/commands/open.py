"""`gossipd open`: open the daemon's page, and start the daemon in the background if none runs."""

from __future__ import annotations

import argparse
import json
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.arguments import described
from cli.peer import start
from cli.printable import printable_lines
from gossipd.client import ControlError, Target, call
from gossipd.system import shell

if TYPE_CHECKING:
    from daemon.config.settings import Config
    from gossipd.api.tokens import DashboardLink


def add_commands(commands: Any) -> None:
    """Declare the command."""
    about = described(
        "open your site's page in the browser; starts the daemon in the background if none runs",
        "gossipd open",
        "gossipd open --no-browser --port 7500",
    )
    command = commands.add_parser("open", **about)
    command.set_defaults(run=_open)
    _add_own_flags(command)
    start.add_flags(command.add_argument_group("as for gossipd start"))


def _add_own_flags(parser: argparse.ArgumentParser) -> argparse.ArgumentParser:
    parser.add_argument("--no-browser", action="store_true", help="only print the page's address")
    parser.add_argument("--port", type=int, default=0, help="of the page, for an SSH tunnel")
    return parser


def _open(arguments: argparse.Namespace) -> int:
    from gossipd.starting import is_running
    from gossipd_study.commands.dashboard import link, opens_browser

    recalled = start.recalled(arguments)
    config = recalled.config
    target = Target(config.control_socket)
    _, flags = _add_own_flags(argparse.ArgumentParser()).parse_known_args(arguments.words[1:])
    try:
        if not is_running(target):
            for warning in recalled.warnings:
                print(f"gossipd: {printable_lines(warning)}", file=sys.stderr)
            _start_daemon(config, flags)
        elif unused := _unused(flags):
            print(f"gossipd runs already. To use {unused}, stop it first.", file=sys.stderr)
        answer = _home_link(target, config, arguments)
    except ControlError as error:
        print(f"gossipd: {printable_lines(str(error))}", file=sys.stderr)
        return error.exit_code
    except KeyboardInterrupt:
        return 130
    if arguments.json:
        print(json.dumps(answer))
        return 0
    print("gossipd runs until you stop it on its page. You can close this terminal.")
    if not arguments.no_browser and opens_browser(answer["url"]):
        print("If the page does not appear, ", end="")
    print(link(answer))
    return 0


def _home_link(target: Target, config: Config, arguments: argparse.Namespace) -> DashboardLink:
    """Make a link with access to the home page. Raises ControlError.

    It leads there if the user has several data directories and has named none."""
    from gossipd.system.users import browser_user
    from gossipd_study.home.directories import data_directories, register

    has_several = False
    try:
        register(config.data_dir)
        has_several = len(data_directories()) > 1
    except OSError as error:
        print(f"gossipd: other studies' pages will not list this one: {error}", file=sys.stderr)
    params = {
        "port": arguments.port,
        "user": browser_user(),
        "command": _command_to_resume(config, arguments),
        "is_remote": bool(arguments.port or os.environ.get("SSH_CONNECTION")),
    }
    answer = call(target, "home.open", params)
    if has_several and not config.node.data_dir:
        answer["url"] = answer["url"].replace("#", "home.html#")
    return answer


def _command_to_resume(config: Config, arguments: argparse.Namespace) -> str:
    """Return what opens this page again from a new terminal, in any folder. It has no ticket."""
    import shutil  # imported here: --help should not wait for it

    words = [shutil.which("gossipd", path=Path(sys.executable).parent) or "gossipd", "open"]
    if config.node.data_dir:
        words += ["--data-dir", str(config.data_dir)]
    if arguments.port:
        words += ["--no-browser", "--port", str(arguments.port)]
    return shell.join(words)


def _unused(flags: list[str]) -> str:
    """The flags that have no effect on a daemon that runs."""
    names = {flag.partition("=")[0] for flag in flags if flag.startswith("--")}
    return ", ".join(sorted(names - {"--data-dir", "--json"}))


def _start_daemon(config: Config, flags: list[str]) -> None:
    """Return when a daemon answers. Raises ControlError with the reason if the new one ends."""
    # Imported here: --help should not wait for them.
    from gossipd.daemon_process import Lifetime, LogWarning, start_daemon
    from gossipd.starting import is_running

    def print_warnings(warnings: list[LogWarning]) -> None:  # joining may be tried for a minute
        for warning in warnings:
            print(printable_lines(str(warning)), file=sys.stderr)

    print(f"starting gossipd; its log is {config.background_log}", file=sys.stderr)
    try:
        start_daemon(config.data_dir, flags, Lifetime.DETACHED, on_waiting=print_warnings)
    except ControlError:
        if not is_running(Target(config.control_socket)):  # as after a second click on the icon
            raise
