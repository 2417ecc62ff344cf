"""Refuses a daemon before 0.9.0, so that a script neither misreads it nor changes its job."""

from __future__ import annotations

import contextlib
import re

from gossipd.client import ControlError, Target, call
from gossipd.script.protocol import Refused

OLD_DAEMON = (
    "the daemon's gossipd is older than 0.9.0, and too old for this script: upgrade it, and restart"
    " the daemon (gossipd manual upgrading)"
)


def check_version(version: str) -> None:
    """Raise Refused if a daemon with this version is too old."""
    if re.match(r"0\.[0-8]\.", version):
        raise Refused(OLD_DAEMON)


def refusal_for(error: ControlError, target: Target) -> Refused:
    """Convert the error of a script's call. Raises Refused if the daemon is too old, and so may
    lack the method or one of its parameters."""
    with contextlib.suppress(ControlError):
        check_version(call(target, "node.info")["version"])
    return Refused(str(error))
