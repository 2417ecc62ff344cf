"""The daemon: a peer's configuration, control API, database and jobs.

Start reading at `main`, which creates all parts. The first job's id is ''.

The daemon does not import torch. From the package `learner`, it uses only the modules that are
listed there as free of torch.

The library python-daemon also has a package called `daemon`, and both may be installed. So that it
does not overwrite that library's `__init__.py`, this file is installed as daemon.py (see setup.py).
If Python finds this file first, it also offers that library's modules and its class
`DaemonContext`. Therefore no module here may be called `daemon` or `pidfile`.

Terms that several folders use:
- *node*: all parts of a daemon that depend on its key or its network (`Node`). Its *catalogue*
  holds its jobs.
- *store*: the daemon's database. The laboratory has a *results store*.
- *trainer*: the part of a learner that holds the weights and takes the local steps. It is built in,
  or it drives a script.
- *payload*: raw bytes, such as a model, that travel beside a command to the learner or beside its
  reply.
- *segment*: a block of memory that two processes of a peer share.
- *launcher*: a command that starts a daemon and a script, such as `gossipd run`.
- *machine*: a state machine without I/O: it takes an event, and returns the *effects* that its
  *driver* performs.
- *finding*, *remedy*: a problem that gossipd reports, and a step that solves it. A remedy can have
  other words for the page (`page=`).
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
    # Import `daemon.daemon` only on demand, because it may also be a module of a user's own package
    # `daemon`.
    if name == "DaemonContext" and importlib.util.find_spec("daemon.daemon") is not None:
        return importlib.import_module("daemon.daemon").DaemonContext
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
