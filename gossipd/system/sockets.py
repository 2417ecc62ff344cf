"""Binds, configures and waits for TCP sockets, and reads the kernel's statistics of a connection.

Rules kept here:
- no other program can take over a port at which this program listens;
- setting an option on a connection never raises. macOS refuses every option after a reset, which
  the next read reports anyway;
- the kernel's statistics are read only on Linux, because Windows and macOS use other structures.
"""

from __future__ import annotations

import errno
import itertools
import math
import select
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, Protocol

# Unless this setting is 0, Linux resets a connection's congestion window after each idle period.
# Each network namespace has its own value.
RESTART_SETTING = "net.ipv4.tcp_slow_start_after_idle"
RESTART_FILE = Path("/proc/sys", *RESTART_SETTING.split("."))
# The congestion controls that Linux uses by default.
DEFAULT_CONGESTION_CONTROLS = (b"cubic", b"reno")
CTRL_C_S = 0.25  # The longest delay before Ctrl-C interrupts a wait. A person hardly notices it.
NAME_BYTES = 16  # the longest name of a congestion control (TCP_CA_NAME_MAX)
# Byte offsets in Linux's struct tcp_info.
PROBES_AT = 3  # tcpi_probes, one byte
LAST_SENT_AT = 44  # tcpi_last_data_sent, ms ago
LAST_ANSWER_AT = 56  # tcpi_last_ack_recv, ms ago
RTT_AT = 68  # tcpi_rtt, µs
MIN_RTT_AT = 148  # tcpi_min_rtt, µs


class Socket(Protocol):
    """A socket of the standard library or of Trio."""

    def setsockopt(self, level: int, option: int, value: int | bytes, /) -> None:
        """Set an option."""

    def getsockopt(self, level: int, option: int, size_bytes: int, /) -> bytes:
        """Read an option."""


class TcpState(NamedTuple):
    """What the kernel knows of a connection (tcp(7))."""

    unanswered_probes: int  # keep-alive or window probes
    since_sent_s: float  # since data was last sent
    since_answer_s: float  # since the last acknowledgement arrived
    round_trip_s: float  # smoothed
    min_round_trip_s: float  # the smallest so far, so delayed acknowledgements do not raise it


