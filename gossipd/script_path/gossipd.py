"""Replaces itself by the package `gossipd`, which is the folder above. See `__init__.py`.

Any version of Python 3 must be able to read this file, so that an old one gets the message below.
"""

import importlib.util
import os
import sys

OLDEST_PYTHON = (3, 11)


def _load_package() -> None:
    if sys.version_info < OLDEST_PYTHON:
        raise ImportError(
            f"gossipd needs Python 3.11 or newer, but {sys.executable} is {sys.version.split()[0]};"
            " run the script in an environment with a newer Python"
        )
    folder = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    spec = importlib.util.spec_from_file_location("gossipd", os.path.join(folder, "__init__.py"))
    assert spec is not None
    assert spec.loader is not None
    # An import gives what `sys.modules` has at its end.
    package = sys.modules["gossipd"] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(package)


if __name__ == "gossipd":
    _load_package()
