"""The events of the control API, and the type of the data of each kind of event.

An *event* tells clients that something has happened in the daemon. Its *kind* is its name.

Each module of this package maps its kinds to their data types in two dicts. The dict WARNINGS has
the kinds that the peer's owner should check, which the daemon logs as warnings.

`from` is a keyword of Python, so a class body cannot declare a key of that name. Such a key is
declared in a base class that is made by calling `TypedDict`.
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
