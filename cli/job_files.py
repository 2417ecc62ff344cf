"""Read a job file for the daemon, which may not see the files of this user."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from gossipd.client import USAGE, ControlError


def job_in(path: Path) -> dict[str, Any]:
    """The job in a file, as an argument of job.submit. Raises ControlError."""
    from learner.job.toml_files import read_text  # imported here: few commands need it
    from learner.schema import SchemaError

    try:
        text = read_text(path)
    except (OSError, SchemaError) as error:
        raise ControlError(USAGE, f"cannot read the job: {error}") from None
    # These files are on this machine, so read them here. A base is pinned here, too: its download
    # may take longer than a call, and need this user's token.
    if "network" in text or ".py:" in text or re.search(r"""\bbase["']?\s*=""", text):
        return {"job": _read_job(path)}
    return {"toml": text}


def _read_job(path: Path) -> dict[str, Any]:
    from learner.job.reading import read_table, with_pin  # imported here: few commands need it
    from learner.schema import SchemaError

    try:
        return with_pin(read_table(path), source=str(path))
    except (OSError, SchemaError) as error:
        raise ControlError(USAGE, f"cannot read the job: {error}") from None
