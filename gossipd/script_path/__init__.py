"""Lets a training script import gossipd in a Python environment in which it is not installed.

Each launcher puts this folder on the script's PYTHONPATH, which wrappers and torchrun pass on. Its
only module, `gossipd.py`, stands in for the package. The folder that holds the package itself will
not do: in an installation, it has all of gossipd's dependencies, which would hide the script's own.

Rules kept here:
- the folder comes last, so the user's own PYTHONPATH can still name another gossipd;
- it comes before the environment's packages, so an older gossipd there is not used;
- what a script needs for `attach`, `config`, `part` and `split` imports only PyTorch and the
  standard library, on every system.
"""

from __future__ import annotations

import os

FOLDER = os.path.dirname(os.path.abspath(__file__))


def script_path_variables() -> dict[str, str]:
    """Return the environment variables with which any Python imports this gossipd."""
    inherited = os.environ.get("PYTHONPATH", "")
    entries = inherited.split(os.pathsep) if inherited else []
    if FOLDER not in entries:
        entries.append(FOLDER)
    return {"PYTHONPATH": os.pathsep.join(entries)}
