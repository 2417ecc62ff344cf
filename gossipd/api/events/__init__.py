"""The events of the control API, and the data of each kind.

A key called `from` is declared in a base of its own, because a class body cannot have that name.
"""

from collections.abc import Mapping

from gossipd.api.events import jobs, network, node, training
from gossipd.api.node import Event

__all__ = ["EVENTS", "Event"]

# The type of `data`, by kind.
EVENTS: Mapping[str, object] = {**network.EVENTS, **jobs.EVENTS, **training.EVENTS, **node.EVENTS}
