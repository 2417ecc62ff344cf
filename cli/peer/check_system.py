"""Declares the command `gossipd check-system`, which `cli.local.system_checks` carries out."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Any

from cli.arguments import described


def add_commands(commands: Any) -> None:
    """Declare the command."""
    about = described(
        "try files, locks, processes and two daemons on this machine, and print a report",
        "gossipd check-system",
    )
    command = commands.add_parser("check-system", **about)
    command.add_argument(
        "--folder", type=Path, help="try this folder's drive; default: that of the data directory"
    )
    command.set_defaults(run=_check)


def _check(arguments: argparse.Namespace) -> int:
    from cli.local.system_checks import check_system  # here: --help should not wait for it

    return check_system(arguments.folder)
