"""The events of the control API, and the data of each kind."""

from collections.abc import Mapping
from typing import Annotated, Any, TypedDict


class Event(TypedDict):
    """Something that has happened in the daemon."""

    seq: Annotated[int, "its number, from 1 since the daemon's start"]
    at: Annotated[float, "when it happened, Unix time in seconds"]
    kind: Annotated[str, "what has happened"]
    data: Annotated[dict[str, Any], "the details; their type depends on `kind`"]


class GapEvent(TypedDict):
    """The subscriber was too slow, and has lost events."""

    lost: Annotated[int, "how many events"]


# The type of `data`, by kind.
EVENTS: Mapping[str, object] = {
    "gap": GapEvent,
}
