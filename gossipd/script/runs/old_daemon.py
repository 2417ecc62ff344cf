"""Refuses a daemon before 0.8.0, so that a script neither misreads it nor changes its job."""

from __future__ import annotations

import re

from gossipd.client import ControlError
from gossipd.script.protocol import Refused

OLD_DAEMON = (
    "the daemon's gossipd is older than 0.8.0, and too old for this script: upgrade it, and restart"
    " the daemon (gossipd manual upgrading)"
)


def check_version(version: str) -> None:
    """Raise Refused if a daemon with this version is too old."""
    if re.match(r"0\.[0-7]\.", version):
        raise Refused(OLD_DAEMON)


def refusal_for(error: ControlError) -> Refused:
    """Convert the error of a script's call. Only a daemon that is too old lacks the method."""
    is_unknown = isinstance(error.data, dict) and error.data.get("kind") == "method_not_found"
    return Refused(OLD_DAEMON if is_unknown else str(error))
