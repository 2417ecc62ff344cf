"""Defines the protocol between a training script and its learner.

The *learner* is the daemon's process that mixes the script's weights with those of other peers. A
*turn* is the script's local training in one round. A *segment* is a block of memory that both
share. The *guard* discards steps that have made the model worse (`gossipd.script.outliers`).

It is a local connection with one JSON object per line. On Windows, a message with descriptors names
them in `handles` (`gossipd.system.channels`).

Tensors are in shared memory (`gossipd.script.segments`).

From the script:
- hello: see `gossipd.script.handshake`;
- folder, with a file descriptor: how a library saves the model (`gossipd.exports.archive`);
- ready: the initial weights are in `model`;
- step: `steps` of the turn are done;
- done: the turn is over.
  - `steps`: how many it had, perhaps 0 if the script `ends`;
  - `loss`, `first_loss`: the mean and the first loss, or null. `figures`: the script's metrics;
  - `steps_s`, `step_s`: the seconds in all its steps, and in a usual one;
  - `finite`: whether all weights are finite;
  - `ends`: whether the script trains no further;
  - `samples`: the size of its training set from now on, or 0 if that is unchanged;
  - `share`: the factor of its learning rate in this turn;
  - `momentum`: the factor of the momentum that `mu` replaces;
  - `sizes`, if the learner has a guard: the norms of the parameters' `change`, of the optimizers'
    `moments`, and of BatchNorm's `statistics` and `mixed_statistics`. Its `rate` is the mean
    learning rate times the root of the number of trained values. Daemons of 0.4.0 judge a turn by
    these and `first_loss`;
  - `judged`: whether the script's guard had losses. Without them, its evidence is weaker;
  - `discarded`: how many steps the guard has discarded. They are not in `steps`;
  - `finding`: '', or that the model got `worse`, that `moments` or `statistics` were repaired, or
    that a suspicion stayed `unknown`;
- left: in place of the next `done`, a script of several processes `ends` during a plan's overlap;
- written, undone: the answers to `write` and `undo`. `gradient`: whether it has written that too;
- figures: the answer to `evaluate` (`gossipd.script.evaluations`).

From the learner:
- welcome, with the segments: see `gossipd.script.handshake`;
- refuse: `reason`;
- turn: do `steps` optimizer steps in round `round` of `rounds`.
  - `delay`: take in the next model after so many steps;
  - `span` > 0: the turn follows a plan, and has so many rounds of `steps`, from `round` on;
  - `noise`, `clip`: in a private job, the noise relative to the clipping norm, and that norm;
  - `mu` > 0: replace the optimizer's momentum first (`gossipd.script.momentum`);
  - `discards`: the last turn was undone, so drop the optimizer's momentum;
  - `seconds` > 0: train for that long instead, if possible with the learning rate multiplied by
    `share` (`gossipd.script.by_clock`);
  - `judges`: guard the turn (`gossipd.script.outliers`). `norm` is that of the model's parameters;
  - `corrected`: use the segment `correction` (`gossipd.script.correction`);
- write: write the weights to `model`, after `done` with at least one step; by the clock, first
  apply `carry` and `counts` (`gossipd.script.momentum`);
- undo: in place of `write`, the turn is held back (`learner.script.outliers`);
- evaluate: evaluate the model;
- pause, resume: the owner pauses training;
- say: `reason` is something for the script's owner;
- finish: `reason`.

turn, undo, evaluate and finish have the version `model` of the shared model. The script takes in a
version that it does not have: the values in `changed`, a list of ranges [start, stop]. With
`replace`, it takes in the whole model, and its own steps since `done` are dropped.

Scripts may have an older copy of this package, and daemons may be older than a script's copy. So a
field that is new is optional at the other end.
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
    """A script may not go on with its named run, whose model so stays incomplete."""


class WrongFlag(Refused, SystemExit):
    """A flag of `gossipd run` does not fit the script. Uncaught, it ends the script with its
    message as one line: a traceback would point at code that has no mistake."""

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
