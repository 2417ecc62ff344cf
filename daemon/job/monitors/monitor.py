"""Defines the interface of a monitor.

To add a monitor, write a class with the method `add`, and add it to the list in
`daemon.job.monitors.monitors.Monitors`. A `Meter` sees the phases of a round instead; it is listed
in `daemon.job.training.loop`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from daemon.job.exchange.inbox import Gathered
from daemon.job.exchange.interface import Trained
from daemon.job.state.round_result import RoundResult
from gossipd.messages import Message


@dataclass(frozen=True, slots=True)
class Verdict:
    """What a monitor concludes from the rounds so far."""

    # The warnings for the owner, by their kind. An empty message ends the warning of that kind. A
    # kind that is left out keeps its current warning.
    warnings: Mapping[str, Message] = field(default_factory=dict)
    stop: bool = False  # True if this peer is to train no further round


class Monitor(Protocol):
    """Watches the rounds of one run."""

    def add(self, result: RoundResult) -> Verdict:
        """Examine the next round's result.

        After a restart, the results of the stored rounds are passed first, with `is_restored` set.
        """


SideWork = Callable[[], Awaitable[None]]


class Meter:
    """Measures something while a round runs, and changes no model. Unlike a `Monitor`, it gives no
    verdict. A round calls these methods in their order; a meter overrides those that it needs."""

    def side_work(self, number: int, *, rests: bool) -> SideWork | None:
        """Return work on the unmixed model, which runs while the messages travel."""

    async def before_mixing(self, trained: Trained, gathered: Gathered) -> None:
        """See this peer's message and those of its partners."""

    async def after_mixing(self, number: int) -> None:
        """Measure the mixed model. A discarded round ends after this call."""

    def report(self, result: RoundResult) -> RoundResult:
        """Add measurements to the round's result."""
        return result
