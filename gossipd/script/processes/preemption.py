"""Tells a script that a scheduler, such as Slurm, is preempting it.

The scheduler signals the launcher (`cli.launcher`). gossipd installs no signal handler in the
script, because the handlers belong to the script's author. Instead, the launcher creates a marker
file before it passes a signal on. The file's path is in an environment variable, which also reaches
the workers of torchrun.

A preempted script follows two rules:
- it does not wait for other peers: they may have left, and it has little time to save its state;
- it never tells its daemon that its training has ended, whatever its exit code. The job would end
  for good once all scripts have said so. `Connection.send` drops that message.
"""

from __future__ import annotations

import os
import time

from gossipd.script.protocol import JsonChannel, Message, Refused

MARKER = "GOSSIPD_PREEMPTION_FILE"
REASON = "preempted: gossipd run got a signal to stop; the same command continues the job"
# A scheduler signals a job's processes one by one. This is a guess of the time between the first
# process and the last.
SIGNAL_SPREAD_S = 0.25
POLL_S = 0.2  # short beside the 30 s that Slurm and Kubernetes allow by default


def is_preempted(*, waits: bool = False) -> bool:
    """Check whether the launcher has got a signal. The script may get its signal first, so `waits`
    gives the launcher time to write the marker.
    """
    marker = os.environ.get(MARKER)
    if not marker:
        return False
    if waits and not os.path.exists(marker):
        # The launcher notices the signal, waits for SIGNAL_SPREAD_S, and then writes the file.
        time.sleep(3 * SIGNAL_SPREAD_S)
    return os.path.exists(marker)


def refuse_if_preempted() -> None:
    """Raise Refused in a preempted script, to end a wait that has no result to return."""
    if is_preempted():
        raise Refused(REASON)


def receive(channel: JsonChannel, timeout_s: float | None = None) -> Message | None:
    """Call `JsonChannel.receive`, but end a preempted script's wait with the message `finish`."""
    if timeout_s == 0 or MARKER not in os.environ:
        return channel.receive(timeout_s)
    began = time.monotonic()
    while not is_preempted():
        if (message := channel.receive(POLL_S)) is not None:
            return message
        if timeout_s is not None and time.monotonic() - began >= timeout_s:
            return None
    return {"kind": "finish", "reason": REASON}