def bound_socket(host: str, port: int) -> socket.socket:
    """Return a TCP socket with this address, for listening. Raises OSError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return bind(socket.socket(family), (host, port))


def bind(unbound: socket.socket, address: tuple[object, ...]) -> socket.socket:
    """Bind a socket to an address that no other socket can share. On failure, close the socket and
    raise OSError.
    """
    try:
        has_fixed_port = bool(address[1])  # with port 0, the system chooses a free one
        if sys.platform == "win32":  # where SO_REUSEADDR would take a port that is in use
            unbound.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
        # SO_REUSEADDR allows binding while connections from before a restart linger. It is not set
        # for port 0 on macOS, which could then choose a port that another program holds at an
        # overlapping address.
        elif has_fixed_port or sys.platform != "darwin":
            unbound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        unbound.bind(address)
        if sys.platform == "darwin" and has_fixed_port:
            _check_overlapping_addresses(unbound)
    except BaseException:
        unbound.close()
        raise
    return unbound


def _check_overlapping_addresses(bound: socket.socket) -> None:
    """Raise OSError if a socket's port is also held at an address that overlaps with its own.

    With SO_REUSEADDR, BSD refuses only the very same address: 127.0.0.1:7400 can be bound beside
    *:7400, and then takes its connections. So this tries to bind each overlapping address. The test
    sockets never listen, so they accept no connection.
    """
    host, port = bound.getsockname()[:2]
    wildcard = "::" if bound.family == socket.AF_INET6 else "0.0.0.0"
    # The wildcard overlaps with each of this machine's addresses.
    for other_host in _own_hosts(bound.family) if host == wildcard else [wildcard]:
        with socket.socket(bound.family) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if bound.family == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            try:
                probe.bind((other_host, port))
            except OSError as error:
                # Other errors are harmless: they mean that no socket can bind that address.
                if error.errno == errno.EADDRINUSE:
                    raise


def _own_hosts(family: int) -> list[str]:
    import psutil

    addresses = itertools.chain.from_iterable(psutil.net_if_addrs().values())
    return [address.address for address in addresses if address.family == family]


def is_port_taken(error: OSError) -> bool:
    """Check whether binding has failed because of another program."""
    if sys.platform == "win32" and error.winerror == errno.WSAEACCES:
        return True  # held exclusively, or reserved, as by Hyper-V
    return error.errno == errno.EADDRINUSE


def share_port(connection: Socket) -> None:
    """Allow several sockets to connect from the same local port. Call this for each of them."""
    with suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if sys.platform == "darwin":
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)


def keep_alive(connection: Socket, *, quiet_s: int, interval_s: int, probes: int) -> None:
    """Make the kernel probe a connection that has been quiet for `quiet_s`, every `interval_s`. It
    closes the connection after `probes` probes without an answer.
    """
    with suppress(OSError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    quiet = "TCP_KEEPALIVE" if sys.platform == "darwin" else "TCP_KEEPIDLE"
    for name, value in {quiet: quiet_s, "TCP_KEEPINTVL": interval_s, "TCP_KEEPCNT": probes}.items():
        if hasattr(socket, name):  # Windows has them since 2017
            with suppress(OSError):
                connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def limit_segments(unconnected: Socket, size_bytes: int) -> None:
    """Set the maximum TCP segment size for a socket's connections. This does nothing on macOS and
    Windows, which refuse the option.
    """
    if sys.platform == "linux":
        with suppress(OSError):
            unconnected.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, size_bytes)


def tcp_state(connection: Socket) -> TcpState | None:
    """Ask the kernel about a connection. None if it is closed, not TCP, or not on Linux."""
    info = _linux_option(connection, "TCP_INFO", MIN_RTT_AT + 4)  # up to the last field needed
    if not info:
        return None

    def number(at: int) -> int:
        return int.from_bytes(info[at : at + 4], sys.byteorder)

    return TcpState(
        unanswered_probes=info[PROBES_AT],
        since_sent_s=number(LAST_SENT_AT) / 1e3,
        since_answer_s=number(LAST_ANSWER_AT) / 1e3,
        round_trip_s=number(RTT_AT) / 1e6,
        min_round_trip_s=number(MIN_RTT_AT) / 1e6,
    )


def restarts_window(connection: Socket) -> bool:
    """Check whether this connection falls back to TCP slow start after each idle period, as it does
    with Linux's defaults.
    """
    name = _linux_option(connection, "TCP_CONGESTION", NAME_BYTES)
    if name.partition(b"\0")[0] not in DEFAULT_CONGESTION_CONTROLS:
        return False
    try:
        return RESTART_FILE.read_bytes().strip() != b"0"
    except OSError:  # a sandbox hides the file, so assume the default
        return True


def ask_for_bbr(connection: Socket) -> None:
    """Ask Linux for the congestion control BBR, which does not fall back to slow start after an
    idle period. Linux may refuse, so check with `restarts_window` afterwards.
    """
    if sys.platform == "linux":
        with suppress(OSError):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"bbr")


def _linux_option(connection: Socket, name: str, size_bytes: int) -> bytes:
    """Read the TCP option `name`. The result is empty after an error, and on other systems."""
    if sys.platform == "linux" and hasattr(socket, name):
        with suppress(OSError):
            return connection.getsockopt(socket.IPPROTO_TCP, getattr(socket, name), size_bytes)
    return b""


def wait_until_ready(connection: socket.socket, timeout_s: float, *, to_write: bool) -> bool:
    """Wait until a read, or a write, would not block. Returns False after the timeout.

    A broken or closed connection is ready, because using it fails at once."""
    number = connection.fileno()
    if number < 0:
        return True
    if sys.platform == "win32":
        readers = [] if to_write else [number]
        writers = [number] if to_write else []
        try:
            return any(select.select(readers, writers, [], max(0.0, timeout_s)))
        except OSError:  # another thread has closed it
            return True
    else:
        waiting = select.poll()  # `select` takes only the first 1,024 descriptors
        waiting.register(number, select.POLLOUT if to_write else select.POLLIN)
        return bool(waiting.poll(1000 * max(0.0, timeout_s)))


class InterruptibleSocket(socket.socket):
    """A socket whose reads wait in short intervals, so that Ctrl-C can interrupt them. On Windows,
    Ctrl-C does not interrupt a blocking read.
    """

    def recv(self, *arguments: Any) -> bytes:
        self._wait_for_data()
        return super().recv(*arguments)

    def recv_into(self, *arguments: Any, **options: Any) -> int:
        self._wait_for_data()
        return super().recv_into(*arguments, **options)

    def _wait_for_data(self) -> None:
        timeout_s = self.gettimeout()
        if timeout_s is not None and timeout_s <= CTRL_C_S:  # the read itself ends soon enough
            return
        deadline = time.monotonic() + (timeout_s or math.inf)
        while (left_s := deadline - time.monotonic()) > 0:
            if wait_until_ready(self, min(left_s, CTRL_C_S), to_write=False):
                return
        raise TimeoutError("timed out")
