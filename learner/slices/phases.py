"""The phases of `learner.slices.machine`, and what a member collects during them."""

from __future__ import annotations

from collections.abc import Collection, Hashable
from dataclasses import dataclass, field

from learner.slices.events import Trained
from learner.slices.history import Change, Entry, Head, Result

ALONE = None


class Absences:
    """Since when some things have been missing without a break."""

    def __init__(self) -> None:
        self._since: dict[Hashable, float] = {}

    def update(self, missing: Collection[Hashable], now: float) -> None:
        """Start the clock of each newly missing thing, and stop those of the others."""
        self._since = {key: self._since.get(key, now) for key in missing}

    def have_lasted(self, keys: Collection[Hashable], seconds: float, now: float) -> bool:
        """Whether all of these have been missing for so long."""
        return all(key in self._since and now >= self._since[key] + seconds for key in keys)


@dataclass(slots=True)
class Exchange:
    """What has been collected for the entry that follows `head`."""

    head: Head
    may_contribute: bool = True
    own: tuple[Change, ...] = ()  # for each slice, once they are encoded
    changes: dict[str, Change] = field(default_factory=dict)  # of this peer's slice, by sender
    results: dict[int, Result] = field(default_factory=dict)
    # Of members by their names, of results by their slices, and of any company by ALONE.
    absences: Absences = field(default_factory=Absences)


@dataclass(frozen=True, slots=True)
class Outside:
    """In no history. `last` is the head at which this peer has left one."""

    last: Head | None = None


@dataclass(frozen=True, slots=True)
class Resting:
    """Between two turns."""

    exchange: Exchange


@dataclass(frozen=True, slots=True)
class Starting:
    """Fetches an entry that it has missed, or else begins its turn."""

    exchange: Exchange


@dataclass(frozen=True, slots=True)
class Training:
    """Takes its steps."""

    exchange: Exchange


@dataclass(frozen=True, slots=True)
class Deciding:
    """After its steps: fetches an entry that has come without it, or else contributes."""

    exchange: Exchange
    trained: Trained


@dataclass(frozen=True, slots=True)
class Encoding:
    """Waits for the learner's changes."""

    exchange: Exchange
    trained: Trained


@dataclass(frozen=True, slots=True)
class Gathering:
    """Offers its changes, and waits for the others' changes and results."""

    exchange: Exchange
    trained: Trained


@dataclass(frozen=True, slots=True)
class Reducing:
    """Waits for the learner's result."""

    exchange: Exchange
    trained: Trained


@dataclass(frozen=True, slots=True)
class Committing:
    """Waits until the learner has applied the entry."""

    exchange: Exchange
    entry: Entry
    trained_rounds: int


@dataclass(frozen=True, slots=True)
class Downloading:
    """Fetches another history's state. If that fails, it returns to the phase `before`."""

    before: Outside | Deciding | Gathering
    trained: Trained
    donor: str


@dataclass(frozen=True, slots=True)
class Taking:
    """Waits until the learner has that state."""

    download: Downloading
    head: Head
    keeps_turn: bool


InHistory = Resting | Starting | Training | Deciding | Encoding | Gathering | Reducing | Committing
Phase = Outside | InHistory | Downloading | Taking
