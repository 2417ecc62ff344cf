"""The connection between a training script and the learner of its daemon.

It is a local connection with one JSON object per line; on Windows, a message with descriptors names
them in `handles` (`gossipd.system.channels`). The model is in shared memory that the learner
creates: `model`, float32 [dimension]. Only one side writes to it at a time: the script when the
learner asks for its weights, else the learner. With `training.delay`, a second segment `sent` has a
copy of what the script wrote last. If the learner `corrects`, the second segment is `gradient`: the
learner writes a correction and a lookahead to it before a turn, each in bfloat16, and the script
its mean gradient after the turn, in float32.

From the script:
- hello: `version`, `parameters` and `buffers` [[name, shape], …], `grown` (whether these are more
  than the script trained at first), `samples`, `evaluates`,
  `processes`, `pid`, `rate` (of a private script: the probability of a record to be in a step),
  `real_steps` (whether the optimizer's steps are counted, and not calls of `peer.step`),
  `facts` (what must be equal at all peers besides: lists of words by name), `nesterov` (whether the
  steps are those of SGD with Nesterov momentum, which `mu` replaces);
  `frozen` (the marks of `gossipd.script.frozen`);
  `meaning` (as `facts`, but compared only with peers that know them too);
  `batch_size` (0: not told); `stepped` (whether the weights have steps on the owner's records),
  `untrained` (whether the layers that have just `grown` have none);
  `by_clock` (whether it can end a turn after some `seconds`); `uncorrected` (why its gradients
  cannot be corrected, or '');
  `rest`: what exports need besides (`gossipd.script.tensors`);
- folder, with a file descriptor: how a library saves the model (`gossipd.exports.archive`);
- ready: the initial weights are in `model`;
- step: `steps` of the turn are done;
- done: the turn is over, after `steps`, with mean `loss` or null and `figures`; `finite`: whether
  all weights are; `ends`: whether the script trains no further. It may have done no step then;
  `samples`: unless 0, the size of its training set from now on; `share`: by what its learning
  rate was multiplied; `momentum`: the factor of the momentum that `mu` replaces; `first_loss`;
  `sizes`, for a learner that `guards`: the norms of the parameters' `change`, of the optimizers'
  `moments`, and of BatchNorm's `statistics` and `mixed_statistics`, and the mean learning `rate`
  times the root of the number of trained values (daemons of 0.4.0 judge by these and `first_loss`);
  `judged`: whether the script's guard had losses to judge by; `discarded`: how many steps it has
  discarded, which are not in `steps`; `finding`: '', or that the model got `worse`, that `moments`
  or `statistics` were mended, or that a suspicion stayed `unknown`;
- written, undone: the answers to `write` and `undo`; `gradient`: whether it has written that too;
- figures: the answer to `evaluate`: `figures`, and perhaps `predictions` or `counted`
  (`gossipd.script.evaluations`).

From the learner:
- welcome, with the segments: `part`, `parts`, `buffers` (whether they are exchanged), `starts`
  (whether the script's weights are the initial ones), `ends` (whether the daemon goes on without a
  script that has ended), `grows` (whether it accepts layers that are unfrozen later), `compares`
  (whether it compares `facts`), `meanings` (and `meaning`), `folders` (whether it takes the
  message `folder`), `joint` (whether other peers may see sums only), `guards` (whether it needs
  `sizes`, and may send `undo`), `corrects` (whether the script's gradients are corrected), `pid`;
- refuse: `reason`;
- turn: do `steps` optimizer steps in round `round` of `rounds`, and take in the next model after
  `delay` steps; in a private job with this `noise`, relative to the norm `clip`; with `mu` > 0,
  replace the optimizer's momentum first (`gossipd.script.momentum`); with `discards`, the last
  turn was undone, and the optimizer must not repeat it; with `seconds` > 0, train for that long
  instead, if possible with this `share` of the learning rate (`gossipd.script.by_clock`); with
  `judges`, guard the turn (`gossipd.script.outliers`): `norm` is that of the model's parameters; if
  `corrected`, use what the segment `gradient` has (`gossipd.script.correction`);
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
from collections.abc import Sequence
from typing import Any

from gossipd.system import channels

VERSION = 3
READ_BYTES = 1 << 16
# The names and shapes of 100,000 tensors take about 10 MB.
MAX_LINE_BYTES = 64 << 20
SEGMENTS = 2

Message = dict[str, Any]


class NotRunning(Exception):
    """There is no daemon to attach to."""


class Refused(Exception):
    """The network cannot train this script's model; the message says why and what to do."""


class LineClosed(Exception):
    """The other process has closed the connection or ended."""


class Line:
    """One end of the connection."""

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
        """Send one message. Raises LineClosed, or OSError if Windows refuses the segments."""
        if handles := channels.give_handles(segments, self.other_pid):
            fields["handles"] = handles
        data = memoryview(json.dumps({"kind": kind, **fields}).encode() + b"\n")
        try:
            if segments:
                data = data[channels.send(self._sock, data, segments) :]
            self._sock.sendall(data)
        except OSError:
            raise LineClosed from None

    def receive(self, timeout_s: float | None = None) -> Message | None:
        """The next message, None if there is none within the time. Raises LineClosed, also for
        data that is not a message."""
        while b"\n" not in self._buffer:
            if not self._is_readable(timeout_s):
                return None
            self._read()
        line, _, self._buffer = self._buffer.partition(b"\n")
        try:
            message = json.loads(line)
        except ValueError:
            raise LineClosed from None
        if not isinstance(message, dict) or not isinstance(message.get("kind"), str):
            raise LineClosed
        if isinstance(message.get("pid"), int):
            self.other_pid = message["pid"]
        try:
            self.segments += channels.take_handles(message.pop("handles", ()))
        except (OSError, TypeError):
            raise LineClosed from None
        return message

    def _is_readable(self, timeout_s: float | None) -> bool:
        try:
            return bool(channels.wait_readable([self._sock], timeout_s))
        except (OSError, ValueError):  # this end is closed
            raise LineClosed from None

    def _read(self) -> None:
        try:
            data, segments = channels.receive(self._sock, READ_BYTES, SEGMENTS)
        except OSError:
            data, segments = b"", []
        self.segments += segments
        self._buffer += data
        if not data or len(self._buffer) > MAX_LINE_BYTES:
            raise LineClosed
