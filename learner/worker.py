"""The learner process: `python -m learner.worker --fd N`, started by the daemon.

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
import select
import signal
import socket
import threading
import time
from functools import partial
from typing import TYPE_CHECKING

from learner.protocol.channel import Channel, ChannelClosed
from learner.protocol.libraries import NO_TORCH, lacks_torch
from learner.protocol.means import CheckValues
from learner.protocol.messages import Failed, GoOn, ReadRows, Working
from learner.protocol.shared_memory import Pool

if TYPE_CHECKING:
    from learner.learner import Learner

PARENT_CHECK_S = 1.0
EXIT_ORPHANED = 3


def main() -> int:
    """Serve the socket `--fd` until the daemon closes it. Returns the exit status."""
    parser = argparse.ArgumentParser(prog="learner.worker", description="gossipd's learner process")
    parser.add_argument("--fd", type=int, required=True, help="the inherited socketpair's end")
    arguments = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s %(levelname)s %(message)s")
    # Ctrl-C and SIGHUP may go to many processes, but the daemon decides when this one stops.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    # A scheduler sends SIGTERM to all processes, and the daemon needs this one to save the model.
    # Children, such as a DataLoader's workers, must still end by it, so it is not SIG_IGN.
    signal.signal(signal.SIGTERM, lambda *_: None)
    os.register_at_fork(after_in_child=lambda: signal.signal(signal.SIGTERM, signal.SIG_DFL))
    threading.Thread(target=_watch_parent, args=(os.getppid(),), daemon=True).start()
    with socket.socket(fileno=arguments.fd) as sock:
        if Channel(sock).next_is(ReadRows):
            _serve_statistics(sock)
        elif Channel(sock).next_is(CheckValues):
            _serve_averages(sock)
        elif lacks_torch():
            _refuse_all(sock, Failed("library", NO_TORCH))
        else:
            serve(sock, _new_learner())
    return 0


def _serve_statistics(sock: socket.socket) -> None:
    """A job without a model needs no PyTorch, whose import takes longer than most statistics."""
    from learner.replies import reply_to
    from learner.statistics.study import StudyCommands

    channel, study = Channel(sock), StudyCommands()
    with contextlib.suppress(ChannelClosed):
        while True:
            channel.send(*reply_to(*channel.receive(), study.answer))


def _serve_averages(sock: socket.socket) -> None:
    """Compute for `average`, which needs no PyTorch either."""
    from learner.replies import reply_to
    from learner.sums import means

    channel = Channel(sock)
    pool = Pool()
    with pool.opened(), contextlib.suppress(ChannelClosed):
        while True:
            channel.send(*reply_to(*channel.receive(), partial(means.answer, pool)))


def _refuse_all(sock: socket.socket, failure: Failed) -> None:
    """Give one answer to every command, so that the owner reads it in the daemon's status."""
    channel = Channel(sock)
    with contextlib.suppress(ChannelClosed):
        while True:
            channel.receive()
            channel.send(failure)


def _new_learner() -> Learner:
    """Import PyTorch and create a learner. What the import creates stays until the process ends:
    without the garbage collector it takes a tenth less CPU time, and no later collection has to
    look at it."""
    gc.disable()
    from learner.learner import Learner

    gc.freeze()
    gc.enable()
    return Learner()


def serve(sock: socket.socket, learner: Learner) -> None:
    """Answer commands one after the other until the daemon closes the channel."""
    channel = Channel(sock)

    def pause(working: Working) -> None:
        channel.send(working)
        answer_until_go_on()

    def answer_until_go_on() -> None:
        while True:
            wait_for_command()
            command, payload = channel.receive()
            if isinstance(command, GoOn):
                return
            reply, outgoing = learner.answer(command, payload)
            del payload  # so that the reply returns the daemon's memory
            channel.send(reply, outgoing)
            del outgoing

    def wait_for_command() -> None:
        while others := learner.idle_sources:
            ready, _, _ = select.select([sock, *others], [], [])
            if sock in ready:
                return
            for source in ready:
                others[source]()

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
    """Exit when the parent process changes, which means that the daemon died."""
    while os.getppid() == parent:
        time.sleep(PARENT_CHECK_S)
    os._exit(EXIT_ORPHANED)


if __name__ == "__main__":
    raise SystemExit(main())
