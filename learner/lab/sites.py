"""Simulates what peers announce to each other: their sizes and their paces.

The arithmetic is in `learner.job.sizes` and `learner.job.pace`.

Rules kept here:
- a peer's records count from its first round to the end of the run, also after it has left;
- if the job has a robust rule, liars claim the largest possible size. Without such a rule they
  announce the true one, because otherwise they could take all the weight;
- time is simulated. A round lasts as long as the steps of its slowest peer, and an exchange takes
  no time except on a slow line;
- all peers learn a new pace at the same moment. Liars announce their true pace.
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
    """The sizes of all peers that have taken part so far, also outside a study."""

    def __init__(
        self,
        job: Job,
        parts: Sequence[Tensor],
        *,
        liars: Liars = Liars(),  # noqa: B008 (frozen)
    ) -> None:
        """`parts` has the indices of each peer's training samples."""
        self._job = job
        # The size that each peer announces when it joins.
        self._claims = [sizes.announced(job, len(part)) for part in parts]
        self._announced: dict[int, int] = {}  # the claims of the peers that have joined
        # There are `liars.each` added liars, with the numbers −1, −2, …
        self._added_liars_claims: dict[int, int] = {}
        self._counted: dict[int, int] = {}  # the claims, after a robust rule has capped them
        if liars.active and job.robust.active:
            self._added_liars_claims = dict.fromkeys(range(-liars.each, 0), sizes.MAX_RECORDS)
            for peer in liars.peers:
                self._claims[peer] = sizes.MAX_RECORDS

    def add(self, peers: Iterable[int], weights: Mixing | None = None) -> None:
        """Announce the sizes of these peers, which take part from now on. If the job weighs peers
        by their records, also update the mixing `weights`.
        """
        if not sizes.are_announced(self._job):
            return
        self._announced |= {peer: self._claims[peer] for peer in peers}
        self._counted = sizes.counted(self._job, self._announced | self._added_liars_claims)
        if weights is not None and sizes.weighs_records(self._job):
            weights.set_sizes(self._counted)

    def of(self, peer: int) -> int:
        """Return a peer's weight in an average: its size, or 1 if all count the same."""
        return self._counted.get(peer, 1) if sizes.weighs_records(self._job) else 1

    def tell(self, trainer: LocalTraining) -> None:
        """Before a round, tell a trainer the total number of records and the number of peers."""
        if self._counted and isinstance(trainer, FollowsSites):
            trainer.use_sites(sum(self._counted.values()), len(self._counted))


class Paces:
    """The simulated time and the peers' paces."""

    def __init__(
        self, job: Job, peer_batches: Sequence[Algorithm], work: Sequence[float], *, alone: bool
    ) -> None:
        """Give each peer a simulated clock, if the job has rounds by the clock.

        `work` has each peer's seconds per step. If it is empty, no time passes, and all peers take
        `training.local_steps` steps. Rounds by the clock need one peer batch for each peer. `alone`
        is for baselines without exchanges, in which each peer knows only its own pace.
        """
        self._job = job
        self._batches = peer_batches
        self._work = work
        self._alone = alone
        self._is_by_clock = bool(work and job.training.round_s)
        self._own_paces: dict[int, OwnPace] = {}  # decide when a peer announces a new pace
        self._announced: dict[int, Pace] = {}
        self.seconds = 0.0  # since the first round began
        if self._is_by_clock:
            for peer, batch in enumerate(peer_batches):
                batch.clock = RoundClock(batch.trainer, job, partial(self._worked_s, peer))
                self._own_paces[peer] = OwnPace(job.training.round_s)

    def before(self, round: int, sites: Sites) -> None:
        """Before a round: compute its effective steps, and give them to each peer's clock."""
        job = self._job
        # For each peer: its steps in this round, and its weight in the average.
        paces = {
            peer: (pace.at(round, job.training.round_s), sites.of(peer))
            for peer, pace in self._announced.items()
        }
        effective = partial(
            effective_steps, momentum=job.restarted_momentum, is_robust=job.robust.active
        )
        common_effective_steps = effective(list(paces.values()))
        for peer, batch in enumerate(self._batches):
            if batch.clock is not None:
                is_alone = self._alone and peer in paces
                batch.clock.effective = (
                    effective([paces[peer]]) if is_alone else common_effective_steps
                )

    def after(self, round: int, present: Sequence[int], *, transfer: float = 0.0) -> None:
        """After a round's steps: advance the time, and let the `present` peers announce new paces.

        `transfer` is the time that they have waited for a slow line, as a multiple of the time of
        their steps.
        """
        if self._work:
            self.seconds += (1 + transfer) * max(map(self._worked_s, present))
        if not self._is_by_clock:
            return
        for peer in present:
            if pace := self._own_paces[peer].after(round, self._batches[peer].trainer.steps_done):
                self._announced[peer] = pace

    def _worked_s(self, peer: int) -> float:
        """Return the simulated seconds that a peer's steps in this round have taken so far."""
        # If there is only one peer batch, it computes all peers.
        batch = self._batches[peer if len(self._batches) > 1 else 0]
        return batch.trainer.steps_done * self._work[peer]
