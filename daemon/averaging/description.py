"""Describes what must be equal for all callers of one mean, and finds the first difference.

All callers need the same layout, and the same setting for masking. The description is text, so that
an error message can name a difference.
"""

from __future__ import annotations

import msgspec

from daemon.averaging.layout import Layout
from daemon.averaging.request import Request
from daemon.job.state.messages import MAX_NOTE_BYTES
from gossipd.printable import printable
from overlay.identity.ids import short

# Pairs of what is described and its value, such as ("masking", "off").
Description = tuple[tuple[str, str], ...]


def describe(request: Request, layout: Layout) -> Description:
    """List the masking, the number of tensors, and each tensor's dtype and shape."""
    masking = "off"
    if request.is_masked:
        masking = "for the members " + ", ".join(map(short, sorted(request.peers or ())))
    description = [("masking", masking), ("the number of tensors", str(len(layout.entries)))]
    for name, entry in sorted(layout.entries.items()):
        description.append((f"the tensor '{name}'", f"{entry.dtype}{list(entry.shape)}"))
    return tuple(description)


def shortened(description: Description) -> Description:
    """Return as many of the first entries as fit into a note."""
    left_bytes = MAX_NOTE_BYTES - 100  # leave room for the note's other fields
    for count, entry in enumerate(description):
        left_bytes -= len(msgspec.msgpack.encode(entry))
        if left_bytes < 0:
            return description[:count]
    return description


def difference(here: Description, there: Description, member: str) -> str:
    """Name the first difference between this peer's description (`here`) and the shortened
    description of `member` (`there`).
    """
    for (name, own_text), (their_name, their_text) in zip(here, there, strict=False):
        if name != their_name:
            return printable(f"{member} has {their_name[:200]} in place of {name[:200]}")
        if own_text != their_text:
            return printable(f"{name[:200]} is {own_text} here and {their_text[:200]} at {member}")
    return f"{member} has other tensors"
