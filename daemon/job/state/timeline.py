"""What a job's parts tell `daemon.snapshots`, which notices that this peer was set back in time."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from daemon.job.state.messages import Notice


@dataclass(frozen=True, slots=True)
class Timeline:
    """The same for all jobs of a peer.

    Call `mark` after a change that a snapshot must not undo in silence. Call `on_unknown_word` with
    the Unix time of something that this peer has signed, and that its store does not know, or
    `on_unknown_notice` if that is a notice."""

    mark: Callable[[], None]
    on_unknown_word: Callable[[int], None]
    on_unknown_notice: Callable[[Notice], None]


NOT_WATCHED = Timeline(
    mark=lambda: None, on_unknown_word=lambda signed_at: None, on_unknown_notice=lambda notice: None
)
