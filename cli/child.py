"""The entry point of a daemon that runs in the background (`gossipd.daemon_process`). It may be
told to end with its parent process.

Standard input has a JSON object with the `flags` of `gossipd start`, the control `socket`, and the
process id of the `parent` (null if it does not watch that). The argument is the data directory,
only so that `ps` tells daemons apart.
"""

from __future__ import annotations

import json
import os
import sys
import threading
from pathlib import Path

from cli import gossipd
from gossipd.client import Target
from gossipd.starting import ask_to_stop
from gossipd.system.processes import wait_for_parent
from gossipd.system.signals import stop_this_process


def main() -> int:
    """Run the daemon. Returns its exit code."""
    request = json.load(sys.stdin)
    if request["parent"] is not None:
        arguments = (request["parent"], Target(Path(request["socket"])))
        threading.Thread(target=_stop_after_parent, args=arguments, daemon=True).start()
    return gossipd.main(["start", *request["flags"]])


def _stop_after_parent(parent: int, target: Target) -> None:
    """Stop this daemon when its parent has died. The end of a pipe would not show that, because
    the parent's forks keep it open."""
    wait_for_parent(parent)
    if not ask_to_stop(os.getpid(), target):
        stop_this_process()


if __name__ == "__main__":
    sys.exit(main())
