"""The command `gossipctl relay`, which lists, adds and removes relays."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.control.command import SHORT, Commands, shows
from cli.tables import table

if TYPE_CHECKING:
    from gossipd.api.relays import AddedRelay, ListedRelay, RemovedRelay


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    show = shows("relay.list", listed)
    relay = commands.group(
        "relay", "relays connect sites that cannot reach each other", show, "gossipctl relay"
    )
    relay.add("list", "list the network's relays", show, "gossipctl relay list")
    add = relay.add(
        "add",
        "make a machine that runs 'gossipd relay' a member that only relays",
        shows("relay.add", added, "relay_code", doing="dialling the relay"),
        "gossipctl relay add gossipd-relay-…",
    )
    add.add_argument("relay_code", metavar="CODE", help="the code that the relay has printed")
    remove = relay.add(
        "remove",
        "exclude a relay from the network",
        shows("relay.remove", removed, "peer"),
        "gossipctl relay remove relay-k3xq",
    )
    remove.add_argument("peer", metavar="RELAY", help="id, beginning of the id, or name")


def listed(relays: list[ListedRelay]) -> str:
    """Format the answer of `gossipctl relay`."""
    if not relays:
        return "this network has no relay; to add one: gossipd manual relays"
    rows = [
        (relay["peer"][:SHORT], relay["name"], relay["state"], ", ".join(relay["addresses"]))
        for relay in relays
    ]
    return table(("RELAY", "NAME", "STATE", "ADDRESSES"), rows)


def added(relay: AddedRelay) -> str:
    """Format the answer of `gossipctl relay add`."""
    return f"{relay['name']} relays for this network; tickets from now on work through it"


def removed(relay: RemovedRelay) -> str:
    """Format the answer of `gossipctl relay remove`."""
    return f"{relay['name']} was removed\n{relay['warning']}".rstrip()
