"""Builds the command line with which a launcher runs a script or a Flower app's folder."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path


def is_script(path: Path) -> bool:
    """Whether a path names a script or an app's folder, rather than a job file or a program."""
    return path.suffix == ".py" or path.is_dir()


def script_command(path: Path, arguments: Sequence[str]) -> tuple[str, ...] | None:
    """Return the command for a .py file or a Flower app's folder, and None for anything else.
    Raises SchemaError for a folder that is no Flower app."""
    if not is_script(path):
        return None
    if not path.is_dir():
        return (sys.executable, str(path), *arguments)

    # --help should not wait for these imports.
    from gossipd.flower.folder import NoFlowerApp, read_folder
    from learner.schema import Problem, SchemaError

    try:
        read_folder(path)
    except NoFlowerApp as error:
        raise SchemaError([Problem("command line", str(path), error.finding, error.hint)]) from None
    return (sys.executable, "-m", "gossipd.flower", str(path), *arguments)
