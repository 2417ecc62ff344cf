"""The doctor's findings on why this peer cannot open the links that it needs.

The *target* of a dial is a member's id, or a bare address. An address through which this peer joins
the network is a *seed*.
"""

from __future__ import annotations

from collections.abc import Iterator

from daemon.advice.finding import Finding
from daemon.node import Node
from gossipd.messages import Message
from overlay.identity.ids import is_id, short
from overlay.wire.entries import State

MAX_FINDINGS = 5  # further targets are only counted


def examine_dials(node: Node) -> Iterator[Finding]:
    """Yield the cause of the last failed dial to each target to which a link is still wanted."""
    table = node.overlay.table
    failures = node.overlay.dial_failures()
    unlinked_targets = [target for target in failures if _is_link_wanted(node, target)]
    unlinked_targets.sort(key=lambda target: (target not in table.relays, target))
    for target in unlinked_targets[:MAX_FINDINGS]:
        entry = table.get(target)
        name = f"{entry.name} ({short(target)})" if entry else target
        yield Finding("dial", "note", Message(f"no link to {name}: {failures[target].cause}"))
    if remaining_targets := unlinked_targets[MAX_FINDINGS:]:
        yield Finding(
            "dial", "note", Message(f"{len(remaining_targets)} more could not be dialled")
        )


def _is_link_wanted(node: Node, target: str) -> bool:
    overlay = node.overlay
    if not is_id(target):
        relays = filter(None, map(overlay.table.get, overlay.table.relays))
        # A relay's address is not reported, because the relay is reported by its id.
        is_relay = any(target in relay.own_addresses for relay in relays)
        # A seed matters only while this peer has no link at all.
        return not overlay.all_links and not is_relay
    if target in overlay.all_links or node.is_revoked(target) or not overlay.table.get(target):
        return False
    # `graph.wanted` has the members that should be neighbours of this peer. A dead member is
    # reported too, because gossipd keeps dialling it.
    is_needed = target in overlay.table.relays or target in overlay.graph.wanted
    return is_needed or overlay.table.state(target) is State.DEAD
