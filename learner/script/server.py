"""The learner's end of the connection to a script, on a local socket (`gossipd.script.protocol`).

Rules kept here:
- only one script is attached at a time, and a second script is refused with the reason. A script
  that only wants the model of an earlier run gets that model, and does not count as attached;
- messages can arrive in another order than the learner waits for them, because the learner may ask
  for an evaluation while the script hands in its weights. So an inbox keeps the last message of
  each kind;
- while it waits for a message, the learner gets control back every WAIT_S. Greeting a new script
  can take longer, because the script has HELLO_S to send its hello.
"""

from __future__ import annotations

import contextlib
import math
import os
import stat
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from gossipd.script.protocol import ChannelClosed, JsonChannel, Message
from gossipd.script.transport.handshake import Hello, Welcome
from gossipd.system import channels, local_connections
from learner.errors import LearnerError
from learner.job import reasons
from learner.script.greeting import read_hello

WAIT_S = 0.1
HELLO_S = 10.0  # a connected script introduces itself within this time
NO_SCRIPT = "no training script is attached to this peer"

Greet = Callable[[Hello], tuple[Welcome, Sequence[int]]]


class ScriptServer:
    """Accepts training scripts at a path and exchanges messages with the current one."""

    def __init__(
        self,
        path: Path,
        greet: Greet,
        keep: Callable[[int], None],
        *,
        run: str,
        give_earlier: Callable[[JsonChannel, Hello], None],
    ) -> None:
        """Listen at `path`. Raises LearnerError (disk) if that fails.

        - `greet` answers a hello with the welcome and the segments' descriptors, or raises
          LearnerError to refuse the script.
        - `keep` gets the descriptor of the script's *archive*, which comes with the message
          `folder`: a zip file with what an export as a folder needs (`learner.script.folder`).
        - `run` is the name of the current run.
        - `give_earlier` answers a script that asks for another, finished run. It may raise
          LearnerError too.
        """
        self.refusal = ""
        """Why the last script was refused, '' if it was not."""
        self.refusal_code = ""
        """The same for the other members (`reasons.REFUSALS`), or ''."""
        self.steps = 0
        """The steps that the script has done in its turn."""
        self._run = run
        self._give_earlier = give_earlier
        self._greet = greet
        self._keep_archive = keep
        self._channel: JsonChannel | None = None
        self._inbox: dict[str, Message] = {}
        try:
            self._listener = local_connections.listen(path)
        except OSError as error:
            message = f"cannot listen for training scripts at {path}: {error.strerror or error}"
            raise LearnerError("disk", message) from error

    @property
    def listener(self) -> local_connections.Listener:
        """Readable when a script wants to attach; then `accept` has to be called."""
        return self._listener

    @property
    def is_attached(self) -> bool:
        return self._channel is not None

    def accept(self) -> None:
        """Greet or refuse the script that connects."""
        try:
            channel = JsonChannel(self._listener.accept())
        except (BlockingIOError, ConnectionError):  # the script has gone, or tries again
            return
        self.read()  # first find out whether the previous script has ended
        try:
            message = channel.receive(HELLO_S)
            if message is None or message["kind"] != "hello":
                channel.close()
            else:
                self._answer(channel, read_hello(message))
        except ChannelClosed:
            channel.close()
        except LearnerError as error:
            self.refusal = str(error)
            self.refusal_code = error.reason_code
            _refuse(channel, str(error), lacks_room=error.reason_code in reasons.REFUSALS)

    def _answer(self, channel: JsonChannel, hello: Hello) -> None:
        """Welcome a script, refuse it, or give it a finished run's model. Raises LearnerError."""
        wants_current_run = hello.run in ("", self._run)  # '' asks for whichever run is current
        if not wants_current_run:
            if hello.is_run_finished:
                self._give_earlier(channel, hello)
            # If that run is not finished, this learner is about to get it, and the script retries.
            channel.close()
        elif self._channel is not None:
            _refuse(channel, "another training script is attached to this peer; end it first")
        else:
            self._welcome(channel, hello)

    def _welcome(self, channel: JsonChannel, hello: Hello) -> None:
        welcome, segments = self._greet(hello)
        self.refusal_code = ""
        try:
            channel.send("welcome", segments=segments, **welcome.to_message())
        except OSError as error:
            self.refusal = (
                f"the script cannot get the model's memory ({error.strerror}); run it as the"
                " daemon's user, and not as administrator"
            )
            _refuse(channel, self.refusal)
            return
        self._channel = channel
        self._inbox = {}
        self.steps = 0
        self.refusal = ""

    def send(self, kind: str, **fields: Any) -> None:
        """Send the script a message. Raises LearnerError (script) if no script is attached."""
        try:
            if self._channel is not None:
                self._channel.send(kind, **fields)
                return
        except ChannelClosed:
            self.read()  # collect the script's last messages
            self.drop()
        raise LearnerError("script", NO_SCRIPT)

    def receive(
        self,
        kind: str,
        meanwhile: Callable[[], None] = lambda: None,
        *,
        limit_s: float = math.inf,
    ) -> Message:
        """Wait for the script's next message of a kind. `meanwhile` is called at least every
        WAIT_S. Raises LearnerError (script) if the script ends, or does not answer within
        `limit_s`.
        """
        channel = self._channel
        deadline = time.monotonic() + limit_s
        while kind not in self._inbox:
            # Compare the channels, because a new script may have replaced one that has ended.
            if self._channel is not channel or channel is None:
                raise LearnerError("script", "the training script has ended")
            if time.monotonic() > deadline:
                raise LearnerError("script", f"the script has not answered for {limit_s:g} s")
            self.serve()
            meanwhile()
        return self._inbox.pop(kind)

    def take(self, kind: str) -> Message | None:
        """Remove the message of this kind from the inbox, and return it; None if there is none."""
        return self._inbox.pop(kind, None)

    def take_segment(self) -> int:
        """Return the descriptor that came with the script's last message; the caller closes it."""
        assert self._channel is not None
        return self._channel.segments.pop()

    def serve(self, before_accept: Callable[[], None] = lambda: None) -> None:
        """Wait up to WAIT_S for a script or a message, and handle it."""
        sources: list[Any] = [self._listener]
        if self._channel is not None:
            sources.append(self._channel)
        ready = channels.wait_readable(sources, WAIT_S)
        if self._listener in ready:
            before_accept()
            self.accept()
        self.read()

    def drop(self, refusal: str = "") -> None:
        """End the connection to the script. If the script was refused, `refusal` says why."""
        self.refusal = refusal or self.refusal
        if self._channel is not None:
            self._channel.close()
        self._channel = None

    def close(self) -> None:
        """Accept no more scripts, and end the connection to the current one."""
        self.drop()
        self._listener.close()

    def read(self) -> None:
        """Put the messages that have arrived into the inbox, and notice if the script has ended."""
        try:
            while self._channel is not None and (message := self._channel.receive(0.0)) is not None:
                if message["kind"] == "folder" and self._channel.segments:
                    self._pass_on_archive(self._channel.segments.pop(0))
                self._inbox[message["kind"]] = message
                self.steps = message.get("steps", self.steps)
        except ChannelClosed:
            self.drop()

    def _pass_on_archive(self, descriptor: int) -> None:
        try:
            if stat.S_ISREG(os.fstat(descriptor).st_mode):  # reading a pipe could block forever
                self._keep_archive(descriptor)
        finally:
            os.close(descriptor)


def _refuse(channel: JsonChannel, reason: str, *, lacks_room: bool = False) -> None:
    with contextlib.suppress(ChannelClosed):
        channel.send("refuse", reason=reason, lacks_room=lacks_room)
    channel.close()
