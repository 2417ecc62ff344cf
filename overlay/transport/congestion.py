"""Keeps TCP's congestion window large over the pause between two rounds, by asking for BBR.

After a pause, Linux starts the window of cubic and reno anew (RFC 5681, section 4.1), so 400 kB
need five to seven round trips in every round. BBR keeps its window. Sending a few bytes in a pause
would not help: the window also shrinks while it is not filled (RFC 2861).

Rules kept here:
- the system's choice stays where BBR gains nothing and its pacing would cost processor time: on a
  short path, and where the system keeps windows anyway. Only cubic and reno are replaced;
- a system may refuse: BBR is a module, and other users than root get only what is listed in
  `net.ipv4.tcp_allowed_congestion_control`. Other systems than Linux have no such choice.
"""

from __future__ import annotations

import trio

from gossipd.system import sockets
from overlay.transport.endpoints import socket_below

RESTART_SETTING = sockets.RESTART_SETTING  # `gossipctl doctor` names it
# Below this round trip, as in one building, a new start costs a few milliseconds.
NEAR_S = 0.001


def keep_window(stream: trio.abc.Stream) -> None:
    """Ask for BBR if this connection would otherwise start slowly after each pause."""
    below = socket_below(stream)
    if below is not None and cold_round_trip_s(below) >= NEAR_S:
        sockets.ask_for_bbr(below)  # gossipctl doctor tells the owner of a refusal


def cold_round_trip_s(stream: trio.abc.Stream) -> float:
    """The round trip of a connection that starts slowly after each pause. 0 for any other, and
    where the system does not tell."""
    below = socket_below(stream)
    if below is None or not sockets.restarts_window(below):
        return 0.0
    state = sockets.tcp_state(below)
    return 0.0 if state is None else state.min_round_trip_s


def limit_segments(unconnected: trio.socket.SocketType) -> None:
    """Make both ends of the socket's connections send packets of at most 1,380 bytes. VPNs drop
    larger ones, and where a firewall also drops the ICMP message that says so, a connection hangs
    (RFC 2923). The further headers cost half a percent of the line."""
    sockets.limit_segments(unconnected, 1320)
