"""A script's connection to its learner, which may be lost and made again.

Rules kept here:
- of several processes (`gossipd.script.ranks`), only the first is connected. The others get the
  messages that all wait for;
- sending never fails: a closed connection is noticed by `next`;
- a script that its daemon has started ends with that daemon.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from gossipd.script import preemption
from gossipd.script.protocol import Line, LineClosed, Message, NotRunning
from gossipd.script.ranks import Ranks
from gossipd.script.segments import Segments
from gossipd.script.speaking import say

# How often the learner hears of steps, and after which time a waiting script says that it waits.
TELL_S = 1.0
QUIET_S = 10.0
# Set by a daemon for the script that it started.
SUPERVISED = "GOSSIPD_SUPERVISED"


@dataclass(frozen=True)
class Attachment:
    """A learner's welcome. Only the first of several processes has `line` and `segments`."""

    facts: Message
    line: Line | None = None
    segments: Segments | None = None


class Connection:
    """The current attachment of a script, if it has one."""

    def __init__(self, attach: Callable[[], Attachment] | None, ranks: Ranks) -> None:
        """`attach` connects to the learner, and raises NotRunning if there is no daemon; None to
        train alone."""
        self.attach = attach
        self.attachment: Attachment | None = None
        self._ranks = ranks
        self._told_at = time.monotonic()
        self._has_told_of_absence = False

    def attach_again(self, *, patiently: bool) -> Attachment | None:
        """A new attachment; None without a daemon, unless it waits `patiently` for one, as a
        private script does. Raises Refused."""
        assert self.attach is not None
        while True:
            try:
                attachment = self.attach()
            except NotRunning as error:
                self._tell_of_absence(error, waits=patiently)
                if not patiently:
                    return None
                time.sleep(TELL_S)
            else:
                self._has_told_of_absence = False
                return attachment

    def _tell_of_absence(self, error: NotRunning, *, waits: bool) -> None:
        if SUPERVISED in os.environ:
            raise SystemExit("gossipd: the daemon that started this script has ended") from None
        if self._has_told_of_absence:
            return
        self._has_told_of_absence = True
        if waits:
            say(f"{error}. This private script waits for the daemon")
        else:
            say(
                f"{error}. Training continues alone. When the daemon is back, the network's"
                " model replaces what was learnt alone"
            )

    def drop(self) -> None:
        """End the current attachment."""
        if self._line is not None:
            self._line.close()
        self.attachment = None

    def next(self, *, wait: bool) -> Message | None:
        """The learner's next message; in all processes if they `wait` for it."""
        message = None
        if (line := self._line) is not None:
            try:
                message = preemption.receive(line, QUIET_S if wait else 0.0)
                if message is None and wait:
                    say("waiting for the network: gossipctl status says for what")
                    message = preemption.receive(line)
            except LineClosed:
                message = {"kind": "closed"}
        return self._ranks.share(message) if wait else message

    def tell(self, kind: str, **fields: Any) -> None:
        """Send the learner a message."""
        if fields.get("ends") and preemption.is_preempted():
            return
        self._told_at = time.monotonic()
        if self._line is not None:
            with contextlib.suppress(LineClosed):
                self._line.send(kind, **fields)

    def tell_steps(self, steps: int) -> None:
        """Now and then, tell the learner how many steps of the turn are done."""
        if time.monotonic() - self._told_at > TELL_S:
            self.tell("step", steps=steps)

    @property
    def _line(self) -> Line | None:
        return self.attachment.line if self.attachment is not None else None
