"""Connects a script to its learner: waits until the learner listens, and performs the handshake."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from gossipd.broker import LEARNER, connection_for, is_confined
from gossipd.client import UNREACHABLE, ControlError, Target, call
from gossipd.script.model.tensors import Weights, dimension
from gossipd.script.processes.preemption import refuse_if_preempted
from gossipd.script.processes.ranks import Ranks, in_first_process
from gossipd.script.protocol import (
    ChannelClosed,
    JsonChannel,
    Message,
    NotRunning,
    Refused,
    wrong_flag,
)
from gossipd.script.runs.asking import record_code
from gossipd.script.runs.attached_runs import append_run
from gossipd.script.runs.finding import RunRequest
from gossipd.script.runs.old_daemon import OLD_DAEMON
from gossipd.script.terminal import Waiting
from gossipd.script.transport.common_memory import map_in_all
from gossipd.script.transport.connection import SEE_STATUS, Attachment
from gossipd.script.transport.handshake import Hello, TooOld, Welcome
from gossipd.script.transport.segments import BYTES_PER_VALUE, Segments
from gossipd.system import local_connections

if TYPE_CHECKING:
    from gossipd.api.training import TrainStatus

# The timeout for asking the daemon why the script waits. It is short, because the learner may send
# the next turn meanwhile.
STATUS_S = 2.0
SCRIPT = "script"  # the job's model.name for training scripts
BETWEEN_TURNS = "the daemon prepares, exchanges or mixes this round's models"


def connect_in_first_process(ranks: Ranks, connect: Callable[[], Attachment]) -> Attachment:
    """Call `connect` in the first process of torch.distributed. The other processes get the
    welcome message and perhaps the segments, or the same error.
    """
    attachment: Attachment | None = None

    def welcome_of_new_connection() -> Welcome:
        nonlocal attachment
        attachment = connect()
        return attachment.welcome

    welcome = in_first_process(ranks, welcome_of_new_connection)
    attachment = attachment or Attachment(welcome)
    if ranks.count == 1:
        return attachment
    common_segments = map_in_all(ranks, attachment.segments, attachment.descriptors)
    for descriptor in attachment.descriptors.values():
        os.close(descriptor)
    return replace(attachment, descriptors={}, common_segments=common_segments)


def connect_to_learner(
    target: Target, weights: Weights, hello: Hello, request: RunRequest
) -> Attachment:
    """Wait for the script's run and its learner, and connect. Raises NotRunning or Refused."""
    waiting = Waiting()
    while True:
        refuse_if_preempted()  # a script that a scheduler is stopping must not wait
        # Ask for the run in each pass, because another job may arrive meanwhile. `location` has the
        # run, or the `reason` why the script must wait for it.
        location = request.locate(hello)
        if not location.reason:
            addressed = replace(hello, run=location.run, is_run_finished=location.is_finished)
            if (attachment := try_to_connect(target, weights, addressed)) is not None:
                request.on_attached(location)
                append_run(location.run or attachment.welcome.run)
                if not location.is_finished:
                    record_code(target, attachment.welcome.run)
                return replace(attachment, why_waiting=lambda: _why_no_turn(target))
        waiting.pause(location.reason or _why_waiting(target))


def try_to_connect(target: Target, weights: Weights, hello: Hello) -> Attachment | None:
    """Try the handshake once. Returns None if no learner accepts the script now. Raises Refused."""
    with contextlib.suppress(OSError):
        channel = JsonChannel(_learner_connection(target))
        try:
            channel.send("hello", **hello.to_message())
            if (reply := channel.receive()) is not None:
                return _attachment_from(reply, channel, weights, processes=hello.processes)
        except ChannelClosed:  # the daemon ends, or the learner has another run
            channel.close()
    return None


def _learner_connection(target: Target) -> socket.socket:
    """Raises OSError if no learner listens."""
    if is_confined():
        return connection_for(LEARNER)
    return local_connections.connect(_script_socket(target))


def _script_socket(target: Target) -> Path:
    """Return the socket on which the learner of the script's job listens."""
    # If the script names its job, only the daemon knows the path.
    if target.job:
        with contextlib.suppress(ControlError):
            return Path(call(target, "train.status")["script_socket"])
    return target.socket_path.with_suffix(".script")


def _attachment_from(
    reply: Message, channel: JsonChannel, weights: Weights, *, processes: int
) -> Attachment:
    """Read the learner's reply to a hello, and map the shared memory. Raises Refused."""
    if reply["kind"] == "refuse":
        channel.close()
        # A lack of memory or disk space is no mistake of the script, so it gets no traceback.
        raise wrong_flag(reply["reason"]) if reply.get("lacks_room") else Refused(reply["reason"])
    try:
        welcome = Welcome.from_message(reply)
    except TooOld:
        channel.close()
        raise Refused(OLD_DAEMON) from None
    except ValueError as error:
        channel.close()
        raise Refused(
            f"the daemon's welcome is malformed ({error}); install the same gossipd for both"
        ) from None
    shapes = [*weights.parameters, *(weights.buffers if welcome.exchanges_buffers else ())]
    size_bytes = BYTES_PER_VALUE * dimension(shapes)
    descriptors = {name: channel.segments.pop(0) for name in welcome.segment_names}
    copies = {}
    if processes > 1:
        copies = {name: os.dup(descriptor) for name, descriptor in descriptors.items()}
    return Attachment(welcome, channel, Segments.map(descriptors, size_bytes), descriptors=copies)


def _why_waiting(target: Target) -> str:
    """Ask the daemon why no learner accepts a script now. Raises NotRunning without a daemon, and
    Refused if the network trains a built-in model."""
    try:
        job = call(target, "job.show")["job"]
        status = call(target, "train.status")
    except ControlError as error:
        if error.exit_code == UNREACHABLE:
            hint = "or set GOSSIPD_ALONE=1 to train without a network"
            raise NotRunning(f"{error}, {hint}") from None
        return str(error)
    if job is None:
        return (
            'the network has no job yet; submit one with [model] name = "script":'
            " gossipctl job submit FILE (gossipd manual scripts)"
        )
    if (name := job["model"]["name"]) != SCRIPT:
        raise Refused(
            f"the network trains the built-in model {name!r}, not a script; its daemons do that by"
            ' themselves. To train this script, submit a job with [model] name = "script"'
            " (gossipd manual scripts)"
        )
    # In this state, the daemon's own reason would advise the owner to start a script.
    if status["state"] == "no script":
        return "the daemon is starting"
    return _wait_reason_of(status)


def _why_no_turn(target: Target) -> str:
    """Ask the daemon why the learner sends nothing to an attached script."""
    try:
        return _wait_reason_of(call(target._replace(timeout_s=STATUS_S), "train.status"))
    except ControlError:  # if it has ended, the script notices that next
        return SEE_STATUS


def _wait_reason_of(status: TrainStatus) -> str:
    if wait := status["script_wait"]:  # the daemon's wording for scripts
        return wait
    if status["state"] == "training":  # only scripts take steps, so name what the daemon does
        return f"{status['reason'] or BETWEEN_TURNS}; see: gossipctl status"
    reason = f" ({status['reason']})" if status["reason"] else ""
    finding = f"the daemon is {status['state']}{reason}"
    return finding if status["state"] == "starting" else f"{finding}; see: gossipctl status"
