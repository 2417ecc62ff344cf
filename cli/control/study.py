"""Start a program of the learner on the models that the daemon has written into a folder."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from gossipd.client import REFUSED, ControlError


def study(module: str, folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run `python -m MODULE FOLDER ARGUMENTS`, in a process of its own, because it loads the
    library torch. The code that a job brings along is kept from the machine there. Raises
    ControlError if this machine confines it less than the daemon's, for which it was approved."""
    from learner.sandbox.confinement import Reach, environment, not_prevented, program, with_home

    about = json.loads((folder / "about.json").read_text())
    found, here = about.get("reach"), not_prevented()
    if found and (more := [gap for gap in here if gap not in about.get("not_prevented", here)]):
        raise ControlError(
            REFUSED,
            f"the job brings code, and this machine cannot keep it from {' and '.join(more)};"
            " run this command on the daemon's machine",
        )
    given = None if found is None else Reach(**{key: tuple(value) for key, value in found.items()})
    with with_home(given) as reach:
        return subprocess.run(
            [*program(module, reach), str(folder), *arguments],
            env=environment(reach),
            stdin=subprocess.DEVNULL,  # a job's code must not get the terminal
            capture_output=True,
            text=True,
        )
