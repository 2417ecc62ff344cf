"""Runs an offered training script in the sandbox (`daemon.job.offers.command`).

    PYTHON -P launch.py learner.sandbox.script SANDBOX ARGUMENT…

PYTHON is the owner's interpreter, so that the sandbox admits its packages. SANDBOX is JSON with a
`Reach` and the variables that the daemon sets. The owner's variables come from this process's
environment, because other users can read a command line. The confined process then becomes
`PYTHON ARGUMENT…`, so that the script finds none of gossipd's modules loaded.
"""

from __future__ import annotations

import json
import os
import sys

from learner.sandbox.confinement import Reach, confine, environment


def main() -> None:
    """Confine this process, and replace it by the script."""
    sandbox = json.loads(sys.argv[1])
    reach = Reach(**{name: tuple(paths) for name, paths in sandbox["reach"].items()})
    variables = environment(reach) | sandbox["variables"]
    confine(reach, is_script=True)
    os.chdir(reach.write[0])
    os.execve(sys.executable, [sys.executable, *sys.argv[2:]], variables)


if __name__ == "__main__":
    main()
