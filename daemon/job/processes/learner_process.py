"""Starts the learner, sends it commands over a socket, and ends it.

A command or reply can have a large payload, such as a model, which travels through shared memory.
`Loans` tracks the segments that the two processes have passed to each other.

Rules kept here:
- the learner gets one command at a time, and sends exactly one reply to each. During long work, it
  replies `Working` between batches, and waits for the command `GoOn`. In this *break*, other tasks
  can send commands;
- the daemon maps nothing that the learner can shrink, which would kill it (SIGBUS). It copies such
  a payload first;
- a learner that dies during a command raises LearnerDied; the caller never hangs;
- leaving `open_learner` ends the process, whatever it does. That is safe, because checkpoints are
  written atomically.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import IO, Protocol, TypeVar

import trio
from outcome import Error, Outcome, Value

from daemon.job.processes.process_log import bound_log, shorten
from gossipd.messages import Message
from gossipd.system import channels, processes
from gossipd.system.scratch import IN_MEMORY, Scratch
from gossipd.system.shared_memory import can_shrink
from learner.protocol.channel import PREFIX, Buffer, as_parts, body_bytes, pack, unpack
from learner.protocol.loans import Loans
from learner.protocol.messages import Command, Failed, GoOn, Reply, Rested, Working
from learner.protocol.shared_memory import Payload, Pool, close_all
from learner.sandbox.confinement import Reach, environment, program, with_home
from overlay.transport.websocket import open_unwrapping_nursery

R = TypeVar("R", bound=Reply)
Between = Callable[[Working], Awaitable[None]]

# How long a learner may take to exit after its channel is closed; then it is killed.
EXIT_TIMEOUT_S = 0.5
READ_BYTES = 1 << 16
# With this variable, PyTorch asks the system for huge memory pages, and new tensors take half as
# long to fill.
LEARNER_ENVIRONMENT = {"THP_MEM_ALLOC_ENABLE": "1"}


class LearnerDied(Exception):
    """The learner process has ended. `was_killed` is true if the system killed it, as it does when
    memory runs out.
    """

    def __init__(self, reason: str, *, was_killed: bool = False) -> None:
        super().__init__(reason)
        self.was_killed = was_killed


class LearnerFailed(Exception):
    """The learner could not execute a command.

    `kind` says what has failed, such as "data" or "model" (see `Failed` in the learner's protocol).
    `reason_code` is the code that other members are told (`learner.job.reasons`), or ''.
    """

    def __init__(self, kind: str, message: Message | str, reason_code: str = "") -> None:
        super().__init__(message)
        self.kind = kind
        self.reason_code = reason_code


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
        """Send a command, and return its reply of type `answer` with the reply's payload. `between`
        is called in every break of long work; the work continues when it returns.

        Raises LearnerDied, or LearnerFailed with the learner's message.
        """

    async def died(self) -> LearnerDied:
        """Wait until the learner has ended; returns the reason."""


class LearnerProcess:
    """A running learner process."""

    def __init__(
        self, sock: socket.socket, process: trio.Process, loans: Loans, scratch: Scratch, pool: Pool
    ) -> None:
        """`sock` is a non-blocking standard socket. A Trio socket would yield to the scheduler at
        each call, which costs time.
        """
        self._socket = sock
        self._loans = loans
        self._scratch = scratch
        self._pool = pool
        self._process = process
        self._lock = trio.Lock()

    @property
    def pid(self) -> int:
        return self._process.pid

    async def call(
        self,
        command: Command,
        answer: type[R],
        payload: Sequence[Payload] = (),
        between: Between | None = None,
    ) -> tuple[R, Buffer]:
        """Send a command, as `Learner.call` describes. Cancelling a call kills the learner, because
        its reply would be lost.
        """
        reply, data = await self._ask(command, payload)
        while isinstance(reply, Working):
            if between is not None:
                await between(reply)
            reply, data = await self._ask(GoOn())
        if isinstance(reply, Failed):
            raise LearnerFailed(reply.kind, reply.message, reply.reason_code)
        if not isinstance(reply, answer):
            self._process.kill()
            raise LearnerDied(f"answered {type(command).__name__} with {type(reply).__name__}")
        if isinstance(reply, Rested):  # no further round needs memory for the partners' messages
            self._pool.drop_unused()
        return reply, data

    async def died(self) -> LearnerDied:
        await self._process.wait()
        return await self._exit_reason()

    async def _ask(self, command: Command, payload: Sequence[Payload] = ()) -> tuple[Reply, Buffer]:
        """Tasks take turns, in the order of their calls."""
        await trio.lowlevel.checkpoint_if_cancelled()
        try:
            # Take the lock without yielding; other tasks can run while the reply is awaited.
            self._lock.acquire_nowait()
        except trio.WouldBlock:
            await self._lock.acquire()
        try:
            return await self._exchange(command, payload)
        except (trio.BrokenResourceError, trio.ClosedResourceError, OSError, ValueError) as error:
            raise await self._exit_reason() from error
        except trio.Cancelled:
            self._process.kill()
            raise
        finally:
            self._lock.release()

    async def _exchange(self, command: Command, payload: Sequence[Payload]) -> tuple[Reply, Buffer]:
        """The caller holds the lock."""
        parts = as_parts(payload)
        loans = self._loans
        if loans.has_to_copy(parts):  # copying into shared memory would block the event loop
            frame, descriptors = await trio.to_thread.run_sync(
                pack, command, parts, loans, self.pid
            )
        else:
            frame, descriptors = pack(command, parts, loans, self.pid)
        try:
            await self._send(frame, descriptors)
        finally:
            close_all(descriptors)
        return await self._receive()

    async def _send(self, frame: bytes, descriptors: list[int]) -> None:
        """The learner has read all earlier frames, so the first `send` never blocks."""
        sock = self._socket
        rest = memoryview(frame)
        sent = channels.send(sock, frame, descriptors)
        while rest := rest[sent:]:
            await trio.lowlevel.wait_writable(sock)
            sent = sock.send(rest)

    async def _receive(self) -> tuple[Reply, Buffer]:
        """A frame's prefix has a fixed size, and gives the length of the body. The learner sends
        nothing more until the next command, so no read can go beyond the frame.
        """
        await trio.lowlevel.wait_readable(self._socket)
        first_bytes, descriptors = channels.receive(self._socket, READ_BYTES, max_descriptors=1)
        try:
            data = bytearray(first_bytes)
            await self._read(data, PREFIX.size)
            prefix = data[: PREFIX.size]
            body = data[PREFIX.size :]
            await self._read(body, body_bytes(prefix))
            if any(map(can_shrink, descriptors)):
                descriptors = await trio.to_thread.run_sync(self._replace_by_copy, descriptors)
            reply, payload = unpack(prefix, body, descriptors, self._loans)
        finally:
            close_all(descriptors)
        if isinstance(payload, tuple):  # several buffers, which only a command may have
            raise ValueError("a reply has one part")
        return reply, payload  # type: ignore[return-value]

    def _replace_by_copy(self, descriptors: Sequence[int]) -> list[int]:
        """Copy the learner's file, and close it if that succeeds. Raises OSError."""
        size_bytes = os.fstat(descriptors[0]).st_size
        with open(descriptors[0], "rb", closefd=False) as file:
            file.seek(0)
            copy = self._scratch.copy_to_segment(file, size_bytes)
        close_all(descriptors)
        return [copy]

    async def _read(self, data: bytearray, count: int) -> None:
        """Extend `data` to `count` bytes."""
        while len(data) < count:
            await trio.lowlevel.wait_readable(self._socket)
            if not (more := self._socket.recv(READ_BYTES)):
                raise trio.BrokenResourceError("the learner closed the channel")
            data += more

    async def _exit_reason(self) -> LearnerDied:
        with trio.move_on_after(1.0):
            code = await self._process.wait()
            was_killed = processes.may_have_lacked_memory(code)
            return LearnerDied(processes.exit_reason(code), was_killed=was_killed)
        return LearnerDied("it stopped answering")


@asynccontextmanager
async def open_learner(
    log_file: Path,
    pool: Pool,
    *,
    nice: int,
    reach: Reach | None = None,
    scratch: Scratch = IN_MEMORY,
) -> AsyncIterator[Learner]:
    """Start a learner that writes its output to `log_file`, and end it with the block.

    - `pool`: the shared memory for the models that it receives.
    - `nice`: how far to lower its priority; 0 leaves it.
    - `reach`: if given, the learner is sandboxed. It can use only the system's files, the files
      that `reach` lists, and a folder for temporary files.
    - `scratch`: for the daemon's copies of large replies. The learner must not write its folder.

    Raises LearnerDied if the process cannot be started.
    """
    with contextlib.ExitStack() as stack:
        try:
            # `with_home` adds the folder for temporary files to `reach`.
            sock, process = await _start(log_file, stack.enter_context(with_home(reach)))
        except OSError as error:
            raise LearnerDied(f"it cannot be started: {error}") from error
        loans = stack.enter_context(contextlib.closing(Loans()))
        try:
            if nice:
                # The process has already ended, or the call is not permitted. Both are harmless.
                with contextlib.suppress(OSError):
                    processes.lower_priority(process.pid, nice)
            async with open_unwrapping_nursery() as nursery:
                nursery.start_soon(bound_log, log_file)
                with pool.opened():
                    yield LearnerProcess(sock, process, loans, scratch, pool)
                nursery.cancel_scope.cancel()
        finally:
            await _end(sock, process)


async def _start(log_file: Path, reach: Reach | None) -> tuple[socket.socket, trio.Process]:
    daemon_end, learner_end = channels.private_pair()
    try:
        shorten(log_file)
        with learner_end, processes.open_log(log_file) as log:
            process = await _spawn(learner_end, log, reach)
    except BaseException:
        daemon_end.close()
        raise
    daemon_end.setblocking(False)
    return daemon_end, process


async def _spawn(channel: socket.socket, log: IO[bytes], reach: Reach | None) -> trio.Process:
    command, options = processes.popen_arguments(
        [*program("learner.worker", reach), "--fd", str(channel.fileno())],
        processes.Kind.APART,  # Ctrl-C reaches only the daemon, which then ends its learner
        stdout=log,
        stderr=log,
        env=environment(reach) | LEARNER_ENVIRONMENT,
        **channels.options_to_pass(channel),
    )
    process = await trio.lowlevel.open_process(command, **options)
    processes.end_with_this_process(process.pid)
    if process.stdin is not None:
        # On Windows, the channel is passed through stdin. A broken pipe means that the learner
        # has ended already, and the first command will report why.
        with trio.CancelScope(shield=True), contextlib.suppress(trio.BrokenResourceError):
            # The pipe's buffer takes the whole input, so this does not block.
            async with process.stdin:
                await process.stdin.send_all(channels.input_to_pass(channel, process.pid))
    return process


async def _end(sock: socket.socket, process: trio.Process) -> None:
    with trio.CancelScope(shield=True):
        trio.lowlevel.notify_closing(sock)
        sock.close()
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
