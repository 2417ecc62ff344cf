"""The learner process: `python -m learner.worker --fd N`, started by the daemon.

The daemon's first command decides what this process serves: a study's statistics, plain averages of
tensors, or training. Only training imports PyTorch.

Rules kept here:
- blocking I/O: receive a command on the inherited socket, send exactly one reply;
- between two batches of long work it sends `Working` and answers other commands until it receives
  `GoOn`;
- it never outlives its daemon: it exits with 0 when the channel closes, and with 3 when a thread
  sees that the parent process died (a long step does not read the channel);
- it logs to standard error, and ignores Ctrl-C, SIGHUP and SIGTERM: the daemon stops it.
"""

from __future__ import annotations

import argparse
import contextlib
import gc
import logging
import os
import threading
from functools import partial
from typing import TYPE_CHECKING

from gossipd.system import channels, processes
from learner.protocol.channel import Channel, ChannelClosed, Received
from learner.protocol.libraries import NO_TORCH, lacks_torch
from learner.protocol.means import CheckValues
from learner.protocol.messages import Configure, Failed, GoOn, Message, ReadRows, Working
from learner.protocol.shared_memory import Pool

if TYPE_CHECKING:
    from learner.exchange.interface import Answer
    from learner.learner import Learner

EXIT_ORPHANED = 3


class _Replaced(BaseException):
    """Abandons a command that waits for a script, because a new `Configure` has arrived.

    It carries that `Configure`, and the abandoned command gets no reply. It is not an `Exception`,
    which `Learner.answer` would turn into a `Failed` reply.
    """


def main() -> int:
    """Serve the socket `--fd` until the daemon closes it. Returns the exit status."""
    parser = argparse.ArgumentParser(prog="learner.worker", description="gossipd's learner process")
    parser.add_argument("--fd", type=int, required=True, help="this end of the channel")
    arguments = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(levelname)s %(message)s")
    processes.leave_stopping_to_parent()  # the daemon needs this process to save the model
    parent = os.getppid()
    threading.Thread(target=_watch_parent, args=(parent,), daemon=True).start()
    with channels.passed_end(arguments.fd) as sock:
        channel = Channel(sock, parent)
        if channel.next_is(ReadRows):
            _serve_statistics(channel)
        elif channel.next_is(CheckValues):
            _serve_averages(channel)
        elif lacks_torch():
            _refuse_all(channel, Failed("library", NO_TORCH))
        else:
            serve(channel, _new_learner())
    return 0


def _serve_statistics(channel: Channel) -> None:
    """Serve a job without a model. Importing PyTorch would take longer than most statistics."""
    from learner.replies import reply_to
    from learner.study import load_study

    study = load_study()
    with contextlib.suppress(ChannelClosed):
        while True:
            channel.send(*reply_to(*channel.receive(), study.answer))


def _serve_averages(channel: Channel) -> None:
    """Serve the API's method `average`."""
    from learner.exchange.sums import means
    from learner.replies import reply_to

    pool = Pool()
    with pool.opened(), contextlib.suppress(ChannelClosed):
        while True:
            channel.send(*reply_to(*channel.receive(), partial(means.answer, pool)))


def _refuse_all(channel: Channel, failure: Failed) -> None:
    """Answer every command with `failure`, which the owner then sees in the daemon's status."""
    with contextlib.suppress(ChannelClosed):
        while True:
            channel.receive()
            channel.send(failure)


def _new_learner() -> Learner:
    """Import PyTorch and create a learner.

    The objects that the import creates stay until the process ends. So the garbage collector is
    turned off during the import, which saves a tenth of its CPU time. The objects are then frozen,
    so that no later collection has to scan them.
    """
    gc.disable()
    from learner.learner import Learner

    gc.freeze()
    gc.enable()
    return Learner()


def serve(channel: Channel, learner: Learner) -> None:
    """Answer commands one after the other until the daemon closes the channel."""

    def pause(working: Working) -> None:
        """Report progress, and answer other commands. The learner calls this during long work."""
        channel.send(working)
        answer_until_go_on(is_replaceable=bool(working.no_script))

    def answer_until_go_on(*, is_replaceable: bool = False) -> None:
        while True:
            wait_for_command()
            command, payload = channel.receive()
            if isinstance(command, GoOn):
                return
            if is_replaceable and isinstance(command, Configure):
                raise _Replaced(command)
            reply, outgoing = answer(command, payload)
            del payload  # so that the reply can hand the shared memory back to the daemon
            channel.send(reply, outgoing)
            del outgoing  # so that its memory is not held during the wait for the next command

    def answer(command: Message, payload: Received) -> Answer:
        while True:
            try:
                return learner.answer(command, payload)
            except _Replaced as replaced:
                (command,) = replaced.args

    def wait_for_command() -> None:
        """Serve the learner's other sockets, through which training scripts connect, until a
        command arrives. Without such sockets, return at once, because `receive` waits.
        """
        while others := learner.idle_sources:
            sources: list[channels.Source] = [channel, *others]
            ready = channels.wait_readable(sources)
            if channel in ready:
                return
            for source, handle in others.items():
                if source in ready:
                    handle()

    learner.pause = pause
    try:
        with learner.pool.opened():
            while True:
                answer_until_go_on()
    except ChannelClosed:
        return
    finally:
        learner.close()


def _watch_parent(parent: int) -> None:
    processes.wait_for_parent(parent)
    os._exit(EXIT_ORPHANED)


if __name__ == "__main__":
    raise SystemExit(main())
