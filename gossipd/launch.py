"""Start gossipd's own programs, so that they find their own packages first.

    python -P launch.py MODULE [ARGUMENT…]

Many users' projects have a cli.py or a learner.py. With their folder on PYTHONPATH, Python would
import that file instead of gossipd's package of the same name. So the commands `gossipd` and
`gossipctl`, and all their child processes, start through this file, which installs an import hook.

Rules kept here:
- only the names in PACKAGES are affected. For all other modules, PYTHONPATH still comes first;
- the environment is not changed, so a user's training script imports its own modules;
- all packages come from the folder in which Python finds `gossipd`. So if another release of
  gossipd is on PYTHONPATH, all its packages are used. For that reason, this file must import
  nothing else from gossipd.
"""

from __future__ import annotations

import functools
import importlib
import importlib.util
import os
import runpy
import sys
from importlib.machinery import ModuleSpec

PACKAGES = ("cli", "daemon", "gossipd_study", "learner", "overlay")
NO_STUDY = "this installation lacks its package gossipd_study; install gossipd anew, and restart it"


class _OwnPackages:
    """A finder for `sys.meta_path` that takes the PACKAGES from one folder."""

    def __init__(self, folder: str) -> None:
        self._folder = folder

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name not in PACKAGES:
            return None
        # Test for the files directly. Python's own finder lists the folder, which a sandboxed
        # process may not do.
        package = os.path.join(self._folder, name, "__init__.py")
        module = os.path.join(self._folder, f"{name}.py")  # a wheel has daemon.py (setup.py)
        for file in (package, module):
            if os.path.isfile(file):
                return importlib.util.spec_from_file_location(name, file)
        return None


def prefer_own_packages() -> None:
    """Make this process import gossipd's packages, whatever else has their names."""
    sys.meta_path.insert(0, _OwnPackages(_packages_folder()))


@functools.cache
def has_study() -> bool:
    """Whether the package `gossipd_study` is installed. Training works without it.

    The result is cached, because a daemon decides only once whether it offers studies.
    """
    return os.path.isfile(os.path.join(_packages_folder(), "gossipd_study", "__init__.py"))


def _packages_folder() -> str:
    spec = importlib.util.find_spec("gossipd")
    file = spec.origin if spec and spec.origin else __file__
    if os.path.basename(file) == "gossipd.py":  # the stand-in of `gossipd.script_path`
        file = os.path.dirname(file)
    return os.path.dirname(os.path.dirname(file))


def python_arguments(module: str) -> list[str]:
    """Return the arguments with which Python runs one of gossipd's modules."""
    return [__file__, module]


def module_command(module: str) -> list[str]:
    """Return the command that runs one of gossipd's modules in a new process."""
    # -P keeps this file's folder off the module path, where transformers.py would hide the library.
    return [sys.executable, "-P", *python_arguments(module)]


def run_module(module: str) -> None:
    """Run a module as the main program. `sys.modules["__main__"]` remains this file, so that
    workers of `multiprocessing` install the import hook too.
    """
    runpy.run_module(module, run_name="__main__")


def gossipd() -> int:
    """Run the command `gossipd`. Returns its exit code."""
    prefer_own_packages()
    return int(importlib.import_module("cli.gossipd").main())


def gossipctl() -> int:
    """Run the command `gossipctl`. Returns its exit code."""
    prefer_own_packages()
    return int(importlib.import_module("cli.gossipctl").main())


if __name__ == "__main__":
    prefer_own_packages()
    del sys.argv[0]
    run_module(sys.argv[0])
elif __name__ == "__mp_main__":
    # A worker of `multiprocessing` runs its parent's main file under this name, before its task.
    prefer_own_packages()
