"""The daemon process: configuration, control API, store, and the jobs, which connect the overlay to
the learner processes.

It does not import torch: from `learner` it uses only the modules without torch, which that
package names. `main` creates all parts.

The library python-daemon has a package of the same name. So this file is installed as daemon.py
(setup.py), and offers that library's modules and its one name where Python finds this file first.
No module here may be called `daemon` or `pidfile`.
"""

import importlib
import importlib.util
import os
import pkgutil

_here = os.path.dirname(__file__)
_is_in_folder = os.path.basename(__file__).startswith("__init__.")
__path__ = pkgutil.extend_path(
    [_here if _is_in_folder else os.path.join(_here, "daemon")], __name__
)


def __getattr__(name: str) -> object:
    # Only on demand: a user's package `daemon` may have a module of this name too.
    if name == "DaemonContext" and importlib.util.find_spec("daemon.daemon") is not None:
        return importlib.import_module("daemon.daemon").DaemonContext
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
