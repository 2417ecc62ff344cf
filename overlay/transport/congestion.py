"""Tunes TCP for sending models: asks for the congestion control BBR, and limits the packet size.

Peers send their models once per round, and the connection is idle in between. After such a pause,
Linux resets the congestion window of cubic and reno (slow start, RFC 5681, section 4.1), so 400 kB
need five to seven round trips in every round. BBR keeps its window. Sending a few bytes during a
pause would not help: the window also shrinks while it is not filled (RFC 2861).

Rules kept here:
- BBR costs processor time, so it replaces only cubic and reno, and only where it helps: the round
  trip is not very short, and the system is set to reset windows;
- Linux may refuse: BBR is a kernel module, and users other than root get only what is listed in
  `net.ipv4.tcp_allowed_congestion_control`. Other systems offer no choice.
"""

from __future__ import annotations

import trio

from gossipd.system import sockets
from overlay.transport.endpoints import socket_below

RESTART_SETTING = sockets.RESTART_SETTING  # `gossipctl doctor` names it
# Below this round trip, as within one building, a slow start costs only a few milliseconds.
NEAR_S = 0.001


def keep_window(stream: trio.abc.Stream) -> None:
    """Ask for BBR if this connection would otherwise start slowly after each pause."""
    below = socket_below(stream)
    if below is not None and cold_round_trip_s(below) >= NEAR_S:
        sockets.ask_for_bbr(below)  # gossipctl doctor tells the owner of a refusal


def cold_round_trip_s(stream: trio.abc.Stream) -> float:
    """Return the shortest round trip of a connection that does a slow start after each pause, in
    seconds. Return 0 for any other connection, and if the operating system does not report the
    round trip.
    """
    below = socket_below(stream)
    if below is None or not sockets.restarts_window(below):
        return 0.0
    state = sockets.tcp_state(below)
    return 0.0 if state is None else state.min_round_trip_s


def limit_segments(unconnected: trio.socket.SocketType) -> None:
    """Make both ends of the socket's connections send packets of at most 1,380 bytes.

    VPNs drop larger packets. If a firewall also drops the ICMP message that reports this, the
    connection hangs (RFC 2923). The headers of the additional packets cost half a percent of the
    bandwidth.
    """
    sockets.limit_segments(unconnected, 1320)  # bytes of payload; the headers come on top
