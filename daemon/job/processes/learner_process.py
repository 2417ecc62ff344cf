"""Start the learner process, send it commands, and end it.

Rules kept here:
- one command at a time, with exactly one reply. During long work the learner pauses between
  batches, so that other tasks can send commands;
- a learner that dies during a command raises LearnerDied; the caller never hangs;
- leaving `open_learner` ends the process at any point, because checkpoints are atomic.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
from array import array
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import IO, Protocol, TypeVar

import trio
from outcome import Error, Outcome, Value

from daemon.job.processes.process_log import bound_log, shorten
from learner.protocol.channel import (
    MAX_PARTS,
    PREFIX,
    Buffer,
    frame_head,
    mapped,
    parse_prefix,
)
from learner.protocol.confinement import Reach, environment, program, with_home
from learner.protocol.messages import Command, Failed, GoOn, Reply, Working, decode
from learner.protocol.shared_memory import SHARED_BYTES, Payload, Pool, close_all, share
from overlay.transport.websocket import open_unwrapping_nursery

R = TypeVar("R", bound=Reply)
Between = Callable[[Working], Awaitable[None]]

# How long a learner may take to exit after its channel is closed; then it is killed.
EXIT_TIMEOUT_S = 0.5
READ_BYTES = 1 << 20
# PyTorch then asks for large pages, and new tensors take half as long to fill.
LEARNER_ENVIRONMENT = {"THP_MEM_ALLOC_ENABLE": "1"}


class LearnerDied(Exception):
    """The learner process has ended."""


class LearnerFailed(Exception):
    """The learner could not execute a command; `kind` and `told` as in messages.Failed."""

    def __init__(self, kind: str, message: str, told: str = "") -> None:
        super().__init__(message)
        self.kind = kind
        self.told = told


class Learner(Protocol):
    """Executes the learner's commands, one at a time."""

    @property
    def pid(self) -> int:
        """The process id."""

    async def call(
        self,
        command: Command,
        answer: type[R],
        payload: Sequence[Payload] = (),
        between: Between | None = None,
    ) -> tuple[R, Buffer]:
        """Send a command and wait for its reply of type `answer`. `between` is called at every
        pause of long work; the work continues when it returns.

        Raises LearnerDied, or LearnerFailed with the learner's message.
        """

    async def died(self) -> str:
        """Wait until the learner has ended; returns the reason."""


class LearnerProcess:
    """A running learner process."""

    def __init__(self, stream: trio.SocketStream, process: trio.Process) -> None:
        self._stream = stream
        self._process = process
        self._lock = trio.Lock()

    @property
    def pid(self) -> int:
        """The process id."""
        return self._process.pid

    async def call(
        self,
        command: Command,
        answer: type[R],
        payload: Sequence[Payload] = (),
        between: Between | None = None,
    ) -> tuple[R, Buffer]:
        """See Learner.call. Cancelling a call kills the learner, because a reply would be lost."""
        reply, data = await self._ask(command, payload)
        while isinstance(reply, Working):
            if between is not None:
                await between(reply)
            reply, data = await self._ask(GoOn())
        if isinstance(reply, Failed):
            raise LearnerFailed(reply.kind, reply.message, reply.told)
        if not isinstance(reply, answer):
            self._process.kill()
            raise LearnerDied(f"answered {type(command).__name__} with {type(reply).__name__}")
        return reply, data

    async def died(self) -> str:
        """Wait until the process has ended; returns the reason."""
        await self._process.wait()
        return await self._exit_reason()

    async def _ask(self, command: Command, payload: Sequence[Payload] = ()) -> tuple[Reply, Buffer]:
        """Send one command and read its reply. Waiting tasks are served in order."""
        async with self._lock:
            try:
                return await self._exchange(command, payload)
            except (
                trio.BrokenResourceError, trio.ClosedResourceError, OSError, ValueError,
            ) as error:  # fmt: skip
                raise LearnerDied(await self._exit_reason()) from error
            except trio.Cancelled:
                self._process.kill()
                raise

    async def _exchange(self, command: Command, payload: Sequence[Payload]) -> tuple[Reply, Buffer]:
        size = sum(memoryview(part).nbytes for part in payload)
        head = frame_head(command, size)
        if size >= SHARED_BYTES:
            await self._send_shared(head, payload)
        else:
            await self._stream.send_all(head)
            for part in payload:
                await self._stream.send_all(part)
        return await self._receive()

    async def _send_shared(self, head: bytes, payload: Sequence[Payload]) -> None:
        parts = payload if len(payload) <= MAX_PARTS else [b"".join(payload)]
        descriptors = await trio.to_thread.run_sync(share, parts)
        try:
            rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array("i", descriptors))]
            sent = await self._stream.socket.sendmsg([head], rights)
        finally:
            close_all(descriptors)
        await self._stream.send_all(head[sent:])

    async def _receive(self) -> tuple[Reply, Buffer]:
        begin, descriptors = await self._read_prefix()
        try:
            prefix = begin + await self._read(PREFIX.size - len(begin))
            header_bytes, payload_bytes, is_shared = parse_prefix(bytes(prefix))
            reply = decode(bytes(await self._read(header_bytes)))
            if is_shared:
                return reply, mapped(descriptors, payload_bytes)  # type: ignore[return-value]
            return reply, await self._read(payload_bytes)  # type: ignore[return-value]
        finally:
            close_all(descriptors)

    async def _read_prefix(self) -> tuple[bytes, list[int]]:
        """The first bytes of a frame, and the descriptor that comes with them."""
        space = socket.CMSG_SPACE(array("i", [0]).itemsize)
        data, rights, _, _ = await self._stream.socket.recvmsg(PREFIX.size, space)
        if not data:
            raise trio.BrokenResourceError("the learner closed the channel")
        descriptors = array("i")
        for _, _, content in rights:
            descriptors.frombytes(content)
        return data, list(descriptors)

    async def _read(self, count: int) -> bytearray:
        buffer = bytearray(count)
        view = memoryview(buffer)
        while view:
            got = await self._stream.socket.recv_into(view[:READ_BYTES])
            if got == 0:
                raise trio.BrokenResourceError("the learner closed the channel")
            view = view[got:]
        return buffer

    async def _exit_reason(self) -> str:
        with trio.move_on_after(1.0):
            code = await self._process.wait()
            return f"killed by {signal.Signals(-code).name}" if code < 0 else f"exit code {code}"
        return "it stopped answering"


