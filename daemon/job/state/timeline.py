"""The callbacks with which a job helps to detect that this peer was restored from a snapshot.

When a disk or virtual machine is restored, the store goes back in time, and may lose the owner's
decisions. `daemon.snapshots` detects this when neighbours return something that this peer has
signed, but no longer knows. It implements these callbacks.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from daemon.job.state.messages import Notice


@dataclass(frozen=True, slots=True)
class Timeline:
    """The callbacks, which all jobs of a peer share.

    - `mark`: call it after a change that a snapshot must not undo unnoticed.
    - `mark_soon`: the same for changes that come by the thousand, and may share a mark.
    - `on_unknown_signature`: call it when a neighbour has something that this peer signed and the
      store does not know. Its argument is the Unix time of the signature.
    - `on_unknown_notice`: the same for a notice.
    """

    mark: Callable[[], None]
    mark_soon: Callable[[], None]
    on_unknown_signature: Callable[[int], None]
    on_unknown_notice: Callable[[Notice], None]


# Callbacks that do nothing.
NOT_WATCHED = Timeline(
    mark=lambda: None,
    mark_soon=lambda: None,
    on_unknown_signature=lambda signed_at: None,
    on_unknown_notice=lambda notice: None,
)
