"""Explains why this peer cannot open the links that it needs. These are findings of the doctor."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.advice.finding import Finding
from daemon.node import Node
from gossipd.messages import Message
from overlay.identity.ids import is_id, short
from overlay.wire.records import State

MAX_FINDINGS = 5  # the further targets are counted


def examine_dials(node: Node) -> Iterator[Finding]:
    """Give the cause of the last failed dial for each relay, neighbour or seed that has no link."""
    table = node.overlay.table
    failures = node.overlay.dial_failures()
    missed = [target for target in failures if _is_link_wanted(node, target)]
    missed.sort(key=lambda target: (target not in table.relays, target))
    for target in missed[:MAX_FINDINGS]:
        record = table.get(target)
        name = f"{record.name} ({short(target)})" if record else target
        yield Finding("dial", "note", Message(f"no link to {name}: {failures[target].cause}"))
    if further := missed[MAX_FINDINGS:]:
        yield Finding("dial", "note", Message(f"{len(further)} more could not be dialled"))


def _is_link_wanted(node: Node, target: str) -> bool:
    """Whether a link to this member or address is wanted. Members that have left are not."""
    overlay = node.overlay
    if not is_id(target):
        relays = filter(None, map(overlay.table.get, overlay.table.relays))
        is_relay = any(target in relay.own_addresses for relay in relays)  # named by its id
        return not overlay.all_links and not is_relay
    if target in overlay.all_links or node.is_revoked(target) or not overlay.table.get(target):
        return False
    is_needed = target in overlay.table.relays or target in overlay.graph.wanted
    return is_needed or overlay.table.state(target) is State.DEAD