@asynccontextmanager
async def open_learner(
    log_file: Path, pool: Pool, *, nice: int, reach: Reach | None = None
) -> AsyncIterator[Learner]:
    """Start a learner that writes its output to `log_file`, and end it with the block. `pool` is
    the shared memory for the models that it receives. With a `reach`, the learner can use only the
    system's files, those listed in it, and a folder for temporary files.

    Raises LearnerDied if the process cannot be started.
    """
    with contextlib.ExitStack() as stack:
        try:
            stream, process = await _start(log_file, stack.enter_context(with_home(reach)))
        except OSError as error:
            raise LearnerDied(f"it cannot be started: {error}") from error
        try:
            if nice:
                with contextlib.suppress(OSError):  # already ended, or not permitted: harmless
                    own = os.getpriority(os.PRIO_PROCESS, 0)  # the daemon's may be higher
                    os.setpriority(os.PRIO_PROCESS, process.pid, max(nice, own))
            async with open_unwrapping_nursery() as nursery:
                nursery.start_soon(bound_log, log_file)
                with pool.opened():
                    yield LearnerProcess(stream, process)
                nursery.cancel_scope.cancel()
        finally:
            await _end(stream, process)


async def _start(log_file: Path, reach: Reach | None) -> tuple[trio.SocketStream, trio.Process]:
    ours, theirs = socket.socketpair()
    try:
        shorten(log_file)
        with theirs, log_file.open("ab") as log:
            process = await _spawn(theirs, log, reach)
    except BaseException:
        ours.close()
        raise
    return trio.SocketStream(trio.socket.from_stdlib_socket(ours)), process


async def _spawn(channel: socket.socket, log: IO[bytes], reach: Reach | None) -> trio.Process:
    return await trio.lowlevel.open_process(
        [*program("learner.worker", reach), "--fd", str(channel.fileno())],
        stdin=subprocess.DEVNULL,
        stdout=log,
        stderr=log,
        pass_fds=[channel.fileno()],
        env=environment(reach) | LEARNER_ENVIRONMENT,
        # Ctrl-C in the terminal signals only the daemon, which then ends its learner.
        start_new_session=True,
    )


async def _end(stream: trio.SocketStream, process: trio.Process) -> None:
    with trio.CancelScope(shield=True):
        await trio.aclose_forcefully(stream)
        with trio.move_on_after(EXIT_TIMEOUT_S):
            await process.wait()
        if process.poll() is None:
            process.kill()
            await process.wait()


T = TypeVar("T")


async def run_in(nursery: trio.Nursery, work: Callable[[], Awaitable[T]]) -> T:
    """Run `work` in `nursery` and return its result, so that cancelling the caller does not cancel
    the work. Raises LearnerFailed or LearnerDied from `work`, or LearnerDied if the nursery ends
    first."""
    send, receive = trio.open_memory_channel[Outcome[T]](1)

    async def run() -> None:
        with send:  # closed when the nursery ends, so that the caller does not wait for ever
            try:
                send.send_nowait(Value(await work()))
            except (LearnerFailed, LearnerDied) as error:
                send.send_nowait(Error(error))

    nursery.start_soon(run)
    try:
        return (await receive.receive()).unwrap()
    except trio.EndOfChannel:
        raise LearnerDied("training ended meanwhile") from None
