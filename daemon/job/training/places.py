"""Decides which of this peer's jobs may have a learner now. Only `learner.jobs_at_once` jobs can,
so the jobs take turns. The right to have a learner is called a *place*.

Rules kept here:
- all peers assign the turns by the clock and in the same order, so that the partners of a job train
  it at the same time;
- a job that waits for people (`people`) goes last. Otherwise a higher priority goes first;
- a finished job keeps its learner, which has the model for others, until another job needs the
  place.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

TURN_S = 600.0  # a learner takes seconds to start


class Places:
    """The places of one peer, by job id."""

    def __init__(
        self,
        count: int,
        clock: Callable[[], float],
        *,
        order: Callable[[], list[str]],
        touch: Callable[[], None],
    ) -> None:
        """`order` gives all jobs as all peers know them; `touch` wakes the tasks of all jobs."""
        self._order = order
        self._touch = touch
        self._count = count
        self._clock = clock
        self._wanting: dict[str, int] = {}  # the priority of each job that wants a place
        self._waiting: set[str] = set()  # for people

    @property
    def turn(self) -> int:
        """The number of the current turn."""
        return int(self._clock() // TURN_S)

    def set_waiting(self, job: str, is_waiting: bool) -> None:
        """A job waits for people, or not any more. It then gets only a place that is left over."""
        if is_waiting != (job in self._waiting):
            self._waiting ^= {job}
            self._touch()

    def want(self, job: str, priority: int | None) -> None:
        """A job has something to train, or (None) not any more."""
        if priority != self._wanting.get(job):
            self._wanting.pop(job, None)
            if priority is not None:
                self._wanting[job] = priority
            self._touch()

    def has(self, job: str) -> bool:
        """Whether a job may have a learner now."""
        first = self._in_turn()[: self._count]
        return job in first or (job not in self._wanting and len(first) < self._count)

    def _in_turn(self) -> list[str]:
        """The jobs that want a place, in the order of this turn."""
        known = self._order()
        turn = self.turn
        places = {job: (place - turn) % len(known) for place, job in enumerate(known)}
        return sorted(
            self._wanting,
            key=lambda job: (job in self._waiting, -self._wanting[job], places.get(job, 0)),
        )

    async def run(self) -> None:
        """Begin each turn in time, until cancelled."""
        while True:
            await trio.sleep(TURN_S - self._clock() % TURN_S)
            if len(self._wanting) > self._count:
                self._touch()
