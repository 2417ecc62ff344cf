"""The two command-line programs: `gossipd` starts daemons, and `gossipctl` controls them.

Start reading at `subjects`, which says which module has which command. Most commands only call the
daemon's control API and print the answer. `gossipctl` imports neither Trio nor torch, so that it
starts quickly.
"""

import os

import daemon

# The PyPI package python-daemon is also imported as `daemon`. If it comes earlier on the module
# path, it hides our package. So we put our folder first in the search path of whichever package was
# imported.
_ours = os.path.join(os.path.dirname(os.path.dirname(__file__)), "daemon")
daemon.__path__ = [_ours, *(path for path in getattr(daemon, "__path__", ()) if path != _ours)]
