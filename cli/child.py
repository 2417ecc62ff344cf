"""The process that `gossipd.start` creates: a daemon that ends with the program that started it.

Standard input has a JSON object with the `flags` of `gossipd start`, the control `socket`, and the
process id of the `parent` (null for a detached daemon). The argument is the data directory, only so
that `ps` tells daemons apart.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
import time
from pathlib import Path

from cli import gossipd
from gossipd.client import Target
from gossipd.starting import ask_to_stop

PARENT_CHECK_S = 0.2  # less than a notebook's kernel needs to restart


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
    while os.getppid() == parent:
        time.sleep(PARENT_CHECK_S)
    if not ask_to_stop(os.getpid(), target):
        os.kill(os.getpid(), signal.SIGTERM)


if __name__ == "__main__":
    sys.exit(main())
