"""Tells a script that a scheduler, such as Slurm, is stopping it (*preemption*).

The scheduler signals the *launcher*, which is the command `gossipd run` (`cli.launcher`).

The signal handlers belong to the script's author. So the launcher creates a file before it passes
a signal on, and names that file in a variable, which also reaches the workers of torchrun.

Rules kept here:
- a preempted script does not wait: its partners may have left, and it has little time to save;
- it never tells the learner that it has ended, whatever its exit code. The job would end for good
  once all scripts have said so.
"""

from __future__ import annotations

import os
import time

from gossipd.script.protocol import JsonChannel, Message, Refused

MARKER = "GOSSIPD_PREEMPTION_FILE"
REASON = "preempted: gossipd run got a signal to stop; the same command continues the job"
# A scheduler signals a job's processes one by one. A guess at how far apart they notice it.
SIGNAL_SPREAD_S = 0.25
POLL_S = 0.2  # short beside the 30 s that Slurm and Kubernetes allow by default


def is_preempted(*, waits: bool = False) -> bool:
    """Check whether the launcher has got a signal. With `waits`, first give it the time to notice a
    signal that has reached this script earlier."""
    marker = os.environ.get(MARKER)
    if not marker:
        return False
    if waits and not os.path.exists(marker):
        time.sleep(3 * SIGNAL_SPREAD_S)  # the launcher notices, waits as long, and writes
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
