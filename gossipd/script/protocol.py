"""Defines the protocol between a training script and its learner.

They use a local socket, with one JSON object per line. The key `kind` names the message. On
Windows, a message that passes file descriptors lists them in `handles` (`gossipd.system.channels`).
Tensors are in segments (`gossipd.script.transport.segments`).

Messages from the script:
- hello: see `gossipd.script.transport.handshake`;
- folder, with a file descriptor: how a library saves the model (`gossipd.exports.archive`);
- ready: the initial weights are in the segment `model`;
- step: a report of progress. `steps` is the number of steps of the turn that are done;
- done: the turn is over. Its fields are listed below;
- left: a script of several processes sends this in place of the next `done`, if it ends during an
  overlap. It has the field `ends`;
- written: the answer to `write`. `gradient` is true if the mean gradient was written too, and
  `optimizer` is the optimizer's kind (`gossipd.script.correction.step_scale`);
- undone: the answer to `undo`;
- figures: the answer to `evaluate` (`gossipd.script.metrics.evaluations`).

The fields of `done`:
- `steps`: the number of steps in the turn. It may be 0 if `ends` is true;
- `loss`, `first_loss`: the mean loss and the first loss, or null;
- `figures`: the script's metrics;
- `steps_s`, `step_s`: the seconds of all the turn's steps, and of a typical step;
- `finite`: whether all weights are finite;
- `ends`: whether the script trains no further;
- `samples`: the size of the training set from now on, or 0 if the size is unchanged;
- `share`: the factor by which the learning rate was multiplied in this turn;
- `momentum`: the optimizer's momentum factor, if its momentum is replaced; else 0;
- `sizes`, if the learner has a guard: norms of the parameters' `change`, of the optimizers'
  `moments`, and of BatchNorm's `statistics` and `mixed_statistics`. Its key `rate` is the mean
  learning rate times the square root of the number of trained values. Daemons of 0.4.0 judge a turn
  by `sizes` and `first_loss`;
- `judged`: whether the script's guard had losses to judge the turn by;
- `discarded`: how many steps the guard has discarded. They are not counted in `steps`;
- `finding`: '' normally, 'worse' if the model got worse, 'moments' or 'statistics' if these were
  repaired, and 'unknown' if a suspicion stayed undecided.

Messages from the learner:
- welcome, with the segments: see `gossipd.script.transport.handshake`;
- refuse: the learner does not accept the script, and `reason` says why;
- turn: train one turn. `gossipd.script.transport.requests.Turn` explains each field;
- write: write the weights to the segment `model`. This follows a `done` with at least one step.
  `gossipd.script.transport.requests.Snapshot` explains the fields;
- undo: sent in place of `write` if the learner rejects the turn (`learner.script.outliers`);
- evaluate: evaluate the model;
- pause, resume: the owner pauses or resumes the training;
- say: print the text in `reason` for the script's owner;
- finish: the job has ended, and `reason` says why.

The messages turn, undo, evaluate and finish have a field `model`, the version of the model in
shared memory. If the script does not have that version yet, it loads the values in `changed`, a
list of ranges [start, stop]. If `replace` is true, the script loads the whole model, and its own
steps since `done` are dropped. `joint` says whether that model is an averaged one.

A script and its daemon may have different releases of gossipd. So each new field must be optional.
"""

from __future__ import annotations

import contextlib
import json
import socket
import threading
from collections.abc import Sequence
from typing import Any

from gossipd.system import channels

VERSION = 3
READ_BYTES = 1 << 16
# The names and shapes of 100,000 tensors take about 10 MB.
MAX_LINE_BYTES = 64 << 20
MAX_SEGMENTS = 8

Message = dict[str, Any]


class NotRunning(Exception):
    """There is no daemon to attach to."""


class Refused(Exception):
    """The network cannot train this script's model; the message says why and what to do."""


class RunRefused(Refused):
    """A script may not continue the run that it has named, so its model stays incomplete."""


class WrongFlag(Refused, SystemExit):
    """A flag of `gossipd run` does not fit the script, or the owner has answered no. Uncaught, it
    ends the script with one line: a traceback would point at code that has no mistake."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.code = f"gossipd: {reason}"


def wrong_flag(reason: str) -> Refused:
    """Return the error for a wrong flag. It is a `WrongFlag` only in the main thread, because other
    threads end silently on a SystemExit."""
    is_main = threading.current_thread() is threading.main_thread()
    return WrongFlag(reason) if is_main else Refused(reason)


class ChannelClosed(Exception):
    """The other process has closed the connection or ended."""


class JsonChannel:
    """One end of the connection, which sends and receives JSON objects."""

    def __init__(self, sock: socket.socket) -> None:
        self.segments: list[int] = []
        """File descriptors that arrived; the receiver has to close them."""
        self.other_pid = 0
        """The other process, from its hello or welcome. Windows needs it for segments."""
        self._sock = sock
        self._buffer = bytearray()

    def fileno(self) -> int:
        """The socket's file descriptor."""
        return self._sock.fileno()

    def close(self) -> None:
        """End the connection, also if child processes have inherited the socket."""
        with contextlib.suppress(OSError):
            self._sock.shutdown(socket.SHUT_RDWR)
        self._sock.close()

    def send(self, kind: str, *, segments: Sequence[int] = (), **fields: Any) -> None:
        """Send one message. Raises ChannelClosed, or OSError if Windows refuses the segments."""
        if handles := channels.give_handles(segments, self.other_pid):
            fields["handles"] = handles
        data = memoryview(json.dumps({"kind": kind, **fields}).encode() + b"\n")
        try:
            if segments:
                data = data[channels.send(self._sock, data, segments) :]
            self._sock.sendall(data)
        except OSError:
            raise ChannelClosed from None

    def receive(self, timeout_s: float | None = None) -> Message | None:
        """The next message, None if there is none within the time. Raises ChannelClosed, also for
        data that is not a message."""
        while b"\n" not in self._buffer:
            if not self._is_readable(timeout_s):
                return None
            self._read()
        encoded, _, self._buffer = self._buffer.partition(b"\n")
        try:
            message = json.loads(encoded)
        except ValueError:
            raise ChannelClosed from None
        if not isinstance(message, dict) or not isinstance(message.get("kind"), str):
            raise ChannelClosed
        if isinstance(message.get("pid"), int):
            self.other_pid = message["pid"]
        try:
            self.segments += channels.take_handles(message.pop("handles", ()))
        except (OSError, TypeError):
            raise ChannelClosed from None
        return message

    def _is_readable(self, timeout_s: float | None) -> bool:
        try:
            return bool(channels.wait_readable([self._sock], timeout_s))
        except (OSError, ValueError):  # this end is closed
            raise ChannelClosed from None

    def _read(self) -> None:
        try:
            data, segments = channels.receive(self._sock, READ_BYTES, MAX_SEGMENTS)
        except OSError:
            data = b""
            segments = []
        self.segments += segments
        self._buffer += data
        if not data or len(self._buffer) > MAX_LINE_BYTES:
            raise ChannelClosed
