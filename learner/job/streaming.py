"""The schedule of a streamed turn, whose steps go on while the model is exchanged.

Theory of operation (Douillard et al., "Streaming DiLoCo", 2025). The model is cut into contiguous
*fragments*, and the turn's steps into as many *legs*. After each leg, an owner overwrites the
fragment in flight with its result, and sends the next one. So each fragment is exchanged once in a
turn, one fragment is always in flight, and its result is one leg late. For example, with 4
fragments and a turn of 20 steps, fragment 0 leaves after step 5, and comes back after step 10.

Rules kept here:
- the schedule counts steps. A script waits for a result that is late, so a fixed plan gives the
  same model on any line;
- the run's last turn *drains*: after its last step, each fragment is exchanged once, and all wait.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, NamedTuple

from msgspec import Meta

from learner.job.sections.plan import MAX_FRAGMENTS, MIN_FRAGMENTS

MIN_WEIGHTS = 2 * MAX_FRAGMENTS  # a smaller model is never streamed


@dataclass(frozen=True, slots=True)
class Fragment:
    """One of `count` parts of the model. The default is the whole model."""

    number: int = 0
    count: int = 1

    def part(self, values: int) -> slice:
        """Return this fragment's share of so many values."""
        return slice(self.number * values // self.count, (self.number + 1) * values // self.count)


WHOLE = Fragment()


@dataclass(frozen=True, slots=True)
class Leg:
    """The steps before a fragment leaves."""

    fragment: Fragment
    first_step: int  # the number of the turn's steps before this leg
    steps: int  # 0 while the last turn drains
    overlap: int  # the further steps after which the result is due


class Stream(NamedTuple):
    """Where a streamed turn stands. It has `legs` exchanges, and further ones if it `drains`."""

    fragments: Annotated[int, Meta(ge=MIN_FRAGMENTS, le=MAX_FRAGMENTS)]
    legs: Annotated[int, Meta(ge=1, le=MAX_FRAGMENTS)]
    drains: bool
    position: Annotated[int, Meta(ge=0, lt=2 * MAX_FRAGMENTS)] = 0  # of the next exchange

    @property
    def fragment(self) -> Fragment:
        """That of the next exchange."""
        return Fragment(self.position % self.fragments, self.fragments)

    @property
    def is_last(self) -> bool:
        """Whether the next exchange is the last of its fragment in the run."""
        return self.drains and self.position + 1 >= self.legs

    def following(self) -> Stream | None:
        """Return the position after the next exchange; None if that ends the turn."""
        exchanges = self.legs + self.fragments - 1 if self.drains else self.legs
        return self._replace(position=self.position + 1) if self.position + 1 < exchanges else None

    def leg(self, *, turn_steps: int, later_steps: int) -> Leg:
        """Return the leg before the next exchange. The run has `later_steps` after this turn."""

        def steps_in(legs: int) -> int:
            return min(legs * turn_steps // self.legs, turn_steps + later_steps)

        first, last, due = (steps_in(self.position + legs) for legs in range(3))
        return Leg(self.fragment, first, steps=last - first, overlap=due - last)


def stream_of(fragments: int, *, span: int, planned_span: int, drains: bool) -> Stream:
    """Begin a turn of `span` rounds. The last turn may be shorter than the `planned_span`. It then
    has fewer legs, because shorter ones would wait for their results."""
    return Stream(fragments, max(1, fragments * span // max(span, planned_span)), drains)


def streamed_s(steps_s: float, exchanges_s: float, *, turns: int) -> float:
    """Estimate the time of a streamed run from the sums of its steps and of its exchanges. No step
    hides the last exchange, which has the bits of two."""
    last_s = 2 * exchanges_s / (turns + 1)
    return max(steps_s, exchanges_s - last_s) + last_s
