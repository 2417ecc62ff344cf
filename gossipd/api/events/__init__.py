"""The events of the control API, and the data of each kind.

A key called `from` is declared in a base of its own, because a class body cannot have that name.
"""

from collections.abc import Mapping
from typing import Annotated, Any, TypedDict

from gossipd.api.events import jobs, network, node, training


class Event(TypedDict):
    """Something that has happened in the daemon."""

    seq: Annotated[int, "its number, from 1 since the daemon's start"]
    at: Annotated[float, "when it happened, Unix time in seconds"]
    kind: Annotated[str, "what has happened"]
    data: Annotated[dict[str, Any], "the details; their type depends on `kind`"]


# The type of `data`, by kind.
EVENTS: Mapping[str, object] = {**network.EVENTS, **jobs.EVENTS, **training.EVENTS, **node.EVENTS}
