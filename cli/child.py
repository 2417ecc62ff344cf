"""The entry point of a daemon that `gossipd.daemon_process` starts in the background.

Standard input holds a JSON object with three keys: the `flags` for `gossipd start`, the path of the
control `socket`, and the process id of the `parent` (null if the daemon may outlive it). The one
command-line argument is the data directory. It is there only so that `ps` shows which daemon this
is.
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
    # Waiting for a pipe from the parent to close would not work: the parent's forks keep it open.
    wait_for_parent(parent)
    if not ask_to_stop(os.getpid(), target):
        stop_this_process()


if __name__ == "__main__":
    sys.exit(main())
