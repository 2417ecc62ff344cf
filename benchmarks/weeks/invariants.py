"""What must hold after the trial, and a sentence with figures for each thing that does not.

Pure functions of what was recorded; times are Unix times in seconds, accuracies are fractions.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import groupby

# The largest loss of held-out accuracy, after a return and compared with an undisturbed run.
LOSS = 0.02
# One round alone varies by more than that: accuracies are medians of so many rounds.
SMOOTHED = 3
# The undisturbed run has settled if the accuracies of its last rounds are those of as many before.
SETTLED = 10
# A loss counts for a return if it comes within this time.
WATCHED_S = 180.0
# A site that was away trains with others again after this time, or after one transfer of the model.
BACK_S, MODEL_MB = 30.0, 19.5
# A process that was killed starts again 10 s later, and needs some time to import PyTorch.
RESTARTED_S = 120.0
# Memory may grow by this much after the first minutes of a daemon.
GROWTH_MB, WARM_S = 20.0, 600.0
MIN_SAMPLES = 2 * SMOOTHED


@dataclass(frozen=True, slots=True)
class Round:
    """A completed round; `partners` are the peer ids of the sites whose models were mixed."""

    at: float
    number: int
    accuracy: float | None
    partners: frozenset[str]


@dataclass(slots=True)
class Record:
    """What one site did. `memory` has (time, process id, MB) of its daemon."""

    name: str
    mbit: float
    peer: str = ""  # its id
    rounds: list[Round] = field(default_factory=list)
    memory: list[tuple[float, int, float]] = field(default_factory=list)

    def accuracies(self, since: float = 0.0, until: float = float("inf")) -> list[float]:
        """Those of the rounds between two times."""
        return [r.accuracy for r in self.rounds if since < r.at <= until and r.accuracy is not None]

    @property
    def accuracy(self) -> float | None:
        """The one at the end."""
        return _smooth(self.accuracies()[-SMOOTHED:])


@dataclass(frozen=True, slots=True)
class Event:
    """What happened to some sites; `away`: they could not reach the others."""

    kind: str
    sites: tuple[str, ...]
    began: float
    ended: float
    away: bool

    def __str__(self) -> str:
        return f"{self.kind} at {', '.join(self.sites)}"


def broken(
    records: Sequence[Record],
    events: Sequence[Event],
    calm: Sequence[float],
    ended: float,
    *,
    back_s: float = BACK_S,
) -> list[str]:
    """All that does not hold. `calm` has the accuracy of the undisturbed run after each round."""
    return [
        *_losses(records, events),
        *_late(records, events, ended, back_s),
        *_behind_calm(records, calm),
        *_growth(records),
    ]


def _losses(records: Sequence[Record], events: Sequence[Event]) -> Iterator[str]:
    """No site gets worse when another returns, and none when it returns itself. What happens to a
    site while it has trouble of its own again does not count."""
    for event in events:
        for record in records:
            own = [(e.began, e.ended) for e in events if record.name in e.sites and e is not event]
            if any(began <= event.ended <= ended for began, ended in own):
                continue
            next_s = min((began for began, _ in own if began > event.ended), default=math.inf)
            before = _smooth(record.accuracies(until=event.ended)[-SMOOTHED:])
            after = record.accuracies(event.ended, min(event.ended + WATCHED_S, next_s))
            windows = range(max(1, len(after) - SMOOTHED + 1))
            worst = min((_smooth(after[i : i + SMOOTHED]) or 0.0 for i in windows), default=0.0)
            if before is not None and after and before - worst > LOSS:
                yield (
                    f"{record.name} fell from {before:.1%} to {worst:.1%} within {WATCHED_S:.0f} s"
                    f" after the end of: {event}"
                )


def back_after_s(records: Sequence[Record], event: Event) -> float | None:
    """Seconds until another site mixed the model of one that the event hit; None: never."""
    hit = {record.peer for record in records if record.name in event.sites}
    since = event.ended
    if not event.away:  # a message that was sent just before a crash is no return
        own = (r.at for record in records if record.peer in hit for r in record.rounds)
        since = min((at for at in own if at > event.ended), default=math.inf)
    others = (r for record in records if record.peer not in hit for r in record.rounds)
    mixed = [r.at for r in others if r.at > since and r.partners & hit]
    return min(mixed) - event.ended if mixed else None


def _late(
    records: Sequence[Record], events: Sequence[Event], ended: float, back_s: float
) -> Iterator[str]:
    """Every site returns by itself and soon."""
    rates = {record.name: record.mbit for record in records}
    for event in events:
        if not {*event.sites} <= rates.keys():
            continue  # a stranger
        transfer_s = 8 * MODEL_MB / max(rates[name] for name in event.sites)
        limit_s = max(back_s, transfer_s) if event.away else RESTARTED_S
        after_s = back_after_s(records, event)
        if after_s is None and ended - event.ended > limit_s:
            yield f"no other site trained with it again, so a command would be needed: {event}"
        elif after_s is not None and after_s > limit_s:
            yield f"trained with others after {after_s:.0f} s, not {limit_s:.0f} s: {event}"


def _behind_calm(records: Sequence[Record], calm: Sequence[float]) -> Iterator[str]:
    """At the end, the sites are as good on the average as without any trouble."""
    pairs = [(record.accuracy or 0.0, calm_at(calm, record.rounds[-1].number))
             for record in records if record.rounds]  # fmt: skip
    if not calm or not pairs:
        return
    ours, theirs = (statistics.fmean(values) for values in zip(*pairs, strict=True))
    if theirs - ours > LOSS:
        yield f"the accuracy at the end is {ours:.1%}, and {theirs:.1%} without any trouble"


def calm_at(calm: Sequence[float], number: int) -> float:
    """The undisturbed accuracy after a round, or after the last one if there were fewer."""
    until = max(1, min(number, len(calm)))
    return _smooth(calm[max(0, until - SMOOTHED) : until]) or 0.0


def has_settled(calm: Sequence[float]) -> bool:
    """Whether more undisturbed rounds would change little."""
    last, before = (_smooth(part) for part in (calm[-SETTLED:], calm[-2 * SETTLED : -SETTLED]))
    return last is not None and before is not None and abs(last - before) < LOSS / 4


def growth_mb(record: Record) -> float | None:
    """How much the memory of a daemon grew after its first minutes: the worst of its processes.
    None if none lived long enough."""
    grown = []
    for _, group in groupby(record.memory, key=lambda sample: sample[1]):
        samples = list(group)
        steady = [mb for at, _, mb in samples if at - samples[0][0] >= WARM_S]
        if len(steady) >= MIN_SAMPLES:
            first, last = steady[:SMOOTHED], steady[-SMOOTHED:]
            grown.append(statistics.median(last) - statistics.median(first))
    return max(grown, default=None)


def _growth(records: Sequence[Record]) -> Iterator[str]:
    for record in records:
        if (grown := growth_mb(record)) is not None and grown > GROWTH_MB:
            yield (
                f"the daemon of {record.name} grew by {grown:.0f} MB after its first"
                f" {WARM_S / 60:.0f} minutes, not {GROWTH_MB:.0f} MB or less"
            )


def _smooth(accuracies: Sequence[float]) -> float | None:
    return statistics.median(accuracies) if accuracies else None
