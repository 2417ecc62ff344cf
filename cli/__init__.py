"""The two programs: `gossipd` starts daemons, `gossipctl` controls them.

They contain no logic of their own: they call the control API and print the answers. `gossipctl`
imports neither Trio nor torch, so that it starts quickly.
"""

import os

import daemon

# If python-daemon lies earlier on the module path, `daemon` is its package: add our modules to it.
_ours = os.path.join(os.path.dirname(os.path.dirname(__file__)), "daemon")
daemon.__path__ = [_ours, *(path for path in getattr(daemon, "__path__", ()) if path != _ours)]
