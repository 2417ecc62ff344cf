"""The result type of `steps.reach`, which sets how other sites connect to the founder's peer."""

from typing import Annotated, TypedDict


class Reachability(TypedDict):
    """The founder's choice, and what its last check has found."""

    way: Annotated[str, "network, address, relay, or '' before the choice"]
    address: Annotated[str, "as the founder has typed it, or ''"]
    checked: Annotated[list[str], "what was found to work"]
    unchecked: Annotated[list[str], "what could not be checked"]
    warnings: Annotated[list[str], "what may keep sites from joining"]
    has_relay: Annotated[bool, "whether the network has a relay"]
    for_it: Annotated[str, "a text to forward to the IT department"]
