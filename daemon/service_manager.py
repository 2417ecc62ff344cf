"""Reports the daemon's state to systemd, for a service with Type=notify (sd_notify(3))."""

from __future__ import annotations

import os
from contextlib import suppress

import trio

from daemon.advice.headline import headline
from daemon.node import Node
from gossipd.system.local_connections import send_datagram

# The longest time between two updates of the status.
STATUS_S = 30.0


def notify(*assignments: str) -> None:
    """Send assignments such as READY=1 to systemd. Errors are ignored."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address:
        return
    with suppress(OSError):
        send_datagram(address, "\n".join(assignments).encode())


async def keep_notifying(node: Node) -> None:
    """Show in `systemctl status` how training goes, and send the keep-alive for systemd's watchdog.
    Runs until cancelled.

    The watchdog restarts a daemon whose tasks no longer run.
    """
    if "NOTIFY_SOCKET" not in os.environ:
        return
    watchdog_s = int(os.environ.get("WATCHDOG_USEC", "0")) / 1e6
    while True:
        notify("WATCHDOG=1", f"STATUS={headline(node, node.catalogue.usual()).sentence}")
        # systemd recommends two keep-alives in each interval of the watchdog; 0 means no watchdog.
        await trio.sleep(min(STATUS_S, watchdog_s / 2 or STATUS_S))
