"""Keeps a script's connection to its learner, which may be lost and made again.

Rules kept here:
- sending never fails: a closed connection is noticed by `receive`;
- messages leave in the order of the calls, also if one of them has to wait for a download;
- a script that its daemon has started ends with that daemon.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from gossipd.script.processes import preemption
from gossipd.script.processes.ranks import Ranks
from gossipd.script.protocol import ChannelClosed, JsonChannel, Message, NotRunning
from gossipd.script.terminal import Waiting, say
from gossipd.script.transport.handshake import Welcome
from gossipd.script.transport.segments import Segments
from gossipd.system.files import view_rest
from gossipd.system.scratch import Scratch

# The time between two reports of progress, and between a private script's attempts to attach.
REPORT_INTERVAL_S = 1.0
# A script that has waited this long for the learner says why, and then asks every ASK_S.
QUIET_S = 8.0
ASK_S = 2.0
SEE_STATUS = "the daemon does not say for what; see: gossipctl status"
# Set by a daemon for the script that it started.
SUPERVISED = "GOSSIPD_SUPERVISED"


@dataclass(frozen=True)
class Attachment:
    """`channel` and `segments` are None in all processes but the first. `why_waiting` asks the
    daemon why the learner sends nothing.

    If the script has several processes, the first one keeps the segments' `descriptors` open until
    the others have tried to map them. `common_segments` is None unless all have succeeded.
    """

    welcome: Welcome
    channel: JsonChannel | None = None
    segments: Segments | None = None
    why_waiting: Callable[[], str] = lambda: SEE_STATUS
    descriptors: Mapping[str, int] = field(default_factory=dict)
    common_segments: Segments | None = None

    @property
    def scratch(self) -> Scratch:
        """Where this process keeps passing copies: in the run's folder, if it is on the learner's
        machine."""
        stored_in = self.welcome.personal_folder  # which is in the run's folder
        is_beside_learner = self.segments is not None or self.common_segments is not None
        return Scratch(Path(stored_in).parent if stored_in and is_beside_learner else None)


class Connection:
    """The current attachment of a script, if it has one."""

    def __init__(self, attach: Callable[[], Attachment] | None, ranks: Ranks) -> None:
        """`attach` connects to the learner, and raises NotRunning if there is no daemon. It is None
        for a script that trains alone.
        """
        self.attach = attach
        self.attachment: Attachment | None = None
        self._ranks = ranks
        self._last_sent_at = time.monotonic()
        self._has_reported_absence = False
        self._sending: Future[None] | None = None  # see `send_after`

    def attach_again(self, *, waits: bool) -> Attachment | None:
        """Connect again, and return the new attachment. Raises Refused.

        If no daemon runs, return None, or keep trying if `waits` is true. The script of a private
        job waits, because the daemon has to count each of its steps in the privacy budget.
        """
        assert self.attach is not None
        while True:
            try:
                attachment = self.attach()
            except NotRunning as error:
                self._report_absence(error, waits=waits)
                if not waits:
                    return None
                time.sleep(REPORT_INTERVAL_S)
            else:
                self._has_reported_absence = False
                return attachment

    def _report_absence(self, error: NotRunning, *, waits: bool) -> None:
        if SUPERVISED in os.environ:
            raise SystemExit("gossipd: the daemon that started this script has ended") from None
        if self._has_reported_absence:
            return
        self._has_reported_absence = True
        if waits:
            say(f"{error}. This private script waits for the daemon")
        else:
            say(
                f"{error}. Training continues alone. When the daemon is back, the network's"
                " model replaces what was learnt alone"
            )

    def drop(self) -> None:
        self._finish_sending()
        if self._channel is not None:
            self._channel.close()
        self.attachment = None

    def receive(self, *, wait: bool, together: bool = False) -> Message | None:
        """Return the learner's next message. Without `wait`, return None if nothing has arrived.

        With `wait` or `together`, all processes must call this, and all get the message. They get
        `finish` if the script is *preempted*: a scheduler such as Slurm is stopping it.
        """
        if self._is_sending and not wait:
            return None
        self._finish_sending()
        message = None
        if (channel := self._channel) is not None:
            try:
                message = preemption.receive(channel, QUIET_S if wait else 0.0)
                if message is None and wait:
                    message = self._wait_and_explain(channel)
                elif message is None and together and preemption.is_preempted():
                    message = {"kind": "finish", "reason": preemption.REASON}
            except ChannelClosed:
                message = {"kind": "closed"}
        return self._ranks.share(message) if wait or together else message

    def _wait_and_explain(self, channel: JsonChannel) -> Message:
        """Wait for the next message, and print each new reason for the wait. Raises
        ChannelClosed."""
        assert self.attachment is not None
        waiting = Waiting()
        while True:
            waiting.note(self.attachment.why_waiting())
            if (message := preemption.receive(channel, ASK_S)) is not None:
                return message

    def take_vector(self) -> memoryview | None:
        """View the file that came with the last message; None in all processes but the first."""
        if self._channel is None:
            return None
        with open(self._channel.segments.pop(0), "rb") as file:
            return view_rest(file)

    def send(self, kind: str, **fields: Any) -> None:
        """Send the learner a message. A preempted script never says that its training `ends`,
        because the job would end for good once all scripts have said so.
        """
        if fields.get("ends") and preemption.is_preempted():
            return
        self._finish_sending()
        self._send(kind, fields)

    def send_after(self, work: Callable[[], None], kind: str, **fields: Any) -> None:
        """Do `work` in a thread, and then send a message. A later call raises its error. This is
        only for a script of one process."""

        def work_and_send() -> None:
            work()
            self._send(kind, fields)

        self._finish_sending()
        executor = ThreadPoolExecutor(1, thread_name_prefix="gossipd")
        try:
            self._sending = executor.submit(work_and_send)
        except RuntimeError:  # Python starts no thread once the script's main thread has ended
            work_and_send()
        executor.shutdown(wait=False)

    def _send(self, kind: str, fields: Message) -> None:
        self._last_sent_at = time.monotonic()
        if self._channel is not None:
            with contextlib.suppress(ChannelClosed):
                self._channel.send(kind, **fields)

    @property
    def _is_sending(self) -> bool:
        return self._sending is not None and not self._sending.done()

    def _finish_sending(self) -> None:
        sending = self._sending
        self._sending = None
        if sending is not None:
            sending.result()

    def send_progress(self, steps: int) -> None:
        """Tell the learner how many steps of the turn are done, at most once in
        REPORT_INTERVAL_S."""
        if not self._is_sending and time.monotonic() - self._last_sent_at > REPORT_INTERVAL_S:
            self.send("step", steps=steps)

    @property
    def _channel(self) -> JsonChannel | None:
        return self.attachment.channel if self.attachment is not None else None
