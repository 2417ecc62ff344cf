"""Gets a message from the kernel when this machine's addresses or routes change. Linux only."""

from __future__ import annotations

import socket
import sys
from contextlib import ExitStack, suppress

# rtnetlink(7): the groups for addresses and routes of IPv4 and IPv6.
CHANGES = 0x10 | 0x40 | 0x100 | 0x400


def open_changes(stack: ExitStack) -> socket.socket | None:
    """Open a socket that gets a message for each change, or return None if the system does not
    allow that. `stack` closes the socket.
    """
    if sys.platform == "linux" and hasattr(socket, "AF_NETLINK"):
        with suppress(OSError):
            kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
            stack.enter_context(kernel)
            kernel.bind((0, CHANGES))
            return kernel
    return None
