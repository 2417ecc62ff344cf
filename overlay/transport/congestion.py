"""Keeps TCP's window over the pause between two rounds.

After a pause, Linux starts the window of cubic and reno anew (RFC 5681, section 4.1), so 400 kB
need five to seven round trips in every round. BBR keeps its window. Sending a few bytes in a pause
would not help: the window also shrinks while it is not filled (RFC 2861).

Rules kept here:
- the system's choice stays where BBR gains nothing and its pacing would cost processor time: on a
  short way, and where the system keeps windows anyway. Only cubic and reno are replaced;
- a system may refuse: BBR is a module, and other users than root get only what is listed in
  `net.ipv4.tcp_allowed_congestion_control`. Other systems than Linux have no such choice.
"""

from __future__ import annotations

import socket
import sys
from contextlib import suppress
from pathlib import Path

import trio

from overlay.transport.endpoints import socket_below

RESTART_SETTING = "net.ipv4.tcp_slow_start_after_idle"  # of each network namespace
RESTART_FILE = Path("/proc/sys", *RESTART_SETTING.split("."))
LINUX_DEFAULTS = (b"cubic", b"reno")
# Below this round trip, as in one building, a new start costs a few milliseconds.
NEAR_S = 0.001
# In Linux's struct tcp_info: tcpi_min_rtt (µs), which no delayed acknowledgement raises.
LEAST_RTT_AT = 148
NAME_BYTES = 16  # TCP_CA_NAME_MAX


def keep_window(stream: trio.abc.Stream) -> None:
    """Ask for BBR if this connection would otherwise start slowly after each pause."""
    below = socket_below(stream)
    if below is not None and cold_round_trip_s(below) >= NEAR_S:
        with suppress(OSError, trio.ClosedResourceError):  # gossipctl doctor tells the owner
            below.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"bbr")


def cold_round_trip_s(stream: trio.abc.Stream) -> float:
    """The round trip of a connection that starts slowly after each pause. 0 for any other, and
    where the system does not tell."""
    below = socket_below(stream)
    if below is None or not hasattr(socket, "TCP_CONGESTION"):
        return 0.0
    try:
        name = below.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, NAME_BYTES)
        info = below.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, LEAST_RTT_AT + 4)
    except OSError:  # closed, or not TCP
        return 0.0
    if name.partition(b"\0")[0] not in LINUX_DEFAULTS or not _restarts_windows():
        return 0.0
    return int.from_bytes(info[LEAST_RTT_AT:], sys.byteorder) / 1e6


def _restarts_windows() -> bool:
    try:
        return RESTART_FILE.read_bytes().strip() != b"0"
    except OSError:  # hidden by a sandbox
        return True


def limit_segments(unconnected: trio.socket.SocketType) -> None:
    """Make both ends of the socket's connections send packets of at most 1,380 bytes. VPNs drop
    larger ones, and where a firewall also drops the ICMP message that says so, a connection hangs
    (RFC 2923). The further headers cost half a percent of the line."""
    with suppress(OSError):  # macOS refuses it before a connection
        unconnected.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1320)
