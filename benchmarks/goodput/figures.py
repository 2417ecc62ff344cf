"""The figures of a trial, from its events. `__main__` defines them in words."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

from benchmarks.goodput.trial import Event

FULL_SPEED = ("steady", "hanging", "killed")
# Whose models and end count: a script has its own, Flower's clients have the server's.
OBSERVED = ("steady", "server")


@dataclass(frozen=True)
class Figures:
    """Shares and accuracies are in per cent. `curve` has the seconds and accuracy of each model."""

    healthy_share: float
    steady_share: float
    run_s: float
    curve: list[tuple[float, float]]

    @property
    def accuracy(self) -> float:
        """The final accuracy."""
        return self.curve[-1][1]

    def reaches_s(self, target: float) -> float:
        """Return when the accuracy first reaches the target; infinity if it never does."""
        return next((at for at, accuracy in self.curve if accuracy >= target), math.inf)

    def stays_s(self, target: float) -> float:
        """Return from when the accuracy stays at the target; infinity if it ends below."""
        last_miss = max((at for at, accuracy in self.curve if accuracy < target), default=-1.0)
        return next((at for at, _ in self.curve if at > last_miss), math.inf)


def figures_of(events: Sequence[Event]) -> Figures:
    """Compute the figures of a trial that has ended."""
    observed = [event for event in events if event.site in OBSERVED]
    began = min(event.at - event.value for event in events if event.kind == "step")
    ended = next(event.at for event in observed if event.kind == "end")

    def seconds(kind: str, sites: Sequence[str]) -> float:
        return sum(
            max(0.0, min(event.at, ended) - max(event.at - event.value, began))
            for event in events
            if event.kind == kind and event.site in sites
        )

    def share(sites: Sequence[str]) -> float:
        healthy_s = len(sites) * (ended - began) - seconds("fault", sites)
        return 100 * seconds("step", sites) / healthy_s

    curve = [(event.at - began, event.value) for event in observed if event.kind == "model"]
    return Figures(share(FULL_SPEED), share(["steady"]), ended - began, curve)
