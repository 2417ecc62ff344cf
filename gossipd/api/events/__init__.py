"""The events by which the daemon tells clients what has happened, and the types of their data.

Each module maps its kinds of event to their data types in two dicts, INFORMATION and WARNINGS. The
owner should check the kinds in WARNINGS, which the daemon logs as warnings.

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
