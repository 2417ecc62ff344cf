"""The result types of `relay.*`, which list, add and remove relay-only members."""

from typing import Annotated, TypedDict


class ListedRelay(TypedDict):
    """A relay of the network."""

    peer: Annotated[str, "its id"]
    name: Annotated[str, "its name"]
    state: Annotated[str, "alive, suspect, dead, left or revoked"]
    addresses: Annotated[list[str], "where members dial it"]
    linked: Annotated[bool, "whether this peer has a link to it"]
    expires_at: Annotated[float, "the end of its certificate, Unix time in seconds"]


class AddedRelay(ListedRelay):
    """A new relay."""

    older: Annotated[list[str], "always empty"]
    warning: Annotated[str, "always ''"]


class RemovedRelay(TypedDict):
    """A relay that was revoked."""

    removed: Annotated[str, "its id"]
    name: Annotated[str, "its name"]
    warning: Annotated[str, "that the members may lose each other without it, or ''"]
