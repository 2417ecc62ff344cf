"""Creates private connections (*channels*) to child processes, and passes open files on them.

On Linux and macOS, a channel is a socket pair, and the kernel carries descriptors beside the bytes.

On Windows, a channel is a TCP connection on loopback, to whose port any local program could
connect. So the two ends exchange random secrets before a child gets one end. To pass a file, the
sender duplicates its handle into the receiving process, and lists the handle in the message.
Portable code uses both ways, and each does nothing on the other system:

    message["handles"] = give_handles(descriptors, pid)     # none on Linux and macOS
    send(sock, encode(message), descriptors)

    data, descriptors = receive(sock, size, count)          # none on Windows
    descriptors += take_handles(decode(data)["handles"])

Training scripts use this module, so it needs only the standard library on all systems.
"""

from __future__ import annotations

import contextlib
import math
import os
import select
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Protocol, TypeVar

SECRET_BYTES = 32
CONNECT_S = 5.0  # loopback takes a millisecond, unless a firewall holds the connection
MAX_STRANGERS = 64  # `_pair_through` gives up after this many connections from other programs
INTERRUPT_CHECK_S = 0.2  # on Windows, the longest delay before Ctrl-C interrupts a wait
PASSED_FILES = "GOSSIPD_PASSED_FILES"  # an environment variable; see `passing_files`


class Source(Protocol):
    """A socket, or an object that has one."""

    def fileno(self) -> int: ...


S = TypeVar("S", bound=Source)


def private_pair() -> tuple[socket.socket, socket.socket]:
    """Return two blocking sockets that are connected to each other. Raises OSError."""
    if sys.platform == "win32":
        with socket.socket() as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
            listener.bind(("127.0.0.1", 0))
            listener.listen(MAX_STRANGERS)
            return _pair_through(listener)
    else:
        return socket.socketpair()


def _pair_through(listener: socket.socket) -> tuple[socket.socket, socket.socket]:
    """Connect to a TCP listener of this process, and check that the two sockets are connected to
    each other and not to another program. Raises OSError.
    """
    listener.settimeout(CONNECT_S)
    with contextlib.ExitStack() as on_error:
        first = on_error.enter_context(socket.create_connection(listener.getsockname(), CONNECT_S))
        for _ in range(MAX_STRANGERS):
            second, address = listener.accept()
            if address == first.getsockname():
                break
            second.close()
        else:
            raise ConnectionError("other programs keep connecting to a private channel")
        on_error.enter_context(second)
        second.settimeout(CONNECT_S)
        for sender, receiver in ((first, second), (second, first)):
            sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            secret = os.urandom(SECRET_BYTES)
            sender.sendall(secret)
            with receiver.makefile("rb") as stream:
                if stream.read(SECRET_BYTES) != secret:
                    raise ConnectionError("another program has answered on a private channel")
        on_error.pop_all()  # all went well, so keep both sockets open
    first.settimeout(None)
    second.settimeout(None)
    return first, second


def options_to_pass(end: socket.socket) -> dict[str, Any]:
    """Return the options of Popen that pass a channel's end to a child.

    The parent then writes `input_to_pass` to the child's `stdin`, if that is a pipe, and closes it.
    The child calls `passed_end`."""
    if sys.platform == "win32":
        return {"stdin": subprocess.PIPE}
    else:
        return {"stdin": subprocess.DEVNULL, "pass_fds": [end.fileno()]}


def input_to_pass(end: socket.socket, child: int) -> bytes:
    """Return the bytes from which the process with the id `child` rebuilds the socket on Windows.
    No other process can use them. Raises OSError.
    """
    if sys.platform == "win32":
        return end.share(child)
    else:
        return b""


def passed_end(number: int) -> socket.socket:
    """Return the socket that this process's parent has passed. `number` is the socket's descriptor
    in the parent. Raises OSError, ValueError.
    """
    if sys.platform == "win32":
        end = socket.fromshare(sys.stdin.buffer.read())
        end.setblocking(True)
        return end
    else:
        return socket.socket(fileno=number)


