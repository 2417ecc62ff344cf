"""Watches this machine's network addresses, and tells the other members when they change.

They change when the machine moves to another network, gets a cable, or starts or ends a VPN.

Rules kept here:
- Linux reports every change (rtnetlink(7)); elsewhere the addresses are compared now and then;
- the new addresses are announced to all members, unless the user has fixed the addresses with
  `overlay.advertise`. While the machine has no network, the last addresses stay announced;
- connections from an address that is gone end at once, so that both sides connect again. Otherwise
  their packets would be lost until the failure detector notices.
"""

from __future__ import annotations

import logging
from contextlib import ExitStack, suppress
from functools import partial

import trio

from daemon.identity.joining import given_addresses
from daemon.node import Node
from gossipd.system.network_changes import open_changes
from overlay.addresses import MAX_OWN_ADDRESSES, announced_addresses, is_loopback, split_address

log = logging.getLogger("gossipd")

# One change of the network comes as several events in a row, so wait this long for the last event.
SETTLED_S = 0.3
# The time between two comparisons on systems that report no changes.
COMPARE_S = 10.0
# The store's key for an address that the user has entered on the page.
NAMED = "named_address"


def own_addresses(node: Node) -> tuple[str, ...]:
    """Return the addresses at which others can reach this peer: the address that the user has
    entered, the router's forwarded port, and the detected addresses of this machine.
    """
    # The hosts that this peer joins. They show which local interface leads to the network.
    towards = [split_address(address)[0] for address in given_addresses(node.config.overlay.join)]
    detected = announced_addresses(node.overlay.address, towards)
    entered_by_user = node.store.get(NAMED).split()
    return tuple(dict.fromkeys((*entered_by_user, *node.router.addresses, *detected)))[
        :MAX_OWN_ADDRESSES
    ]


def announce(node: Node) -> None:
    """Tell all members this peer's addresses, if they have changed."""
    addresses = own_addresses(node)
    if node.config.overlay.advertise or addresses == node.overlay.members.me.own_addresses:
        return
    if not all(is_loopback(split_address(address)[0]) for address in addresses):
        log.info("this peer's addresses have changed: %s", ", ".join(addresses))
        node.overlay.describe_me(addresses=addresses)


async def watch_addresses(node: Node) -> None:
    """Announce each change of the addresses, and keep a port of the router open if necessary. Runs
    until cancelled.
    """
    with ExitStack() as stack:
        changes = open_changes(stack)
        kernel_socket = None if changes is None else trio.socket.from_stdlib_socket(changes)
        async with trio.open_nursery() as nursery:
            host, port = split_address(node.overlay.address)
            if not is_loopback(host) and not node.config.overlay.advertise:
                nursery.start_soon(node.router.keep_open, port, partial(announce, node))
            while True:
                if kernel_socket is None:
                    await trio.sleep(COMPARE_S)
                else:
                    # An OSError means that the socket's buffer has overflowed with changes.
                    with suppress(OSError):
                        await kernel_socket.recv(65536)
                    await trio.sleep(SETTLED_S)
                node.overlay.end_lost_connections()
                announce(node)
