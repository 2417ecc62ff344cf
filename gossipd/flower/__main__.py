"""`python -m gossipd.flower FOLDER` trains the Flower app in FOLDER as a peer.

`gossipd run FOLDER` and `gossipd local FOLDER` start this command. To the daemon, it looks like any
script.
"""

from __future__ import annotations

import argparse
import importlib.util
import sys
from collections.abc import Sequence
from pathlib import Path

from gossipd.flower.folder import NoFlowerApp, read_folder
from gossipd.flower.node_config import parse_node_config
from gossipd.flower.protections import DIFFERENTIAL_PRIVACY, SECURE_AGGREGATION
from gossipd.script.protocol import NotRunning, Refused, WrongFlag
from gossipd.script.terminal import say


def main(words: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit code. An error of the app keeps its traceback."""
    parser = _parser()
    arguments = parser.parse_args(words)
    if arguments.run_config is not None:
        parser.error("in place of --run-config, write --set KEY=VALUE before the folder")
    try:
        node_config = parse_node_config(" ".join(arguments.node_config))
    except ValueError as error:
        parser.error(f"--node-config: {error}")
    try:
        folder = read_folder(arguments.folder)
    except NoFlowerApp as error:
        parser.error(f"{arguments.folder}: {error}")
    if importlib.util.find_spec("flwr") is None:
        say(f"a Flower app needs Flower; install it: {sys.executable} -m pip install flwr")
        return 1

    from gossipd.flower.app import run_app

    try:
        run_app(folder, node_config=node_config, waived=arguments.waive, corrects=arguments.correct)
    except WrongFlag:
        raise  # Uncaught, this error prints its message, and exits with the code for wrong usage.
    except (NotRunning, Refused) as error:
        say(str(error))
        return 1
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m gossipd.flower",
        description="Train a Flower app without a server (gossipd manual flower).",
    )
    add = parser.add_argument
    add("folder", type=Path, help="the app's folder, with its pyproject.toml")
    add(
        "--node-config",
        action="append",
        default=[],
        metavar="'KEY=VALUE …'",
        help="this owner's node config, such as dataset-path=./scans; repeatable",
    )
    add("--correct", action="store_true", help="correct the gradients (scaffold); default: FedAvg")
    add(
        "--waive",
        action="append",
        default=[],
        choices=(SECURE_AGGREGATION, DIFFERENTIAL_PRIVACY),
        help="train without this protection, which the app asks for; repeatable",
    )
    # An option of `flwr run`, accepted only to refuse it.
    add("--run-config", help=argparse.SUPPRESS)
    return parser


if __name__ == "__main__":
    sys.exit(main())
