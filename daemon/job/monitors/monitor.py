"""The interface of a monitor. A new one is a class and an entry in the list of `Monitors`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from daemon.job.state.round_result import RoundResult
from gossipd.messages import Message


@dataclass(frozen=True, slots=True)
class Verdict:
    """What a monitor concludes from the rounds so far."""

    # By kind. An empty message ends a warning; a kind that is left out stays as it is.
    warnings: Mapping[str, Message] = field(default_factory=dict)
    stop: bool = False  # this peer trains no further round


class Monitor(Protocol):
    """Watches the rounds of one run."""

    def add(self, result: RoundResult) -> Verdict:
        """Take the next round. After a restart, the stored rounds come first (`is_restored`)."""
