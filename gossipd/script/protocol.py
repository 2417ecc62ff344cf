"""Defines the protocol between a training script and its learner.

They use a local socket, with one JSON object per line. The key `kind` names the message. On
Windows, a message that passes file descriptors lists them in `handles` (`gossipd.system.channels`).
Tensors are in segments (`gossipd.script.transport.segments`).

A round goes like this: the learner sends `turn`, and the script trains and sends `done`. The
learner answers with `write`, and the script with `written`. The next `turn` brings the mixed model.
A streamed turn has these messages for each of its legs (`gossipd.script.transport.fragments`).

Messages from the script:
- hello: see `gossipd.script.transport.handshake`;
- folder, with a file descriptor: describes the folder in which a library such as transformers saves
  the model, so that an export can have the same files (`gossipd.exports.archive`);
- ready: the initial weights are in the segment `model`;
- step: a report of progress. `steps` is the number of steps of the turn that are done;
- done: the turn is over. Its fields are listed below;
- left: the script has ended during an overlap, and drops that overlap's steps. Only a script of
  several processes sends this, in place of the next `done`. Its field `ends` is true;
- written: the answer to `write`. For `scaffold`, `gradient` is true if the turn's mean gradient was
  written too, and `waits` is true if the script takes no step before it gets `proceed`;
- loaded, undone: the answers to `proceed` and to `undo`;
- figures: the answer to `evaluate` (`gossipd.script.metrics.evaluations`), and its `seconds`.

The fields of `done`:
- `steps`: the number of steps in the turn. It may be 0 if `ends` is true;
- `writes`: whether it has weights to write. Those of earlier legs need no further step;
- `grows`: whether it needs a turn without legs, for further layers or because of its writes;
- `batch_norm`: whether it trains a BatchNorm layer whose statistics are exchanged;
- `offset`: whether these lie beside the joint ones;
- `loss`, `first_loss`: the mean loss and the first loss, or null;
- `figures`: the script's metrics;
- `steps_s`, `step_s`: the seconds of all the turn's steps, and of a typical step;
- `finite`: whether all weights are finite;
- `ends`: whether the script trains no further;
- `samples`: the size of the training set from now on, or 0 if the size is unchanged;
- `share`: the factor by which rounds by the clock have multiplied the learning rate; else 1;
- `momentum`: with the algorithm `qg-dsgdm`, SGD's setting `momentum`, such as 0.9; else 0.

The further fields of `done` are for the guard, which has one part in the script and one in the
learner:
- `sizes`: the numbers by which the learner judges the turn, or null. The keys are:
  - `change`: the distance by which the turn has moved the parameters;
  - `moments`: a norm of the optimizers' second moments;
  - `statistics`: the norm of BatchNorm's running statistics;
  - `rate`: the expected length of a step, which is the mean learning rate times the square root of
    the number of trained values;
- `judged`: whether the script's part has judged the turn by its losses;
- `discarded`: how many steps the script's part has discarded. They are not counted in `steps`;
- `finding`: '' normally; 'worse' if steps had made the model worse; 'moments' or 'statistics' if
  these were repaired; and 'unknown' if a suspicious loss or update could not be judged.

Messages from the learner:
- welcome, with the segments: see `gossipd.script.transport.handshake`;
- refuse: the learner does not accept the script, and `reason` says why;
- turn: train one turn. `gossipd.script.transport.requests.Turn` explains each field;
- write: write the weights to the segment `model`. This follows a `done` with at least one step.
  `gossipd.script.transport.requests.Snapshot` explains the fields;
- proceed: load the edited weights, and begin the overlap;
- undo: sent in place of `write` if the learner rejects the turn (`learner.script.outliers`);
- evaluate: evaluate the model, or the `candidate` whose file descriptor comes with it;
- keep, best: only for a script with the argument `best` (`gossipd.script.metrics.best_model`);
- pause, resume: the owner pauses or resumes the training;
- say: print the text in `reason` for the script's owner;
- finish: the job has ended, and `reason` says why.

The messages turn, proceed, undo, evaluate and finish also describe the segment `model`:
- `model`: a number that identifies these weights. If it is new to the script, the script loads
  them before it handles the message;
- `changed`: the ranges [start, stop] of the flat vector to load;
- `replace`: if true, the script loads the whole vector instead, and drops its steps since `done`;
- `joint`: whether these weights are an averaged model;
- `streamed`: if true, `changed` overwrites the script's weights, and they stay its own otherwise.

A script and its daemon may be one release apart. So each new field must be optional.
"""

from __future__ import annotations

import contextlib
import json
import socket
import threading
from collections.abc import Sequence
from typing import Any

from gossipd.system import channels

VERSION = 3  # of this protocol; the hello has it
READ_BYTES = 1 << 16
# The names and shapes of 100,000 tensors take about 10 MB.
MAX_LINE_BYTES = 64 << 20
MAX_SEGMENTS = 8  # the most file descriptors that one read accepts

Message = dict[str, Any]
# How the reason in `finish` begins if the run has no rounds (gossipd run --evaluate).
ONLY_EVALUATED = "this run only evaluates its parent's model, and takes no step"


class NotRunning(Exception):
    """There is no daemon to attach to."""


class Refused(Exception):
    """The network cannot train this script's model; the message says why and what to do."""


class RunRefused(Refused):
    """A script may not continue the run that it has named, so its model stays incomplete."""


class WrongFlag(Refused, SystemExit):
    """A flag of `gossipd run` does not fit the script, the owner has answered no, or the machine
    has no room for the model. Uncaught, it ends the script with one line: a traceback would point
    at code that has no mistake."""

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
        """The other process's id, from its hello or welcome. Windows needs it to pass segments."""
        self._sock = sock
        self._buffer = bytearray()

    def fileno(self) -> int:
        return self._sock.fileno()

    def close(self) -> None:
        """End the connection, also if child processes have inherited the socket."""
        with contextlib.suppress(OSError):
            self._sock.shutdown(socket.SHUT_RDWR)
        self._sock.close()

    def send(self, kind: str, *, segments: Sequence[int] = (), **fields: Any) -> None:
        """Send one message. Raises ChannelClosed, or OSError if Windows refuses the segments."""
        # Only Windows has handles. Elsewhere, `channels.send` attaches the file descriptors.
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
