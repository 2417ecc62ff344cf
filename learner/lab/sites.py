"""Simulate what peers announce to each other on the network: their numbers of records
(`learner.job.sizes`), and their paces, in simulated time (`learner.job.pace`).

Rules kept here:
- a peer's records count from its first round to the end, also after it has left;
- against a robust rule, Byzantine peers claim as many records as a peer can. Without such a rule
  they announce the true number, because otherwise they could take all the weight;
- a step of a peer takes its `conditions.work`, an exchange takes no time, and a round lasts as long
  as the steps of its slowest peer;
- all peers learn a pace at once. Byzantine peers announce their true pace.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from torch import Tensor

from learner.algorithms.base import Algorithm
from learner.algorithms.by_clock import RoundClock
from learner.job import sizes
from learner.job.pace import OwnPace, Pace, effective_steps
from learner.job.settings import Job
from learner.lab.liars import Liars
from learner.lab.weights import Mixing
from learner.training.local_training import FollowsSites, LocalTraining


class Sites:
    """The sizes of the peers that have taken part so far."""

    def __init__(
        self,
        job: Job,
        parts: Sequence[Tensor],
        *,
        liars: Liars = Liars(),  # noqa: B008 (frozen)
    ) -> None:
        """`parts`: each peer's training samples."""
        self._job = job
        self._claims = [sizes.told(job, len(part)) for part in parts]
        self._announced: dict[int, int] = {}
        self._outside: dict[int, int] = {}  # the claims of liars outside the graph
        self._counted: dict[int, int] = {}
        if liars.active and job.robust.active:
            self._outside = dict.fromkeys(range(-liars.each, 0), sizes.MAX_RECORDS)
            for peer in liars.peers:
                self._claims[peer] = sizes.MAX_RECORDS

    def add(self, peers: Iterable[int], weights: Mixing | None = None) -> None:
        """These peers take part from now on. The `weights` follow, if the job weighs records."""
        if not sizes.are_told(self._job):
            return
        self._announced |= {peer: self._claims[peer] for peer in peers}
        self._counted = sizes.counted(self._job, self._announced | self._outside)
        if weights is not None and sizes.weighs_records(self._job):
            weights.set_sizes(self._counted)

    def of(self, peer: int) -> int:
        """How much a peer counts in the mixing: its records, or 1 if all count the same."""
        return self._counted.get(peer, 1) if sizes.weighs_records(self._job) else 1

    def tell(self, trainer: LocalTraining) -> None:
        """Before a round: give a trainer the records and the number of all sites."""
        if self._counted and isinstance(trainer, FollowsSites):
            trainer.use_sites(sum(self._counted.values()), len(self._counted))


class Paces:
    """The clocks of the peers. `seconds` have passed since the first round began."""

    def __init__(
        self, job: Job, groups: Sequence[Algorithm], work: Sequence[float], *, alone: bool
    ) -> None:
        """`groups`: with `work` and `training.round_s`, one for each peer. Without `work`, no time
        passes, and all peers take `training.local_steps`. `alone`: they tell each other nothing."""
        self._job = job
        self._groups = groups
        self._work = work
        self._alone = alone
        self._own: dict[int, OwnPace] = {}
        self._announced: dict[int, Pace] = {}
        self.seconds = 0.0
        for peer, group in enumerate(groups if work and job.training.round_s else ()):
            group.clock = RoundClock(group.trainer, job, partial(self._worked_s, peer))
            self._own[peer] = OwnPace(job.training.round_s)

    def before(self, round: int, sites: Sites) -> None:
        """Give the clocks the round's effective steps."""
        job = self._job
        paces = {
            peer: (pace.at(round, job.training.round_s), sites.of(peer))
            for peer, pace in self._announced.items()
        }
        effective = partial(
            effective_steps, momentum=job.restarted_momentum, is_robust=job.robust.active
        )
        of_all = effective(list(paces.values()))
        for peer, group in enumerate(self._groups):
            if group.clock is not None:
                is_alone = self._alone and peer in paces
                group.clock.effective = effective([paces[peer]]) if is_alone else of_all

    def after(self, round: int, present: Sequence[int], *, transfer: float = 0.0) -> None:
        """The `present` peers have taken the round's steps, and waited `transfer` times as long for
        a slow line."""
        if self._work:
            self.seconds += (1 + transfer) * max(map(self._worked_s, present))
        for peer in present if self._own else ():
            if pace := self._own[peer].after(round, self._groups[peer].trainer.steps_done):
                self._announced[peer] = pace

    def _worked_s(self, peer: int) -> float:
        group = self._groups[peer if len(self._groups) > 1 else 0]
        return group.trainer.steps_done * self._work[peer]
