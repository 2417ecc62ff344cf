"""The events of the control API, and the data of each kind.

Each module declares its kinds in two tables. The daemon logs those in WARNINGS as warnings, because
the owner should check them.

A key called `from` is declared in a base of its own, because a class body cannot have that name.
"""

from collections.abc import Mapping

from gossipd.api.events import jobs, network, node, training
from gossipd.api.node import Event

__all__ = ["EVENTS", "WARNINGS", "Event"]

# Both have the type of `data`, by kind.
WARNINGS: Mapping[str, object] = {
    **network.WARNINGS,
    **jobs.WARNINGS,
    **training.WARNINGS,
    **node.WARNINGS,
}
EVENTS: Mapping[str, object] = {
    **network.INFORMATION,
    **jobs.INFORMATION,
    **training.INFORMATION,
    **node.INFORMATION,
    **WARNINGS,
}
