"""Start a program of the learner on the models that the daemon has written into a folder."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path


def study(module: str, folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run `python -m MODULE FOLDER ARGUMENTS`, in a process of its own, because it loads the
    library torch. The code that a job brings along is kept from the machine there."""
    from learner.protocol.confinement import Reach, environment, program, with_home

    found = json.loads((folder / "about.json").read_text()).get("reach")
    given = None if found is None else Reach(**{key: tuple(value) for key, value in found.items()})
    with with_home(given) as reach:
        return subprocess.run(
            [*program(module, reach), str(folder), *arguments],
            env=environment(reach),
            stdin=subprocess.DEVNULL,  # a job's code must not get the terminal
            capture_output=True,
            text=True,
        )
