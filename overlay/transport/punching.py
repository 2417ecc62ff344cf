"""TCP hole punching: two peers behind NAT routers connect by dialling each other at the same time.

Each router lets the other peer's packets in, because they look like answers to its own peer's
packets. Each peer must know the other's port as seen from outside. They learn it from a relay to
which both are connected, and dial from the ports of those connections. Most routers use one outside
port for all connections from one socket address. With routers that choose a random port for each
connection, hole punching never succeeds.

The kernel may also have given the same local port to an unrelated connection, and the attempt then
fails. So the callers try again, each time over a new connection to the relay.

Sources: RFC 5128, section 3.4 (hole punching); RFC 9293, section 3.5 (simultaneous open).
"""

from __future__ import annotations

import itertools
import socket

import trio

from gossipd.system import sockets
from overlay.transport.congestion import limit_segments
from overlay.transport.endpoints import Endpoint, socket_below

# The time limit of one attempt. Both sides start within a round trip, and the kernel repeats a lost
# packet after a second.
PUNCH_S = 1.5
AGAIN_S = 0.02  # the pause after a router's refusal; it doubles each time


async def punch(local: Endpoint, remote: Endpoint) -> trio.SocketStream:
    """Connect to `remote` while the other peer dials us. `local` is the address and port of our
    connection to the relay. Raises OSError.
    """
    family = socket.AF_INET6 if ":" in remote[0] else socket.AF_INET
    error: OSError = OSError("no answer")
    with trio.move_on_after(PUNCH_S):
        for number in itertools.count():
            dialling = trio.socket.socket(family)
            try:
                sockets.share_port(dialling)
                limit_segments(dialling)
                await dialling.bind(local)
                await dialling.connect(remote)
                return trio.SocketStream(dialling)
            except OSError as refused:
                dialling.close()
                error = refused
            except BaseException:
                dialling.close()
                raise
            await trio.sleep(AGAIN_S * 2**number)
    raise OSError(f"no direct way to {remote[0]}: {error}")


def share_port(stream: trio.abc.Stream) -> None:
    """Let other sockets dial from the port of this connection."""
    if (below := socket_below(stream)) is not None:
        sockets.share_port(below)
