"""Ties a confirmation to what the owner was shown.

One step shows something, such as a job or the list of what a deletion removes, and a later step
confirms it. In between, another member or another window may change it. So the first step also
gives a *fingerprint* of what it shows. The second gets that back as `shown`, computes it again, and
does nothing if the two differ.

A fingerprint covers all that the confirmation decides on, and nothing that changes by itself, such
as a round's number. It is no secret, and authorizes nothing.
"""

from __future__ import annotations

import hashlib
import json

from gossipd.messages import Message, Remedy

DIGITS = 16


def fingerprint(*parts: object) -> str:
    """Return the fingerprint of plain values. Those that JSON lacks, as dates, count as texts."""
    text = json.dumps(parts, sort_keys=True, default=str)
    return hashlib.sha256(text.encode()).hexdigest()[:DIGITS]


def differs(shown: str, current: str) -> bool:
    """Whether a confirmation is for something else. With '' for `shown`, it is for anything."""
    return shown not in ("", current)


def changed_meanwhile(what: str, look_again: str = "") -> Message:
    """Word the refusal. `what` names the thing, as in "the job". `look_again` is the command that
    shows it, if there is one.
    """
    return Message(
        f"nothing was confirmed, because {what} changed after you looked",
        Remedy(f"look again: {look_again}" if look_again else "look again", page=""),
        page=f"Nothing was confirmed, because {what} changed meanwhile. Open it again and read it.",
    )
