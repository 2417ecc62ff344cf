"""Reads a job file (TOML) for the commands that submit a job.

gossipctl reads the file itself, because the daemon may not see this user's files.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from cli.arguments import warn_of_empty_job
from gossipd.client import USAGE, ControlError


def job_in(path: Path) -> dict[str, Any]:
    """Read a job file, and return it as parameters for `job.submit`: its text, or the parsed job.
    Raises ControlError.
    """
    from learner.job.toml_files import read_text  # imported here: few commands need it
    from learner.schema import SchemaError

    try:
        text = read_text(path)
    except (OSError, SchemaError) as error:
        raise ControlError(USAGE, f"cannot read the job: {error}") from None
    if not any(line.partition("#")[0].strip() for line in text.splitlines()):
        warn_of_empty_job(path)
    # Parse the job here if it may refer to another file: a graph (`gossip.network`), Python code or
    # a base. A base is pinned here too: its download may take longer than an API call may, and may
    # need this user's token.
    if "network" in text or ".py:" in text or re.search(r"""\bbase["']?\s*=""", text):
        try:
            return {"job": changes_in(path)}
        except SchemaError as error:
            raise ControlError(USAGE, f"cannot read the job: {error}") from None
    return {"toml": text}


def changes_in(path: Path) -> dict[str, Any]:
    """Return the table of a job file, with the files that it refers to. Raises SchemaError."""
    from learner.job.reading import checked_changes, read_table  # few commands need them
    from learner.schema import Problem, SchemaError

    try:
        return checked_changes(read_table(path), source=str(path))
    except OSError as error:
        raise SchemaError([Problem(str(path), "", f"cannot be read: {error}")]) from None
