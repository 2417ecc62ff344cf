"""Decides which of this peer's jobs may train now.

A peer has `learner.jobs_at_once` places. If more jobs want one, they get time slices of
TIME_SLICE_S. Each job's supervisor asks `Places.has` before it starts a learner, and while the
learner runs.

Rules kept here:
- all peers assign the time slices by the clock and in the same order, so that all peers of a job
  train it at the same time;
- a job that waits for an action of people, such as an approval (`people`), goes last. Among the
  others, a job with a higher priority goes first;
- a finished job keeps its learner, which can give the model to other peers, until another job needs
  the place.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

TIME_SLICE_S = 600.0  # long, because a learner takes seconds to start


class Places:
    """Assigns this peer's places to its jobs. Jobs are given by their ids."""

    def __init__(
        self,
        count: int,
        clock: Callable[[], float],
        *,
        order: Callable[[], list[str]],
        touch: Callable[[], None],
    ) -> None:
        """`count` is the number of places. `order` returns all jobs, in an order that all peers
        agree on. `touch` wakes the tasks of all jobs.
        """
        self._order = order
        self._touch = touch
        self._count = count
        self._clock = clock
        self._wanting: dict[str, int] = {}  # the priority of each job that wants a place
        self._waiting: set[str] = set()  # the jobs that wait for people

    @property
    def time_slice(self) -> int:
        """The number of the current time slice."""
        return int(self._clock() // TIME_SLICE_S)

    def set_waiting(self, job: str, is_waiting: bool) -> None:
        """Record whether a job waits for people."""
        if is_waiting != (job in self._waiting):
            if is_waiting:
                self._waiting.add(job)
            else:
                self._waiting.remove(job)
            self._touch()

    def want(self, job: str, priority: int | None) -> None:
        """Record that a job wants a place. The priority None withdraws the request."""
        if priority != self._wanting.get(job):
            self._wanting.pop(job, None)
            if priority is not None:
                self._wanting[job] = priority
            self._touch()

    def has(self, job: str) -> bool:
        """Whether a job may have a learner now. A job that wants no place may keep its learner
        while a place is free.
        """
        jobs_with_place = self._by_precedence()[: self._count]
        return job in jobs_with_place or (
            job not in self._wanting and len(jobs_with_place) < self._count
        )

    def _by_precedence(self) -> list[str]:
        """Return the jobs that want a place, in the order in which they get places now."""
        all_jobs = self._order()
        time_slice = self.time_slice
        # Rotate the common order by one position in each time slice.
        position_by_job = {
            job: (index - time_slice) % len(all_jobs) for index, job in enumerate(all_jobs)
        }
        return sorted(
            self._wanting,
            key=lambda job: (
                job in self._waiting,
                -self._wanting[job],
                position_by_job.get(job, 0),
            ),
        )

    async def run(self) -> None:
        """Wake all jobs at the start of each time slice, if they compete for places. Runs until
        cancelled.
        """
        while True:
            await trio.sleep(TIME_SLICE_S - self._clock() % TIME_SLICE_S)
            if len(self._wanting) > self._count:
                self._touch()
