"""Runs a Python module in the sandbox, with access only to the files that it needs.

`confinement.program` builds the command: `python -m learner.sandbox.confined REACH MODULE …`. REACH
is a `Reach` as JSON. Further arguments go to the module.
"""

from __future__ import annotations

import json
import sys

from gossipd.launch import run_module
from learner.sandbox.confinement import Reach, confine


def main() -> None:
    """Confine this process, and then run the module in it."""
    reach, module = sys.argv[1:3]
    confine(Reach(**{name: tuple(paths) for name, paths in json.loads(reach).items()}))
    del sys.argv[:2]
    run_module(module)


if __name__ == "__main__":
    main()
