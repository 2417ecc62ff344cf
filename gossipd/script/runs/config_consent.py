"""Asks the leader's owner before a value that is or might be a credential goes to the members.

The daemon names the keys, remembers a yes, and refuses the job without one
(`daemon.job.posting.secret_keys`).
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

from gossipd.client import Target, call
from gossipd.script.protocol import wrong_flag
from gossipd.script.terminal import say
from gossipd.system.console import can_ask

# The variable of the setting `share.keys`. A script reads it too, because its daemon may have been
# started without it.
ALLOWED = "GOSSIPD_SHARE_KEYS"
FINDING = (
    "the value of {keys} is or might be a credential, and every member of the network would get"
    " it. To keep it at home, take it out of gossipd.config or [tool.flwr.app.config], and read it"
    " from an environment variable"
)
QUESTION = "send it, and later values of {keys}, to all members? [y/N]"
NOT_SENT = "the run has not begun, and its config was not sent"
HOW_TO_ALLOW = "If all members may have it, set the variable {variable}={keys}, and start again"


def confirm_keys(target: Target, keys: Sequence[str]) -> None:
    """Tell the daemon that the owner allows these keys, or raise Refused. Raises ControlError."""
    if not keys:
        return
    allowed = os.environ.get(ALLOWED, "").replace(",", " ").split()
    if open_keys := [key for key in keys if key not in allowed]:
        finding = FINDING.format(keys=", ".join(open_keys))
        if not can_ask():
            remedy = HOW_TO_ALLOW.format(variable=ALLOWED, keys=",".join([*allowed, *open_keys]))
            raise wrong_flag(f"{NOT_SENT}: {finding}. {remedy}")
        say(finding)
        say(QUESTION.format(keys=", ".join(open_keys)))
        if sys.stdin.readline().strip().lower() not in ("y", "yes"):
            raise wrong_flag(NOT_SENT)
    call(target, "script.allow_keys", {"keys": list(keys)})