@contextlib.contextmanager
def passing_files(
    descriptors: Sequence[int], environment: Mapping[str, str]
) -> Iterator[dict[str, Any]]:
    """Yield the options of Popen, including `env`, with which a new child inherits these open
    files. Start the child within the block. It must call `open_passed_files`.
    """
    if sys.platform == "win32":
        import msvcrt

        # The child inherits Windows handles, but not their descriptor numbers. So the variable
        # PASSED_FILES lists "descriptor:handle" for each file.
        handles = {number: msvcrt.get_osfhandle(number) for number in descriptors}
        listed = " ".join(f"{number}:{handle}" for number, handle in handles.items())
        startup = subprocess.STARTUPINFO(lpAttributeList={"handle_list": [*handles.values()]})
        with contextlib.ExitStack() as stack:
            for number in descriptors:
                stack.callback(os.set_inheritable, number, os.get_inheritable(number))
                os.set_inheritable(number, True)
            yield {"env": {**environment, PASSED_FILES: listed}, "startupinfo": startup}
    else:
        yield {"env": environment, "pass_fds": descriptors}


def open_passed_files() -> None:
    """Give the files from `passing_files` the descriptors that they have in the parent. Call this
    before opening any other file, which could take one of these numbers."""
    if sys.platform == "win32":
        for entry in os.environ.pop(PASSED_FILES, "").split():
            number, handle = map(int, entry.split(":"))
            (descriptor,) = take_handles([handle])
            if descriptor != number:
                os.dup2(descriptor, number, inheritable=False)
                os.close(descriptor)


def send(sock: socket.socket, data: bytes | memoryview, descriptors: Sequence[int]) -> int:
    """Send `data` together with file descriptors. Returns the number of bytes sent, and the caller
    must send the rest. Raises OSError.
    """
    if sys.platform != "win32" and descriptors:
        return socket.send_fds(sock, [data], descriptors)
    return sock.send(data)


def receive(sock: socket.socket, max_bytes: int, max_descriptors: int) -> tuple[bytes, list[int]]:
    """Receive some bytes, and the descriptors that came beside them. Raises OSError."""
    if sys.platform == "win32":
        return sock.recv(max_bytes), []
    else:
        data, descriptors, _, _ = socket.recv_fds(sock, max_bytes, max_descriptors)
        return data, descriptors


def give_handles(descriptors: Sequence[int], receiver: int) -> list[int]:
    """On Windows, duplicate open files into the process with the id `receiver`, and return their
    handles in that process. On other systems, return an empty list.

    Raises PermissionError if the receiver has more rights or is ending, and another OSError if it
    has ended.
    """
    if sys.platform == "win32" and descriptors:
        import _winapi
        import msvcrt

        own = _winapi.GetCurrentProcess()
        other = _winapi.OpenProcess(_winapi.PROCESS_DUP_HANDLE, False, receiver)
        try:
            return [
                _winapi.DuplicateHandle(own, handle, other, 0, False, _winapi.DUPLICATE_SAME_ACCESS)
                for handle in map(msvcrt.get_osfhandle, descriptors)
            ]
        finally:
            _winapi.CloseHandle(other)
    return []


def take_handles(handles: Sequence[int]) -> list[int]:
    """Turn the result of `give_handles` into descriptors, which the caller closes. Raises OSError,
    or TypeError if `handles` is not a list of numbers."""
    if sys.platform == "win32":
        import msvcrt

        return [msvcrt.open_osfhandle(handle, os.O_NOINHERIT) for handle in handles]
    else:
        return []


def wait_readable(sources: Sequence[S], timeout_s: float | None = None) -> list[S]:
    """Wait until at least one socket has data or is closed, and return the ready sockets. The list
    is empty after the timeout.
    """
    if sys.platform == "win32":
        # Wait in short slices, because Ctrl-C does not interrupt `select` on Windows.
        deadline = time.monotonic() + (math.inf if timeout_s is None else timeout_s)
        while True:
            left_s = max(0.0, deadline - time.monotonic())
            ready, _, _ = select.select(sources, [], [], min(left_s, INTERRUPT_CHECK_S))
            if ready or left_s <= INTERRUPT_CHECK_S:
                return ready
    else:
        poll = select.poll()  # `select` fails for descriptors from 1024 on
        for source in sources:
            poll.register(source, select.POLLIN)
        events = dict(poll.poll(None if timeout_s is None else math.ceil(timeout_s * 1000)))
        return [source for source in sources if source.fileno() in events]
