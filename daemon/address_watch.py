"""Follow this machine's addresses: another network, a cable, a VPN that comes and goes.

Rules kept here:
- Linux reports every change (rtnetlink(7)); elsewhere the addresses are compared now and then;
- the new addresses are announced to all members, unless the owner has set `overlay.advertise`.
  Without any network, the last ones stay;
- connections from an address that is gone end at once, so that both sides connect again. Their
  packets would be lost until the failure detector notices.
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

# One change of the network comes as several events in a row, so wait this long for the last.
SETTLED_S = 0.3
COMPARE_S = 10.0
NAMED = "named_address"  # key in the store: the address that the owner has given on the page


def own_addresses(node: Node) -> tuple[str, ...]:
    """Where others reach this peer, as far as its owner, this machine and its router know."""
    towards = [split_address(address)[0] for address in given_addresses(node.config.overlay.join)]
    detected = announced_addresses(node.overlay.address, towards)
    named = node.store.get(NAMED).split()
    return tuple(dict.fromkeys((*named, *node.router.addresses, *detected)))[:MAX_OWN_ADDRESSES]


def announce(node: Node) -> None:
    """Tell all members if the addresses have changed."""
    addresses = own_addresses(node)
    if node.config.overlay.advertise or addresses == node.overlay.members.me.own_addresses:
        return
    if not all(is_loopback(split_address(address)[0]) for address in addresses):
        log.info("this peer's addresses have changed: %s", ", ".join(addresses))
        node.overlay.describe_me(addresses=addresses)


async def watch_addresses(node: Node) -> None:
    """Announce each change, and keep a port of the router open if necessary. Runs forever."""
    with ExitStack() as stack:
        changes = open_changes(stack)
        kernel = None if changes is None else trio.socket.from_stdlib_socket(changes)
        async with trio.open_nursery() as nursery:
            host, port = split_address(node.overlay.address)
            if not is_loopback(host) and not node.config.overlay.advertise:
                nursery.start_soon(node.router.keep_open, port, partial(announce, node))
            while True:
                if kernel is None:
                    await trio.sleep(COMPARE_S)
                else:
                    with suppress(OSError):  # too many changes at once
                        await kernel.recv(65536)
                    await trio.sleep(SETTLED_S)
                node.overlay.end_lost_connections()
                announce(node)
